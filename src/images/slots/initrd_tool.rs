//! Finds out whether a system builds its initrds with initramfs-tools or with dracut.

use std::{fs, path::Path};

use super::files::{DRACUT_SUPPORT_FILES, INITRAMFS_TOOLS_SUPPORT_FILES, SupportFile};

pub(super) const UPDATE_INITRAMFS: &str = "/usr/sbin/update-initramfs";
pub(super) const DRACUT: &str = "/usr/bin/dracut";

/// A program that builds initrds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InitrdTool {
    InitramfsTools,
    Dracut,
}

impl InitrdTool {
    /// Returns the tool that builds the initrds of the system at `root`. Both may be installed, but
    /// only one is called for a new kernel: initramfs-tools if it provides `update-initramfs`. Newer
    /// packages of dracut have a program of that name too.
    pub(super) fn detect(root: &Path) -> Self {
        let in_root = |path: &str| root.join(path.trim_start_matches('/'));
        match fs::read_to_string(in_root(UPDATE_INITRAMFS)) {
            Ok(script) if !script.contains("dracut") => Self::InitramfsTools,
            _ if in_root(DRACUT).exists() => Self::Dracut,
            _ => Self::InitramfsTools,
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::InitramfsTools => "update-initramfs",
            Self::Dracut => "dracut",
        }
    }

    /// The programs that rebuild and list the machine's initrds.
    pub(super) fn programs(self) -> [&'static str; 2] {
        match self {
            Self::InitramfsTools => [UPDATE_INITRAMFS, "/usr/bin/lsinitramfs"],
            Self::Dracut => [DRACUT, "/usr/bin/lsinitrd"],
        }
    }

    pub(super) fn support_files(self) -> &'static [SupportFile] {
        match self {
            Self::InitramfsTools => &INITRAMFS_TOOLS_SUPPORT_FILES,
            Self::Dracut => &DRACUT_SUPPORT_FILES,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::slots::write::write_file_creating_parents;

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
                write_file_creating_parents(&root.path().join(&path[1..]), text.as_bytes(), 0o755)
                    .unwrap();
            }
            assert_eq!(InitrdTool::detect(root.path()), expected, "{update_initramfs:?}");
        }
    }
}
