//! Stages an image in the free slot: copies and verifies it, adds the files carried over from the
//! running system and a kernel, and publishes the slot with an atomic rename.

use std::{fs, path::Path};

use lockkeeper_core::images::{Here, Name, Record, Retry};
use lockkeeper_host::state_file;

use super::{
    Refusal, SlotError, Slots, carry,
    kernel::{Start, length},
    room::room,
};
use crate::storage::{image, tree::Tree};

/// Files that an image must contain to be bootable from a slot.
const NEEDED: [&str; 3] = ["/sbin/init", "/var/lib/dpkg/status", "/usr/lib/os-release"];

impl Slots {
    /// Stages the EROFS image `file`, which must have the digest `sha256` (hex).
    pub async fn stage(
        &self,
        file: &Path,
        sha256: &str,
        retry: Retry,
    ) -> Result<String, SlotError> {
        let _lock = self.lock()?;
        self.free_of_trials()?;
        self.is_up_to_date()?;
        let (here, standings, records) = self.all()?;
        let name = self.vacant(&here, &standings, &records)?;
        let sha256 = sha256.to_ascii_lowercase();
        if retry == Retry::Refuse && self.place.is_denied(&sha256)? {
            return Err(Refusal::Denied.into());
        }
        room(&self.place.home(name), length(file)?)?;
        let failed =
            |what: &str| SlotError::io(format!("{what} {}", self.place.partial(name).display()));
        let partial = self.place.begin(name).map_err(failed("create"))?;
        let copied = image::copy(file, &partial.join("image.erofs"));
        let digest = copied.map_err(SlotError::io(format!("copy {}", file.display())))?;
        if digest != sha256 {
            self.place.begin(name).map_err(failed("empty"))?;
            return Err(
                Refusal::FileDigest { file: file.into(), found: digest, expected: sha256 }.into()
            );
        }
        self.complete(name, digest, &here).await
    }

    /// Completes and publishes a slot whose image is already in the staging directory and has been
    /// verified.
    pub(super) async fn complete(
        &self,
        name: Name,
        digest: String,
        here: &Here,
    ) -> Result<String, SlotError> {
        let partial = self.place.partial(name);
        let failed = |what: &str| SlotError::io(format!("{what} {}", partial.display()));
        let (version, start) = self.furnish(&partial, here).await?;
        let record = Record {
            schema: 1,
            version,
            size: length(&partial.join("image.erofs"))?,
            image: digest,
            kernel_release: start.release,
            kernel: start.kernel,
            initrd: start.initrd,
        };
        let share = self.settings.share.iter().map(|folder| format!("{folder}\n"));
        let deadline = format!("{}\n", self.settings.deadline.as_secs());
        fs::write(partial.join("share"), share.collect::<String>())
            .map_err(failed("write into"))?;
        fs::write(partial.join("deadline"), deadline).map_err(failed("write into"))?;
        state_file::write(&partial.join("slot.json"), &record)?;
        self.undamaged(name, here)?;
        self.place.publish(name).map_err(failed("publish"))?;
        let whose = if start.own { "its own kernel" } else { "this machine's kernel" };
        let Record { version, kernel_release, .. } = record;
        Ok(format!("version {version} is staged in slot {name}, with {whose} {kernel_release}"))
    }

    /// Mounts the image, validates it, and adds the carried-over files and a kernel to the staging
    /// directory. Returns the image's version and the kernel.
    async fn furnish(&self, partial: &Path, here: &Here) -> Result<(String, Start), SlotError> {
        let place = partial.join("look");
        fs::create_dir(&place).map_err(SlotError::io("create a mount point for the image"))?;
        let tree = Tree::mount(&partial.join("image.erofs"), &place).await?;
        let done = self.fill(&tree, partial, here).await;
        tree.unmount().await?;
        fs::remove_dir(&place).map_err(SlotError::io("remove the image's mount point"))?;
        done
    }

    async fn fill(
        &self,
        tree: &Tree,
        partial: &Path,
        here: &Here,
    ) -> Result<(String, Start), SlotError> {
        let version = fits(tree)?;
        carry::carry(&self.settings.carry, &partial.join("rw/upper"), tree).await?;
        Ok((version, self.start(tree, partial, here).await?))
    }
}

/// Checks that the image contains the required files, and returns its version.
fn fits(tree: &Tree) -> Result<String, SlotError> {
    let missing = NEEDED.into_iter().find(|path| !tree.has(path));
    if let Some(path) = missing {
        return Err(Refusal::ImageLacks(path).into());
    }
    let text =
        tree.read("/usr/lib/os-release").map_err(SlotError::io("read the image's os-release"))?;
    let text = text.unwrap_or_default();
    let value = |key: &str| {
        let mut lines = text.lines().filter_map(|line| line.split_once('='));
        let found = lines.find(|(known, _)| *known == key);
        found.map(|(_, value)| value.trim_matches(['"', '\'']).to_owned())
    };
    Ok(value("IMAGE_VERSION").or_else(|| value("VERSION_ID")).unwrap_or_default())
}
