//! A strict parser for the body of one GRUB menu entry. It accepts only the commands that
//! `grub-mkconfig` generates, with literal arguments, so that nothing that affects the boot is
//! overlooked.

use super::error::BootDetectionError;

/// The kernel, initrd and command line of a GRUB entry, with paths as GRUB sees them.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct GrubBootEntry {
    /// The kernel's path, relative to the root of its file system.
    pub kernel: String,
    /// The initrd's path, on the same file system as the kernel.
    pub initrd: String,
    /// The kernel command line as GRUB passes it, including `BOOT_IMAGE=`.
    pub command_line: String,
    /// The UUID of the file system that holds the kernel and initrd.
    pub file_system_uuid: String,
}

/// GRUB commands that do not affect the kernel, initrd or command line.
const IGNORED_GRUB_COMMANDS: [&str; 8] = [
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
const INITRD_FALLBACK_CONDITION: &str = "if [ \"${initrdfail}\" = 1 ]; then";
/// The images that `grub-mkconfig` puts before the initrd. The processor keeps its microcode in a kexec.
const MICROCODE_IMAGES: [&str; 6] = [
    "intel-uc.img",
    "intel-ucode.img",
    "amd-uc.img",
    "amd-ucode.img",
    "early_ucode.cpio",
    "microcode.cpio",
];
/// Characters that have a special meaning in GRUB's script language.
const GRUB_METACHARACTERS: &str = "\\'\"$;&|<>{}()#*?[]~";

/// Parses the lines of a GRUB entry's body.
pub(super) fn parse_grub_entry(commands: &[String]) -> Result<GrubBootEntry, BootDetectionError> {
    let mut parser = GrubEntryParser::default();
    for line in commands {
        parser.parse_command(line.trim())?;
    }
    Ok(GrubBootEntry {
        kernel: parser.kernel.ok_or(BootDetectionError::NoKernel)?,
        initrd: parser.initrd.ok_or(BootDetectionError::NoInitrd)?,
        command_line: parser.command_line,
        file_system_uuid: parser.file_system.ok_or(BootDetectionError::NoFileSystem)?,
    })
}

#[derive(Default)]
struct GrubEntryParser {
    kernel: Option<String>,
    initrd: Option<String>,
    command_line: String,
    file_system: Option<String>,
    /// Whether every branch so far runs a `search` for the boot file system.
    root_searched: bool,
    /// The stack of enclosing `if` blocks.
    conditions: Vec<GrubIfBlock>,
}

/// An open `if` block in a GRUB entry.
#[derive(Default)]
struct GrubIfBlock {
    /// Whether the `then` and the `else` branch each run a `search` for the boot file system.
    root_searched: [bool; 2],
    /// Whether the parser is in the `else` branch.
    in_else: bool,
    /// Whether the block's condition is [`INITRD_FALLBACK_CONDITION`].
    is_initrd_fallback: bool,
}

impl GrubEntryParser {
    fn parse_command(&mut self, line: &str) -> Result<(), BootDetectionError> {
        let words: Vec<&str> = line.split_ascii_whitespace().collect();
        let Some((command, rest)) = words.split_first() else { return Ok(()) };
        let on_followed_branch =
            self.conditions.iter().all(|open| open.is_initrd_fallback && !open.in_else);
        let without_initrd =
            self.conditions.last().is_some_and(|o| o.is_initrd_fallback && o.in_else);
        match *command {
            "if" if rest.first() != Some(&"[") => Err(unsupported_grub_line_error(line)),
            "if" if line.ends_with(" fi") => check_one_line_grub_if(line),
            "if" if grub_line_ends_with_then(line) => {
                let with_initrd = line == INITRD_FALLBACK_CONDITION && self.conditions.is_empty();
                self.conditions.push(GrubIfBlock {
                    is_initrd_fallback: with_initrd,
                    ..GrubIfBlock::default()
                });
                Ok(())
            }
            "else" if rest.is_empty() => {
                let last = self.conditions.last_mut().filter(|last| !last.in_else);
                last.ok_or_else(|| unsupported_grub_line_error(line))?.in_else = true;
                Ok(())
            }
            "fi" if rest.is_empty() => {
                let last =
                    self.conditions.pop().ok_or_else(|| unsupported_grub_line_error(line))?;
                if last.root_searched == [true; 2] {
                    self.mark_root_searched();
                }
                Ok(())
            }
            "search" => self.parse_search(rest),
            "linux" | "linuxefi" if on_followed_branch && self.kernel.is_none() => {
                self.parse_linux(rest)
            }
            // The branch without an initrd may load the same kernel with other options.
            "linux" if without_initrd && rest.first().copied() == self.kernel.as_deref() => Ok(()),
            "initrd" if without_initrd && rest.iter().all(|path| is_microcode_image(path)) => {
                Ok(())
            }
            "initrd" | "initrdefi" if on_followed_branch && self.initrd.is_none() => {
                self.parse_initrd(rest)
            }
            // Harmless before `search`, which overrides `root`.
            "set" if is_assignment_to(rest, "root=") && self.file_system.is_none() => Ok(()),
            "set" if is_assignment_to(rest, "gfxpayload=") => Ok(()),
            word if word.starts_with('#') => Ok(()),
            word if IGNORED_GRUB_COMMANDS.contains(&word) && is_single_grub_command(line) => Ok(()),
            _ => Err(unsupported_grub_line_error(line)),
        }
    }

    /// Parses a `search` command. All branches must search for the same UUID, before the kernel is
    /// loaded.
    fn parse_search(&mut self, words: &[&str]) -> Result<(), BootDetectionError> {
        let sets_root_by_uuid = words.contains(&"--fs-uuid") && words.contains(&"--set=root");
        let id = words
            .last()
            .filter(|id| sets_root_by_uuid && is_literal_grub_word(id) && !id.starts_with('-'));
        let same = |id: &&str| self.file_system.as_deref().is_none_or(|known| known == *id);
        match id.copied().filter(|id| same(id) && self.kernel.is_none()) {
            Some(id) => {
                self.file_system = Some(id.to_owned());
                self.mark_root_searched();
                Ok(())
            }
            None => Err(unsupported_grub_line_error(&format!("search {}", words.join(" ")))),
        }
    }

    fn mark_root_searched(&mut self) {
        match self.conditions.last_mut() {
            None => self.root_searched = true,
            Some(last) => last.root_searched[usize::from(last.in_else)] = true,
        }
    }

    fn parse_linux(&mut self, words: &[&str]) -> Result<(), BootDetectionError> {
        if !self.root_searched {
            return Err(BootDetectionError::NoFileSystem);
        }
        let plain = words.iter().all(|word| is_literal_grub_word(word));
        let Some((path, options)) = words.split_first().filter(|_| plain) else {
            return Err(unsupported_grub_line_error(&format!("linux {}", words.join(" "))));
        };
        let first = format!("BOOT_IMAGE={path}");
        self.command_line = [&[&*first], options].concat().join(" ");
        self.kernel = Some((*path).to_owned());
        Ok(())
    }

    fn parse_initrd(&mut self, words: &[&str]) -> Result<(), BootDetectionError> {
        match words {
            [path] if is_microcode_image(path) => Err(BootDetectionError::NoInitrd),
            [early @ .., path]
                if is_literal_grub_word(path)
                    && early.iter().all(|path| is_microcode_image(path)) =>
            {
                self.initrd = Some((*path).to_owned());
                Ok(())
            }
            _ => Err(unsupported_grub_line_error(&format!("initrd {}", words.join(" ")))),
        }
    }
}

/// Accepts a one-line `if` that runs only ignored commands, such as `if [ … ]; then insmod x;
/// insmod y; fi`.
fn check_one_line_grub_if(line: &str) -> Result<(), BootDetectionError> {
    let parts = line.split(';').skip(1).map(str::trim);
    let parts = parts.map(|part| part.strip_prefix("then ").unwrap_or(part));
    let mut commands = parts.map(|part| part.split(' ').next().unwrap_or_default());
    let all_ignored = commands.all(|word| word == "fi" || IGNORED_GRUB_COMMANDS.contains(&word));
    if all_ignored { Ok(()) } else { Err(unsupported_grub_line_error(line)) }
}

fn unsupported_grub_line_error(line: &str) -> BootDetectionError {
    BootDetectionError::UnknownLine { loader: "GRUB", line: line.to_owned() }
}

fn is_assignment_to(words: &[&str], variable: &str) -> bool {
    matches!(words, [word] if word.starts_with(variable) && is_single_grub_command(word))
}

/// Returns whether a line is a single command, without `;`, `&` or `|`.
fn is_single_grub_command(line: &str) -> bool {
    !line.contains([';', '&', '|'])
}

/// Returns whether a line has the form `if [ … ]; then` with no further command.
fn grub_line_ends_with_then(line: &str) -> bool {
    line.strip_suffix("then")
        .and_then(|line| line.trim_end().strip_suffix(';'))
        .is_some_and(is_single_grub_command)
}

pub(super) fn is_microcode_image(path: &str) -> bool {
    path.rsplit('/').next().is_some_and(|name| MICROCODE_IMAGES.contains(&name))
}

fn is_literal_grub_word(word: &str) -> bool {
    !word.contains(|letter: char| GRUB_METACHARACTERS.contains(letter) || letter.is_control())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE_GRUB_ENTRY: &str = "\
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

    fn parse_grub_entry_text(entry: &str) -> Result<GrubBootEntry, BootDetectionError> {
        parse_grub_entry(&entry.lines().map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn entry_generated_by_grub_mkconfig_is_parsed() {
        let expected = GrubBootEntry {
            kernel: "/vmlinuz-6.1.0-56-amd64".into(),
            initrd: "/initrd.img-6.1.0-56-amd64".into(),
            command_line:
                "BOOT_IMAGE=/vmlinuz-6.1.0-56-amd64 root=UUID=ef-01 ro console=ttyS0,115200".into(),
            file_system_uuid: "ab-cd".into(),
        };
        assert_eq!(parse_grub_entry_text(SAMPLE_GRUB_ENTRY).unwrap(), expected);
    }

    #[test]
    fn initrd_fallback_branch_is_followed() {
        let (before, loads) = SAMPLE_GRUB_ENTRY.split_once("\techo\t").unwrap();
        let without = "\techo 'without'\n\tlinux /vmlinuz-6.1.0-56-amd64 root=x ro panic=-1\n";
        let both = format!(
            "{before}{INITRD_FALLBACK_CONDITION}\n\techo\t{loads}else\n{without}fi\ninitrdfail\n"
        );
        assert_eq!(
            parse_grub_entry_text(&both).unwrap(),
            parse_grub_entry_text(SAMPLE_GRUB_ENTRY).unwrap()
        );
        for (from, to) in [
            ("linux /vmlinuz", "linux /other"),
            ("\nelse\n", "\nelse\ninitrd /other\n"),
            ("initrdfail}", "other}"),
            ("fi\ninitrdfail\n", "fi\ninitrdfail; linux /other\n"),
        ] {
            let entry = both.replacen(from, to, 1);
            assert_ne!(entry, both, "{from}");
            assert!(parse_grub_entry_text(&entry).is_err(), "{entry}");
        }
    }

    #[test]
    fn commands_that_could_change_the_boot_are_rejected() {
        for (from, to) in [
            ("ro  console", "ro $vt_handoff console"),
            ("ro  console", "ro 'a b' console"),
            ("ro  console", "ro a\\ b console"),
            ("/vmlinuz", "(hd1)/vmlinuz"),
            ("\tinitrd\t/", "\tinitrd\t/acpi-tables.cpio /"),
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
            let entry = SAMPLE_GRUB_ENTRY.replacen(from, to, 1);
            assert_ne!(entry, SAMPLE_GRUB_ENTRY, "{from}");
            let message = parse_grub_entry_text(&entry).unwrap_err().to_string();
            assert!(message.starts_with("GRUB's entry has a line"), "{entry}: {message}");
        }
        for missing in ["\tlinux\t", "\tinitrd\t", "  search", "else", "root ab-cd", "root --hint"]
        {
            let kept = SAMPLE_GRUB_ENTRY
                .lines()
                .filter(|line| !line.contains(missing))
                .collect::<Vec<_>>();
            let message = parse_grub_entry_text(&kept.join("\n")).unwrap_err().to_string();
            assert!(message.starts_with("GRUB's entry does not specify"), "{missing}: {message}");
        }
    }
}
