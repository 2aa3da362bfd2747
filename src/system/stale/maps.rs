//! Parses `/proc/PID/maps` (proc(5)) to find the files that a process executes code from.

/// The path, device and inode of a memory-mapped file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MappedFile<'a> {
    pub path: &'a str,
    pub major: u32,
    pub minor: u32,
    pub inode: u64,
}

/// An executable mapping of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CodeMapping<'a> {
    /// The kernel marks the mapped file as deleted.
    Deleted(&'a str),
    /// The mapped file is not marked as deleted, but its path may still lead to another file by
    /// now.
    NotDeleted(MappedFile<'a>),
}

/// Returns `path` without the kernel's " (deleted)" suffix, or `None` if it has no such suffix.
pub(super) fn strip_deleted_suffix(path: &str) -> Option<&str> {
    path.strip_suffix(" (deleted)")
}

/// Returns the executable mappings of files that may belong to a package.
pub(super) fn parse_code_mappings(text: &str) -> impl Iterator<Item = CodeMapping<'_>> {
    text.split('\n').filter_map(parse_proc_maps_line)
}

/// Returns whether the process is uWSGI or Apache, with Python inside. Other programs that link Python use only the
/// modules of their own plugins.
pub(super) fn runs_python_applications(text: &str) -> bool {
    text.contains("/libpython3") && (text.contains("/uwsgi") || text.contains("/mod_wsgi"))
}

/// Parses a line such as `7f20-7f40 r-xp 00000000 fe:00 1234 /usr/lib/libc.so.6`.
fn parse_proc_maps_line(line: &str) -> Option<CodeMapping<'_>> {
    let (_, rest) = line.split_once(' ')?;
    if rest.as_bytes().get(2) != Some(&b'x') {
        return None;
    }
    let mut fields = rest.splitn(5, ' ').skip(2);
    let (device, inode, rest) = (fields.next()?, fields.next()?, fields.next()?);
    let path = rest.trim_start_matches(' ');
    if inode == "0" || !path.starts_with('/') || is_temporary_or_pseudo_file(path) {
        return None;
    }
    if let Some(path) = strip_deleted_suffix(path) {
        return Some(CodeMapping::Deleted(path));
    }
    let (major, minor) = device.split_once(':')?;
    Some(CodeMapping::NotDeleted(MappedFile {
        path,
        major: u32::from_str_radix(major, 16).ok()?,
        minor: u32::from_str_radix(minor, 16).ok()?,
        inode: inode.parse().ok()?,
    }))
}

/// Returns whether `path` is a temporary file, or memory that only looks like a file (shared
/// memory, device memory, JIT code). No package owns these, and needrestart(1) ignores them too.
fn is_temporary_or_pseudo_file(path: &str) -> bool {
    const TEMP_AND_PSEUDO_PATH_PREFIXES: [&str; 12] = [
        "/memfd:",
        "/SYSV",
        "/dev/",
        "/drm",
        "/i915",
        "/[aio]",
        "/anon_hugepage",
        "/proc/",
        "/tmp/",
        "/var/tmp/",
        "/run/",
        "/var/run/",
    ];
    let path = strip_deleted_suffix(path).unwrap_or(path);
    let name = path.rsplit('/').next().unwrap_or_default();
    let digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    // `#123` is an anonymous file created with `O_TMPFILE`.
    // `jna123.tmp` is a temporary library extracted by Java Native Access.
    TEMP_AND_PSEUDO_PATH_PREFIXES.iter().any(|prefix| path.starts_with(prefix))
        || name.starts_with("orcexec.")
        || name.strip_prefix('#').is_some_and(digits)
        || name.strip_prefix("jna").and_then(|n| n.strip_suffix(".tmp")).is_some_and(digits)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE_PROC_MAPS: &str = "\
55d0c0a00000-55d0c0a02000 r--p 00000000 fe:00 261                        /usr/bin/sleep
55d0c0a02000-55d0c0a06000 r-xp 00002000 fe:00 261                        /usr/bin/sleep
7f1a00000000-7f1a00155000 r-xp 00028000 103:0a 4660                      /usr/lib/a b/libc.so.6
7f1a00200000-7f1a00255000 r-xp 00028000 fe:00 99                         /usr/lib/libz.so.1 (deleted)
7f1a00300000-7f1a00301000 rwxp 00000000 00:01 7                          /memfd:jit (deleted)
7f1a00300000-7f1a00301000 rwxp 00000000 00:01 32769                      /SYSV00000000 (deleted)
7f1a00300000-7f1a00301000 rwxs 00000000 00:06 9                          /dev/zero (deleted)
7f1a00300000-7f1a00301000 rwxp 00000000 fe:00 8                          /tmp/libx.so (deleted)
7f1a00300000-7f1a00301000 rwxp 00000000 fe:00 8                          /opt/#12345 (deleted)
7f1a00300000-7f1a00301000 rwxp 00000000 fe:00 8                          /home/me/jna123.tmp (deleted)
7f1a00300000-7f1a00301000 rwxp 00000000 00:2b 8                          /i915 (deleted)
7f1a00400000-7f1a00401000 rw-p 00000000 00:00 0
7ffd00000000-7ffd00021000 rw-p 00000000 00:00 0                          [stack]
7ffd00100000-7ffd00102000 r-xp 00000000 00:00 0                          [vdso]
";

    #[test]
    fn only_executable_mappings_of_package_files_are_returned() {
        let found: Vec<CodeMapping<'_>> = parse_code_mappings(SAMPLE_PROC_MAPS).collect();
        let not_deleted = |path, major, minor, inode| {
            CodeMapping::NotDeleted(MappedFile { path, major, minor, inode })
        };
        assert_eq!(
            found,
            [
                not_deleted("/usr/bin/sleep", 0xfe, 0, 261),
                not_deleted("/usr/lib/a b/libc.so.6", 0x103, 0xa, 4660),
                CodeMapping::Deleted("/usr/lib/libz.so.1"),
            ]
        );
    }

    #[test]
    fn malformed_lines_are_skipped() {
        for line in
            ["", "x", "a r-xp", "a r-xp 0 zz 1 /x", "a r-xp 0 f:z 1 /x", "a r-xp 0 0:0 x /x"]
        {
            assert_eq!(parse_code_mappings(line).count(), 0, "{line}");
        }
    }
}
