//! Finds out whether a system builds its initrds with initramfs-tools or with dracut.

use std::{fs, path::Path};

use lockkeeper_host::command::HostCommand;

pub const UPDATE_INITRAMFS: &str = "/usr/sbin/update-initramfs";
pub const DRACUT: &str = "/usr/bin/dracut";

/// A program that builds initrds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InitrdTool {
    InitramfsTools,
    Dracut,
}

impl InitrdTool {
    /// Returns the tool that builds the initrds of the system at `root`. Both may be installed, but
    /// only one is called for a new kernel: initramfs-tools if it provides `update-initramfs`. Newer
    /// packages of dracut have a program of that name too.
    #[must_use]
    pub fn detect(root: &Path) -> Self {
        let in_root = |path: &str| root.join(path.trim_start_matches('/'));
        match fs::read_to_string(in_root(UPDATE_INITRAMFS)) {
            Ok(script) if !script.contains("dracut") => Self::InitramfsTools,
            _ if in_root(DRACUT).exists() => Self::Dracut,
            _ => Self::InitramfsTools,
        }
    }

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::InitramfsTools => "update-initramfs",
            Self::Dracut => "dracut",
        }
    }

    /// The programs that rebuild and list the machine's initrds.
    #[must_use]
    pub fn programs(self) -> [&'static str; 2] {
        match self {
            Self::InitramfsTools => [UPDATE_INITRAMFS, "/usr/bin/lsinitramfs"],
            Self::Dracut => [DRACUT, "/usr/bin/lsinitrd"],
        }
    }

    /// Returns the command that lists the files in an initrd.
    #[must_use]
    pub fn list_command(self, initrd: &Path) -> HostCommand {
        HostCommand::new(self.programs()[1]).arg(initrd)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tool_that_is_called_for_new_kernels_is_detected() {
        let cases = [
            (Some("mkinitramfs -o"), false, InitrdTool::InitramfsTools),
            (Some("mkinitramfs -o"), true, InitrdTool::InitramfsTools),
            (Some("dracut --force"), true, InitrdTool::Dracut),
            (None, true, InitrdTool::Dracut),
        ];
        for (update_initramfs, has_dracut, expected) in cases {
            let root = tempfile::tempdir().unwrap();
            let files = [
                ("/usr/sbin/mkinitramfs", Some("")),
                (UPDATE_INITRAMFS, update_initramfs),
                (DRACUT, has_dracut.then_some("")),
            ];
            for (path, text) in files.into_iter().filter_map(|(path, text)| Some((path, text?))) {
                let path = root.path().join(&path[1..]);
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, text).unwrap();
            }
            assert_eq!(InitrdTool::detect(root.path()), expected, "{update_initramfs:?}");
        }
    }
}
