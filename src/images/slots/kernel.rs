//! Provides the kernel and initrd of a slot that is being staged: the image's kernel with an initrd
//! built on this machine or, if the image has no kernel, copies of the running system's.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use lockkeeper_core::{images::Here, packages::deb_version};
use lockkeeper_host::{command::Command, mounts};
use rustix::system::uname;

use super::{Refusal, SlotError, Slots, files, room::room, write::put};
use crate::storage::{image, tree::Tree};

/// lockkeeper's script inside an initrd; present only if the initrd was built after the machine was
/// adopted.
const SCRIPT: &str = "scripts/local-bottom/lockkeeper-slot";
/// Kernel modules that an initrd needs to boot a slot, in addition to the drivers of the underlying
/// file systems.
const DRIVERS: [&str; 3] = ["loop", "erofs", "overlay"];
/// Disk space needed to build an initrd, in bytes.
pub(super) const ROOM: u64 = 512 * 1024 * 1024;
/// Overrides the machine's initramfs setting, which may select only the drivers that its own kernel
/// needs.
const CHOICE: &str = "MODULES=most\n";
/// Builds an initrd from the machine's programs and hooks and the image's modules, without
/// executing anything from the image.
const MAKE: &str = "mount --bind \"$1\" /lib/modules
mount --bind \"$2\" /boot
exec mkinitramfs -d \"$3\" -o \"$4\" \"$5\"";
const CONFIG: &str = "/etc/initramfs-tools";

/// Describes the kernel and initrd that were installed into a slot.
pub(super) struct Start {
    /// The kernel release, as printed by `uname -r`.
    pub release: String,
    /// SHA-256 of the kernel, in hex.
    pub kernel: String,
    /// SHA-256 of the initrd, in hex.
    pub initrd: String,
    /// Whether the kernel comes from the image rather than from the running system.
    pub own: bool,
}

/// A kernel found in a mounted image.
struct Brought {
    release: String,
    kernel: PathBuf,
    config: PathBuf,
}

pub(super) fn release() -> String {
    uname().release().to_string_lossy().into_owned()
}

impl Slots {
    /// Installs a kernel and an initrd into the staging directory `partial`.
    pub(super) async fn start(
        &self,
        tree: &Tree,
        partial: &Path,
        here: &Here,
    ) -> Result<Start, SlotError> {
        if let Some(brought) = brought(tree)? {
            room(partial, ROOM)?;
            return self.make(tree, partial, brought).await;
        }
        let release = release();
        if !has_modules(tree, &release) {
            return Err(Refusal::NoKernel { running: release }.into());
        }
        let (kernel, initrd) = self.running(here, &release)?;
        let listed = list(&initrd).await?;
        if !has_script(&listed) {
            return Err(Refusal::InitrdWithoutSlots(initrd).into());
        }
        room(partial, length(&kernel)? + length(&initrd)?)?;
        let kernel = copy(&kernel, &partial.join("vmlinuz"))?;
        let initrd = copy(&initrd, &partial.join("initrd.img"))?;
        Ok(Start { release, kernel, initrd, own: false })
    }

    /// Returns the paths of the kernel and initrd that booted the running system, which are known
    /// to work on this machine.
    fn running(&self, here: &Here, release: &str) -> Result<(PathBuf, PathBuf), SlotError> {
        let (kernel, initrd) = if let Some(name) = here.running {
            let folder = self.place.folder(name);
            (folder.join("vmlinuz"), folder.join("initrd.img"))
        } else {
            let boot = |kind: &str| PathBuf::from(format!("/boot/{kind}-{release}"));
            (boot("vmlinuz"), boot("initrd.img"))
        };
        for file in [&kernel, &initrd] {
            if !file.is_file() {
                return Err(Refusal::KernelFileGone(file.clone()).into());
            }
        }
        Ok((kernel, initrd))
    }

    /// Copies the image's kernel into the staging directory and builds an initrd for it.
    async fn make(
        &self,
        tree: &Tree,
        partial: &Path,
        brought: Brought,
    ) -> Result<Start, SlotError> {
        let Brought { release, kernel, config } = brought;
        let (work, initrd) = (partial.join("make"), partial.join("initrd.img"));
        let failed = |what: &str| SlotError::io(format!("{what} {}", work.display()));
        for folder in [work.clone(), work.join("boot"), work.join("tmp")] {
            fs::create_dir(&folder).map_err(failed("create"))?;
        }
        fs::copy(&config, work.join("boot").join(format!("config-{release}")))
            .map_err(failed("copy the kernel's configuration into"))?;
        self.configure(&work.join("conf")).await?;
        let modules = tree.real("/usr/lib/modules");
        let modules = modules.map_err(SlotError::io("find the image's modules"))?;
        Command::new("unshare")
            .args(["--mount", "sh", "-euc", MAKE, "sh"])
            .args([&modules, &work.join("boot"), &work.join("conf"), &initrd])
            .arg(&release)
            .env("TMPDIR", work.join("tmp"))
            .output()
            .await?;
        fs::remove_dir_all(&work).map_err(failed("remove"))?;
        let listed = list(&initrd).await?;
        has_all(&listed, &release, tree, &self.file_systems(partial)?)?;
        if self.starts_from_volume() && !has_lvm(&listed) {
            return Err(Refusal::InitrdWithoutLvm.into());
        }
        let synced = fs::File::open(&initrd).and_then(|file| file.sync_all());
        synced.map_err(SlotError::io("write the initrd to the disk"))?;
        Ok(Start {
            kernel: copy(&kernel, &partial.join("vmlinuz"))?,
            initrd: image::sha256(&initrd).map_err(SlotError::io("read the initrd back"))?,
            release,
            own: true,
        })
    }

    /// Returns the types of the file systems that the initrd must mount before it can enter the
    /// slot.
    fn file_systems(&self, partial: &Path) -> Result<[String; 3], SlotError> {
        let kind = |path: &Path| {
            let mount = mounts::holding(&self.layout, path);
            let failed = SlotError::io(format!("determine the file system of {}", path.display()));
            mount.map(|mount| mount.kind).map_err(failed)
        };
        Ok([kind(&self.place.own("/"))?, kind(self.place.top())?, kind(partial)?])
    }

    /// Returns whether the root file system is on LVM. GRUB passes LVM volumes as `/dev/mapper/…`
    /// and all other devices by UUID.
    fn starts_from_volume(&self) -> bool {
        let line = fs::read_to_string(self.layout.at("proc/cmdline")).unwrap_or_default();
        line.split_whitespace().any(|word| word.starts_with("root=/dev/mapper/"))
    }

    /// Writes an initramfs-tools configuration to `dir`: the running system's, plus lockkeeper's
    /// scripts (which a running slot lacks) and `MODULES=most`.
    async fn configure(&self, folder: &Path) -> Result<(), SlotError> {
        Command::new("cp").args(["--archive", CONFIG]).arg(folder).output().await?;
        for path in files::IN_INITRD {
            let own = self.place.own(path);
            let text = fs::read(&own).map_err(SlotError::io(format!("read {}", own.display())))?;
            put(
                &folder.join(path.trim_start_matches(CONFIG).trim_start_matches('/')),
                &text,
                0o755,
            )?;
        }
        put(&folder.join("conf.d/zz-lockkeeper"), CHOICE.as_bytes(), 0o644)
    }
}

fn copy(from: &Path, to: &Path) -> Result<String, SlotError> {
    image::copy(from, to).map_err(SlotError::io(format!("copy {}", from.display())))
}

pub(super) fn length(path: &Path) -> Result<u64, SlotError> {
    let length = fs::metadata(path).map(|data| data.len());
    length.map_err(SlotError::io(format!("read {}", path.display())))
}

fn has_modules(tree: &Tree, release: &str) -> bool {
    tree.has(&format!("/usr/lib/modules/{release}/modules.dep"))
}

/// Finds the newest kernel in an image for which the image also has modules.
fn brought(tree: &Tree) -> Result<Option<Brought>, SlotError> {
    let found = || -> io::Result<Option<Brought>> {
        let releases = tree.names("/usr/lib/modules")?;
        let with_kernel = releases.into_iter().filter(|release| has_modules(tree, release));
        let mut all = with_kernel.filter_map(|release| Some((kernel_of(tree, &release)?, release)));
        let mut newest: Option<(&str, String)> = None;
        for (place, release) in all.by_ref() {
            if newest
                .as_ref()
                .is_none_or(|(_, known)| deb_version::compare(&release, known).is_gt())
            {
                newest = Some((place, release));
            }
        }
        let Some((place, release)) = newest else { return Ok(None) };
        let file =
            |kind: &str| tree.real(&place.replace("KIND", kind).replace("RELEASE", &release));
        Ok(Some(Brought { kernel: file("vmlinuz")?, config: file("config")?, release }))
    };
    found().map_err(SlotError::io("find the image's kernel"))
}

/// Returns the path pattern of a kernel's files in an image, with `KIND` and `RELEASE` as
/// placeholders.
fn kernel_of(tree: &Tree, release: &str) -> Option<&'static str> {
    let places = ["/boot/KIND-RELEASE", "/usr/lib/modules/RELEASE/KIND"];
    let has =
        |place: &&str| tree.has(&place.replace("KIND", "vmlinuz").replace("RELEASE", release));
    places.into_iter().find(has)
}

async fn list(initrd: &Path) -> Result<String, SlotError> {
    Ok(Command::new("lsinitramfs").arg(initrd).output().await?)
}

/// Returns whether an initrd listing contains lockkeeper's script. Without it, a slot's boot entry
/// would start the base system.
fn has_script(listed: &str) -> bool {
    listed.lines().any(|line| line == SCRIPT)
}

/// Checks that a newly built initrd contains the slot script and every required module that is not
/// built into its kernel.
fn has_all(
    listed: &str,
    release: &str,
    tree: &Tree,
    file_systems: &[String],
) -> Result<(), SlotError> {
    let built_in = tree.read(&format!("/usr/lib/modules/{release}/modules.builtin"));
    let built_in =
        built_in.map_err(SlotError::io("read the image's modules.builtin"))?.unwrap_or_default();
    let missing = if has_script(listed) {
        let mut all = DRIVERS.into_iter().chain(file_systems.iter().map(String::as_str));
        all.find(|driver| !has_driver(listed, driver) && !has_driver(&built_in, driver))
    } else {
        Some(SCRIPT)
    };
    match missing {
        None => Ok(()),
        Some(what) => {
            Err(Refusal::InitrdLacks { release: release.to_owned(), what: what.to_owned() }.into())
        }
    }
}

fn has_lvm(listed: &str) -> bool {
    listed.lines().any(|line| line.ends_with("sbin/lvm"))
}

/// Returns whether a file listing contains the kernel module `driver`, compressed or not.
fn has_driver(list: &str, driver: &str) -> bool {
    list.lines().any(|line| {
        let name = line.rsplit('/').next().unwrap_or_default();
        name.strip_prefix(driver).is_some_and(|rest| rest == ".ko" || rest.starts_with(".ko."))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_module_is_known_by_its_whole_name() {
        let list =
            "usr/lib/modules/6/kernel/drivers/block/loop.ko\nx/overlay.ko.xz\nx/not-erofs.ko\n";
        assert!(has_driver(list, "loop") && has_driver(list, "overlay"));
        assert!(!has_driver(list, "erofs") && !has_driver(list, "over"));
        assert!(has_lvm("usr/sbin/lvm\n") && !has_lvm("usr/lib/lvm\nusr/sbin/lvmconfig\n"));
    }
}
