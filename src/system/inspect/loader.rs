//! Asks the dynamic loader whether programs and modules can be loaded. A service starts its helpers and loads its
//! plugins only for a client, so it stays active although they are broken.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::Read as _,
    path::{Path, PathBuf},
};

use futures_util::{StreamExt as _, stream};
use lockkeeper_host::command::{HostCommand, last_lines};

const LIBRARY_DIRS: [&str; 4] = ["usr/lib", "usr/lib64", "lib", "lib64"];
const LOADERS_AT_A_TIME: usize = 4;

/// Returns for each ELF file among `paths` whether all its libraries are found. None of its code runs.
pub async fn test_elf_files(paths: Vec<String>) -> BTreeMap<String, Result<(), String>> {
    let Some(loader) = find_loader() else { return BTreeMap::new() };
    let tests = paths.into_iter().filter(|path| is_elf_file(Path::new(path))).map(|path| {
        let list = HostCommand::new(&loader.to_string_lossy()).arg("--list").arg(&path);
        async move { (path, loader_error(list).await.map_or(Ok(()), Err)) }
    });
    stream::iter(Vec::from_iter(tests)).buffer_unordered(LOADERS_AT_A_TIME).collect().await
}

/// Resolves all of the module's libraries and symbols. That suits no plugin that takes symbols from its program.
pub(crate) async fn preload_error(module: &Path) -> Option<String> {
    loader_error(HostCommand::new("true").env("LD_BIND_NOW", "1").env("LD_PRELOAD", module)).await
}

/// The loader only warns of a damaged module, and of a library that lacks a version.
async fn loader_error(command: HostCommand) -> Option<String> {
    let output = command.run_unchecked().await.ok()?;
    let error = last_lines(&output.stderr, 1);
    (!output.status.success() || !error.is_empty()).then_some(error)
}

fn is_elf_file(path: &Path) -> bool {
    let mut magic = [0; 4];
    fs::symlink_metadata(path).is_ok_and(|file| file.is_file())
        && File::open(path).and_then(|mut file| file.read_exact(&mut magic)).is_ok()
        && magic == *b"\x7fELF"
}

fn find_loader() -> Option<PathBuf> {
    let names = ["ld-linux-x86-64.so.2", "ld-linux-aarch64.so.1"];
    let dirs = library_dirs(Path::new("/"));
    dirs.iter().flat_map(|dir| names.map(|name| dir.join(name))).find(|file| file.exists())
}

/// The directories of the machine's own architecture.
pub(crate) fn library_dirs(root: &Path) -> Vec<PathBuf> {
    let dirs = LIBRARY_DIRS.map(|dir| root.join(dir));
    let below = dirs.iter().filter_map(|dir| fs::read_dir(dir).ok()).flatten().flatten();
    let own =
        below.filter(|dir| dir.file_name().to_string_lossy().starts_with(std::env::consts::ARCH));
    own.map(|dir| dir.path()).chain(dirs.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_elf_files_are_tested_and_a_missing_library_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let good = fs::read("/bin/false").unwrap();
        let mut unlinked = good.clone();
        unlinked[good.windows(9).position(|name| name == b"libc.so.6").unwrap() + 3] = b'x';
        let path = |name| format!("{}/{name}", dir.path().display());
        for (name, content) in [("good", &*good), ("unlinked", &unlinked), ("script", b"#!/bin/sh")]
        {
            fs::write(path(name), content).unwrap();
        }
        let tested =
            test_elf_files(["good", "unlinked", "script", "gone", ""].map(path).into()).await;
        assert_eq!(Vec::from_iter(tested.keys().cloned()), ["good", "unlinked"].map(path));
        assert_eq!(tested[&path("good")], Ok(()));
        assert!(
            tested[&path("unlinked")].as_ref().unwrap_err().contains("libx.so.6"),
            "{tested:?}"
        );
    }
}
