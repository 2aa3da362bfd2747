//! Finds the programs that run under Supervisor with `autostart=false`. Nothing starts them after a
//! reboot, and systemd sees only `supervisor.service`.

use std::collections::BTreeMap;

use lockkeeper_core::glob;

/// The unit that runs supervisord.
pub const SUPERVISOR_UNIT_NAME: &str = "supervisor.service";
/// The directory of supervisord's main configuration file.
pub const SUPERVISOR_CONFIG_DIR: &str = "/etc/supervisor";

/// The names that supervisord puts into the environment of a process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SupervisordProcessNames {
    group: String,
    name: String,
}

impl SupervisordProcessNames {
    /// Parses the content of `/proc/PID/environ`. Returns `None` if the names are not in it.
    #[must_use]
    pub fn from_environment(environment: &str) -> Option<Self> {
        let value = |prefix: &str| {
            environment.split('\0').find_map(|entry| entry.strip_prefix(prefix)).map(str::to_owned)
        };
        Some(Self {
            group: value("SUPERVISOR_GROUP_NAME=")?,
            name: value("SUPERVISOR_PROCESS_NAME=")?,
        })
    }
}

/// supervisord's configuration: the settings of each section, by section name.
#[derive(Clone, Debug, Default)]
pub struct SupervisorConfig(BTreeMap<String, BTreeMap<String, String>>);

impl SupervisorConfig {
    /// Adds the settings of a file in the syntax of Python's configparser. They override earlier
    /// ones.
    pub fn add_file(&mut self, text: &str) {
        let (mut section, mut key, mut key_indent) = (String::new(), String::new(), 0);
        for raw in text.lines() {
            let line = strip_comment(raw).trim();
            if line.is_empty() {
                continue;
            }
            let indent = raw.len() - raw.trim_start().len();
            let previous = self.0.get_mut(&section).and_then(|settings| settings.get_mut(&key));
            if let Some(value) = previous.filter(|_| indent > key_indent) {
                value.push(' ');
                value.push_str(line);
            } else if let Some(header) = line.strip_prefix('[') {
                header.trim_end_matches(']').clone_into(&mut section);
                key.clear();
            } else if let Some((name, value)) = line.split_once(['=', ':']) {
                (key, key_indent) = (name.trim().to_ascii_lowercase(), indent);
                let settings = self.0.entry(section.clone()).or_default();
                settings.insert(key.clone(), value.trim().to_owned());
            }
        }
    }

    /// Returns the globs of `[include]`. They may be relative to [`SUPERVISOR_CONFIG_DIR`].
    #[must_use]
    pub fn include_globs(&self) -> Vec<String> {
        let globs = self.setting_value("include", "files").unwrap_or_default().split_whitespace();
        globs.map(|pattern| pattern.replace("%(here)s", SUPERVISOR_CONFIG_DIR)).collect()
    }

    /// Returns the programs with `autostart=false` that have a process in `running`.
    #[must_use]
    pub fn manually_started_programs(&self, running: &[SupervisordProcessNames]) -> Vec<String> {
        let mut found: Vec<&str> = Vec::new();
        for process in running {
            // In a group, the process name may fit several programs. If one of them starts by
            // itself, the process may be that program's.
            let sections =
                self.0.keys().filter(|section| self.section_may_own_process(section, process));
            if sections.clone().all(|section| self.is_autostart_disabled(section)) {
                found.extend(sections.filter_map(|section| program_name_from_section(section)));
            }
        }
        found.sort_unstable();
        found.dedup();
        found.into_iter().map(str::to_owned).collect()
    }

    fn setting_value(&self, section: &str, key: &str) -> Option<&str> {
        self.0.get(section)?.get(key).map(String::as_str)
    }

    fn is_autostart_disabled(&self, section: &str) -> bool {
        let value = self.setting_value(section, "autostart").unwrap_or_default().trim();
        ["false", "no", "off", "0"].iter().any(|word| value.eq_ignore_ascii_case(word))
    }

    /// Returns whether `process` may belong to the program that `section` defines. A program that
    /// is in no `[group:…]` forms a group of its own name.
    fn section_may_own_process(&self, section: &str, process: &SupervisordProcessNames) -> bool {
        let Some(program) = program_name_from_section(section) else { return false };
        let Some(members) = self.setting_value(&format!("group:{}", process.group), "programs")
        else {
            return process.group == program;
        };
        let template = self.setting_value(section, "process_name").unwrap_or("%(program_name)s");
        let name = template.replace("%(program_name)s", program);
        // Other expansions, such as `%(process_num)02d`, may stand for any text.
        let pattern = match name.split_once("%(") {
            Some((start, _)) => format!("{start}*"),
            None => name.clone(),
        };
        members.split(',').any(|member| member.trim() == program)
            && glob::matches_glob(&pattern, &process.name)
    }
}

fn program_name_from_section(section: &str) -> Option<&str> {
    let (kind, name) = section.split_once(':')?;
    matches!(kind, "program" | "fcgi-program" | "eventlistener").then_some(name)
}

/// Removes a comment, which starts with `;` or `#` at the start of the line or after white space.
fn strip_comment(line: &str) -> &str {
    let mut starts = line.match_indices([';', '#']).map(|(at, _)| &line[..at]);
    starts.find(|before| before.is_empty() || before.ends_with(char::is_whitespace)).unwrap_or(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn include_globs_may_span_lines() {
        let mut config = SupervisorConfig::default();
        config.add_file("; [include]\n[include]\nfiles = conf.d/*.conf ; ours\n  %(here)s/a.ini\n");
        assert_eq!(config.include_globs(), ["conf.d/*.conf", "/etc/supervisor/a.ini"]);
    }

    #[test]
    fn only_running_programs_without_autostart_are_reported() {
        let mut config = SupervisorConfig::default();
        config.add_file(
            "[program:import]\ncommand=/bin/import\nautostart = False ; by hand\n\
             [program:web]\ncommand=/bin/web\n;autostart=false\n\
             [program:mail]\nautostart=false\n\
             [group:shop]\nprograms=queue, queue_fast\n\
             [program:queue]\nautostart: no\nprocess_name=%(program_name)s_%(process_num)02d\n\
             [program:queue_fast]\nautostart=true\n",
        );
        config.add_file("[program:mail]\nautostart=true\n");
        for (group, name, expected) in [
            ("import", "import", "import"),
            ("web", "web", ""),
            ("mail", "mail", ""),
            ("shop", "queue_00", "queue"),
            ("shop", "queue_fast", ""),
            ("unknown", "import", ""),
        ] {
            let environment =
                format!("A=b\0SUPERVISOR_PROCESS_NAME={name}\0SUPERVISOR_GROUP_NAME={group}\0");
            let process = SupervisordProcessNames::from_environment(&environment).unwrap();
            let found = config.manually_started_programs(&[process.clone(), process]);
            assert_eq!(found.join(" "), expected, "{group}:{name}");
        }
        assert_eq!(SupervisordProcessNames::from_environment("A=b\0"), None);
    }
}
