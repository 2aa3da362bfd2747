//! Embeds `scripts/install` and the files that it installs, because `cargo install` keeps only the
//! programs. `setup/install.rs` unpacks them.

use std::{
    env,
    error::Error,
    fmt::Write as _,
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

/// The repository's root, from this crate's directory.
const REPOSITORY: &str = "../../..";
const EMBEDDED: [&str; 9] = [
    "scripts/install",
    "debian/lockkeeper.dirs",
    "debian/lockkeeper.install",
    "debian/lockkeeper.postinst",
    "debian/lockkeeper-hub.dirs",
    "debian/lockkeeper-hub.install",
    "debian/lockkeeper-hub.links",
    "debian/lockkeeper-hub.postinst",
    "units",
];
/// The shell completions are large, and are generated from this crate.
const LEFT_OUT: [&str; 3] =
    ["units/usr/share/bash-completion", "units/usr/share/fish", "units/usr/share/zsh"];

fn main() -> Result<(), Box<dyn Error>> {
    let mut entries = String::new();
    for path in EMBEDDED {
        embed(Path::new(path), &mut entries)?;
    }
    let out_dir = PathBuf::from(env::var_os("OUT_DIR").ok_or("cargo has not set OUT_DIR")?);
    Ok(fs::write(out_dir.join("system_files.rs"), format!("&[\n{entries}]\n"))?)
}

/// Appends a `(path, content)` expression for each file and symbolic link at or below `path`.
fn embed(path: &Path, entries: &mut String) -> Result<(), Box<dyn Error>> {
    if LEFT_OUT.map(Path::new).contains(&path) {
        return Ok(());
    }
    let source = Path::new(REPOSITORY).join(path);
    // cargo watches a directory with all that is below it, so it cannot watch those above `LEFT_OUT`.
    if !LEFT_OUT.iter().any(|left_out| Path::new(left_out).starts_with(path)) {
        println!("cargo::rerun-if-changed={}", source.display());
    }
    let metadata = fs::symlink_metadata(&source)?;
    if metadata.is_dir() {
        let names = fs::read_dir(&source)?.map(|entry| entry.map(|entry| entry.file_name()));
        let mut names = names.collect::<Result<Vec<_>, _>>()?;
        names.sort();
        return names.iter().try_for_each(|name| embed(&path.join(name), entries));
    }
    let content = if metadata.is_symlink() {
        format!("Link({:?})", fs::read_link(&source)?.to_string_lossy())
    } else {
        // The other bits of the mode depend on the umask of the checkout.
        let kind = if metadata.permissions().mode() & 0o100 == 0 { "Data" } else { "Script" };
        format!("{kind}(b\"{}\")", fs::read(&source)?.escape_ascii())
    };
    Ok(writeln!(entries, "({:?}, Content::{content}),", path.to_string_lossy())?)
}
