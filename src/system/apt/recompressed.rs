//! Copies of staged packages, compressed with zstd instead of xz. Decompressing xz is about a tenth of
//! dpkg's time, so staging does it while the machine is still in service.
//!
//! The copies are optional: the original is installed if its copy is missing or does not match its digest.

use std::{
    fs::{self, File},
    io::{self, BufWriter, Read as _, Seek as _, SeekFrom},
    path::{Path, PathBuf},
};

use lockkeeper_core::{error::format_error_chain, packages::plan::Plan};
use lockkeeper_host::layout::SystemPathLayout;
use lockkeeper_packages::{
    durable,
    file_system::{SpaceRequirement, find_shortage},
};

use super::{AptError, deb_writer, hooks::AptHooks, program::noninteractive_command};

const DIRECTORY: &str = "zstd";
/// The copies must not take space that the update needs, so this many times its download must be free.
const FREE_SPACE_FACTOR: u64 = 12;
/// A copy that would be more than this many times as large as its original is given up.
const MAX_GROWTH: u64 = FREE_SPACE_FACTOR / 2;
const XZ_FOOTER: &[u8; 2] = b"YZ";

/// Returns whether the disk has plenty of room for a plan's copies, besides `reserved` bytes, and no hook
/// of apt needs the archive's own files.
pub(crate) async fn are_copies_harmless(
    layout: &SystemPathLayout,
    plan: &Plan,
    reserved: u64,
) -> bool {
    let bytes = plan.download_bytes().saturating_mul(FREE_SPACE_FACTOR).saturating_add(reserved);
    let needed = SpaceRequirement::new(layout.plan_dir(&plan.id), bytes);
    matches!(find_shortage(vec![needed]), Ok(None))
        && !AptHooks::read_from_apt_config(layout).await.may_inspect_package_files()
}

/// Deletes a plan's copies if they are no longer harmless.
pub(crate) async fn discard_harmful_copies(
    layout: &SystemPathLayout,
    plan: &Plan,
) -> Result<(), AptError> {
    if are_copies_harmless(layout, plan, 0).await {
        return Ok(());
    }
    durable::remove_file_or_dir(&layout.plan_dir(&plan.id).join("debs").join(DIRECTORY))
}

/// Returns the path of the copy of the package `original`. The file name stays, because dpkg's errors quote it.
pub(crate) fn copy_path(original: &Path) -> PathBuf {
    original.with_file_name(DIRECTORY).join(original.file_name().unwrap_or_default())
}

/// Makes the copy of a verified package, if it is compressed with xz.
pub(crate) async fn make_copy(layout: &SystemPathLayout, original: &Path) {
    let copy = copy_path(original);
    if ends_with_xz(original).unwrap_or(false)
        && let Err(error) = recompress(layout, original, &copy).await
    {
        tracing::info!(
            "{} is not recompressed: {}",
            original.display(),
            format_error_chain(&error)
        );
        let _ = fs::remove_file(copy);
    }
}

/// Returns the SHA-256 and the size of a package's copy, if that is intact.
pub(crate) fn verify_copy(original: &Path) -> Option<(String, u64)> {
    let copy = copy_path(original);
    let expected = fs::read_to_string(copy.with_extension("sha256")).ok()?;
    durable::file_sha256_and_size(&copy).ok().filter(|(sha256, _)| *sha256 == expected)
}

/// This is false for a package with an embedded signature, which a copy would lose.
fn ends_with_xz(deb: &Path) -> io::Result<bool> {
    let (mut file, mut footer) = (File::open(deb)?, [0; 2]);
    file.seek(SeekFrom::End(-2))?;
    file.read_exact(&mut footer)?;
    Ok(footer == *XZ_FOOTER)
}

/// A writer that fails when more than `left` bytes are written.
struct Limited<W> {
    writer: W,
    left: u64,
}

impl<W: io::Write> io::Write for Limited<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.left = self.left.checked_sub(bytes.len() as u64).ok_or(io::ErrorKind::FileTooLarge)?;
        self.writer.write_all(bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.writer.flush()
    }
}

async fn recompress(
    layout: &SystemPathLayout,
    original: &Path,
    copy: &Path,
) -> Result<(), AptError> {
    // Each further decompressor thread would take tens of megabytes.
    let extract = |part: &str, deb: &Path| {
        let dpkg_deb = noninteractive_command(layout, "dpkg-deb").env("DPKG_DEB_THREADS_MAX", "1");
        dpkg_deb.arg(part).arg(deb)
    };
    let failed = || AptError::io("write", copy);
    let mut control = Vec::new();
    extract("--ctrl-tarfile", original).copy_output_to(&mut control).await?;
    durable::create_dir(copy.parent().unwrap_or(copy))?;
    let mut deb = BufWriter::new(File::create(copy).map_err(failed())?);
    let start = deb_writer::begin_deb(&mut deb, &control).map_err(failed())?;
    let left = fs::metadata(original).map_err(failed())?.len().saturating_mul(MAX_GROWTH);
    let mut data = zstd::Encoder::new(Limited { writer: deb, left }, 1).map_err(failed())?;
    data.include_checksum(true).map_err(failed())?;
    extract("--fsys-tarfile", original).copy_output_to(&mut data).await?;
    let deb = data.finish().map_err(failed())?.writer;
    deb_writer::finish_deb(deb, "data.tar.zst", start).map_err(failed())?;
    // Only a copy that this machine's dpkg can read gets a digest.
    extract("--fsys-tarfile", copy).copy_output_to(&mut io::sink()).await?;
    let (sha256, _) = durable::file_sha256_and_size(copy).map_err(failed())?;
    fs::write(copy.with_extension("sha256"), sha256).map_err(failed())
}
