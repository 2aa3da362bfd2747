//! A strict parser for the body of one GRUB menu entry. It accepts only the commands that
//! `grub-mkconfig` generates, with literal arguments, so that nothing that affects the boot is
//! overlooked.

use super::error::LoaderError;

/// The kernel, initrd and command line of a GRUB entry, with paths as GRUB sees them.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Start {
    /// The kernel's path, relative to the root of its file system.
    pub kernel: String,
    /// The initrd's path, on the same file system as the kernel.
    pub initrd: String,
    /// The kernel command line as GRUB passes it, including `BOOT_IMAGE=`.
    pub options: String,
    /// The UUID of the file system that holds the kernel and initrd.
    pub file_system: String,
}

/// GRUB commands that do not affect the kernel, initrd or command line.
const ASIDE: [&str; 8] = [
    "echo",
    "export",
    "gfxmode",
    "initrdfail",
    "insmod",
    "load_video",
    "recordfail",
    "savedefault",
];
/// Opens the fallback branch in Ubuntu's cloud images, which first boot without an initrd and use
/// one only after that has failed. We follow this branch, because it works without a retry.
const WITH_INITRD: &str = "if [ \"${initrdfail}\" = 1 ]; then";
/// Characters that have a special meaning in GRUB's script language.
const SPECIAL: &str = "\\'\"$;&|<>{}()#*?[]~";

/// Parses the lines of a GRUB entry's body.
pub(super) fn start(commands: &[String]) -> Result<Start, LoaderError> {
    let mut read = Reading::default();
    for line in commands {
        read.command(line.trim())?;
    }
    Ok(Start {
        kernel: read.kernel.ok_or(LoaderError::NoKernel)?,
        initrd: read.initrd.ok_or(LoaderError::NoInitrd)?,
        options: read.options,
        file_system: read.file_system.ok_or(LoaderError::NoFileSystem)?,
    })
}

#[derive(Default)]
struct Reading {
    kernel: Option<String>,
    initrd: Option<String>,
    options: String,
    file_system: Option<String>,
    /// Whether every branch so far runs a `search` for the boot file system.
    found: bool,
    /// The stack of enclosing `if` blocks.
    conditions: Vec<Condition>,
}

/// An open `if` block in a GRUB entry.
#[derive(Default)]
struct Condition {
    /// Whether the `then` and the `else` branch each run a `search` for the boot file system.
    found: [bool; 2],
    /// Whether the parser is in the `else` branch.
    turned: bool,
    /// Whether the block's condition is [`INITRD_FALLBACK_CONDITION`].
    with_initrd: bool,
}

impl Reading {
    fn command(&mut self, line: &str) -> Result<(), LoaderError> {
        let words: Vec<&str> = line.split_ascii_whitespace().collect();
        let Some((command, rest)) = words.split_first() else { return Ok(()) };
        let sure = self.conditions.iter().all(|open| open.with_initrd && !open.turned);
        let without_initrd = self.conditions.last().is_some_and(|o| o.with_initrd && o.turned);
        match *command {
            "if" if rest.first() != Some(&"[") => Err(not_understood(line)),
            "if" if line.ends_with(" fi") => aside(line),
            "if" if ends_with_then(line) => {
                let with_initrd = line == WITH_INITRD && self.conditions.is_empty();
                self.conditions.push(Condition { with_initrd, ..Condition::default() });
                Ok(())
            }
            "else" if rest.is_empty() => {
                let last = self.conditions.last_mut().filter(|last| !last.turned);
                last.ok_or_else(|| not_understood(line))?.turned = true;
                Ok(())
            }
            "fi" if rest.is_empty() => {
                let last = self.conditions.pop().ok_or_else(|| not_understood(line))?;
                if last.found == [true; 2] {
                    self.is_found();
                }
                Ok(())
            }
            "search" => self.search(rest),
            "linux" | "linuxefi" if sure && self.kernel.is_none() => self.linux(rest),
            // The branch without an initrd may load the same kernel with other options.
            "linux" if without_initrd && rest.first().copied() == self.kernel.as_deref() => Ok(()),
            "initrd" | "initrdefi" if sure && self.initrd.is_none() => self.initrd(rest),
            // Harmless before `search`, which overrides `root`.
            "set" if sets(rest, "root=") && self.file_system.is_none() => Ok(()),
            "set" if sets(rest, "gfxpayload=") => Ok(()),
            word if word.starts_with('#') => Ok(()),
            word if ASIDE.contains(&word) && is_one(line) => Ok(()),
            _ => Err(not_understood(line)),
        }
    }

    /// Parses a `search` command. All branches must search for the same UUID, before the kernel is
    /// loaded.
    fn search(&mut self, words: &[&str]) -> Result<(), LoaderError> {
        let wanted = words.contains(&"--fs-uuid") && words.contains(&"--set=root");
        let id = words.last().filter(|id| wanted && is_plain(id) && !id.starts_with('-'));
        let same = |id: &&str| self.file_system.as_deref().is_none_or(|known| known == *id);
        match id.copied().filter(|id| same(id) && self.kernel.is_none()) {
            Some(id) => {
                self.file_system = Some(id.to_owned());
                self.is_found();
                Ok(())
            }
            None => Err(not_understood(&format!("search {}", words.join(" ")))),
        }
    }

    fn is_found(&mut self) {
        match self.conditions.last_mut() {
            None => self.found = true,
            Some(last) => last.found[usize::from(last.turned)] = true,
        }
    }

    fn linux(&mut self, words: &[&str]) -> Result<(), LoaderError> {
        if !self.found {
            return Err(LoaderError::NoFileSystem);
        }
        let plain = words.iter().all(|word| is_plain(word));
        let Some((path, options)) = words.split_first().filter(|_| plain) else {
            return Err(not_understood(&format!("linux {}", words.join(" "))));
        };
        let first = format!("BOOT_IMAGE={path}");
        self.options = [&[&*first], options].concat().join(" ");
        self.kernel = Some((*path).to_owned());
        Ok(())
    }

    fn initrd(&mut self, words: &[&str]) -> Result<(), LoaderError> {
        match words {
            [path] if is_plain(path) => {
                self.initrd = Some((*path).to_owned());
                Ok(())
            }
            _ => Err(not_understood(&format!("initrd {}", words.join(" ")))),
        }
    }
}

/// Accepts a one-line `if` that runs only ignored commands, such as `if [ … ]; then insmod x;
/// insmod y; fi`.
fn aside(line: &str) -> Result<(), LoaderError> {
    let parts = line.split(';').skip(1).map(str::trim);
    let parts = parts.map(|part| part.strip_prefix("then ").unwrap_or(part));
    let mut commands = parts.map(|part| part.split(' ').next().unwrap_or_default());
    let fine = commands.all(|word| word == "fi" || ASIDE.contains(&word));
    if fine { Ok(()) } else { Err(not_understood(line)) }
}

fn not_understood(line: &str) -> LoaderError {
    LoaderError::UnknownLine { loader: "GRUB", line: line.to_owned() }
}

fn sets(words: &[&str], variable: &str) -> bool {
    matches!(words, [word] if word.starts_with(variable) && is_one(word))
}

/// Returns whether a line is a single command, without `;`, `&` or `|`.
fn is_one(line: &str) -> bool {
    !line.contains([';', '&', '|'])
}

/// Returns whether a line has the form `if [ … ]; then` with no further command.
fn ends_with_then(line: &str) -> bool {
    line.strip_suffix("then").and_then(|line| line.trim_end().strip_suffix(';')).is_some_and(is_one)
}

fn is_plain(word: &str) -> bool {
    !word.contains(|letter: char| SPECIAL.contains(letter) || letter.is_control())
}

#[cfg(test)]
mod tests {
    use super::*;

    const ENTRY: &str = "\
\tload_video
\tgfxmode $linux_gfx_mode
\tinsmod gzio
\tif [ x$grub_platform = xxen ]; then insmod xzio; insmod lzopio; fi
\tinsmod part_gpt
\tset root='hd0,gpt2'
\tif [ x$feature_platform_search_hint = xy ]; then
\t  search --no-floppy --fs-uuid --set=root --hint-bios=hd0,gpt2 --hint='hd0,gpt2'  ab-cd
\telse
\t  search --no-floppy --fs-uuid --set=root ab-cd
\tfi
\techo\t'Loading Linux 6.1.0-56-amd64 ...'
\tlinux\t/vmlinuz-6.1.0-56-amd64 root=UUID=ef-01 ro  console=ttyS0,115200
\techo\t'Loading initial ramdisk ...'
\tinitrd\t/initrd.img-6.1.0-56-amd64
";

    fn read(entry: &str) -> Result<Start, LoaderError> {
        start(&entry.lines().map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn an_entry_of_grub_mkconfig_is_read_whole() {
        let expected = Start {
            kernel: "/vmlinuz-6.1.0-56-amd64".into(),
            initrd: "/initrd.img-6.1.0-56-amd64".into(),
            options: "BOOT_IMAGE=/vmlinuz-6.1.0-56-amd64 root=UUID=ef-01 ro console=ttyS0,115200"
                .into(),
            file_system: "ab-cd".into(),
        };
        assert_eq!(read(ENTRY).unwrap(), expected);
    }

    #[test]
    fn where_the_initrd_is_left_out_at_first_the_way_with_it_counts() {
        let (before, loads) = ENTRY.split_once("\techo\t").unwrap();
        let without = "\techo 'without'\n\tlinux /vmlinuz-6.1.0-56-amd64 root=x ro panic=-1\n";
        let both = format!("{before}{WITH_INITRD}\n\techo\t{loads}else\n{without}fi\ninitrdfail\n");
        assert_eq!(read(&both).unwrap(), read(ENTRY).unwrap());
        for (what, by) in [
            ("linux /vmlinuz", "linux /other"),
            ("\nelse\n", "\nelse\ninitrd /other\n"),
            ("initrdfail}", "other}"),
            ("fi\ninitrdfail\n", "fi\ninitrdfail; linux /other\n"),
        ] {
            let entry = both.replacen(what, by, 1);
            assert_ne!(entry, both, "{what}");
            assert!(read(&entry).is_err(), "{entry}");
        }
    }

    #[test]
    fn what_may_start_something_else_is_refused() {
        for (what, by) in [
            ("ro  console", "ro $vt_handoff console"),
            ("ro  console", "ro 'a b' console"),
            ("ro  console", "ro a\\ b console"),
            ("/vmlinuz", "(hd1)/vmlinuz"),
            ("\tinitrd\t/", "\tinitrd\t/intel-ucode.img /"),
            ("\tinitrd\t/", "\tinitrd\t/first.img\n\tinitrd\t/"),
            ("\tlinux\t", "\tdevicetree /dtb\n\tlinux\t"),
            ("\tlinux\t", "\tmultiboot2 /xen.gz\n\tlinux\t"),
            ("\tlinux\t", "\tif [ x = y ]; then\n\tlinux /other\n\tfi\n\tlinux\t"),
            ("\tlinux\t", "\tif [ x = y ]; then linux /other; fi\n\tlinux\t"),
            ("\tlinux\t", "\tset kernel=x\n\tlinux\t"),
            ("--set=root ab-cd", "--set=root ef-01"),
            ("--fs-uuid --set=root ab-cd", "--label --set=root ab-cd"),
            ("\tinitrd\t", "\tsearch --fs-uuid --set=root ab-cd\n\tinitrd\t"),
            ("\tlinux\t", "\tset root='hd1,gpt1'\n\tlinux\t"),
            ("\telse\n", "\telse\n\telse\n"),
            ("\tfi\n", "\tfi\n\tfi\n"),
            ("\tinsmod gzio", "\tinsmod gzio; linux /other"),
            ("\tload_video", "\tload_video;linux /other"),
            ("\tset root='hd0,gpt2'", "\tset root='hd0,gpt2'; linux /other"),
            ("if [ x$grub_platform = xxen ]", "if linux /other"),
            ("\telse\n", "\telse linux /other\n"),
            ("\tfi\n", "\tfi; linux /other\n"),
            ("= xy ]; then\n", "= xy ]; then linux /other\n"),
            ("= xy ]; then\n", "= xy ]; linux /other; then\n"),
        ] {
            let entry = ENTRY.replacen(what, by, 1);
            assert_ne!(entry, ENTRY, "{what}");
            let said = read(&entry).unwrap_err().to_string();
            assert!(said.starts_with("GRUB's entry has a line"), "{entry}: {said}");
        }
        for missing in ["\tlinux\t", "\tinitrd\t", "  search", "else", "root ab-cd", "root --hint"]
        {
            let kept = ENTRY.lines().filter(|line| !line.contains(missing)).collect::<Vec<_>>();
            let said = read(&kept.join("\n")).unwrap_err().to_string();
            assert!(said.starts_with("GRUB's entry does not specify"), "{missing}: {said}");
        }
    }
}
