//! Builds and inspects the initrds that start image slots, with initramfs-tools or with dracut.

use std::{
    fs,
    path::{Path, PathBuf},
};

use lockkeeper_boot::{
    boot_check::module_names,
    initrd_tool::{DRACUT, InitrdTool, UPDATE_INITRAMFS},
    trial_timer::slot_arguments,
};
use lockkeeper_host::{command::HostCommand, mounts};

use super::{
    ImageSlotError, ImageSlotRefusal, ImageSlots,
    files::{INITRAMFS_TOOLS_SUPPORT_FILES, PACKAGED_SUPPORT_FILES_DIR},
    write::write_file_creating_parents,
};
use crate::storage::mounted_image::MountedImage;

/// The name of lockkeeper's script inside an initrd, and of its dracut module.
const SLOT_SCRIPT_NAME: &str = "lockkeeper-slot";
/// Kernel modules that an initrd needs to boot a slot, in addition to the drivers of the underlying
/// file systems.
const REQUIRED_INITRD_MODULES: [&str; 3] = ["loop", "erofs", "overlay"];
const INITRAMFS_CONFIG_DIR: &str = "/etc/initramfs-tools";
/// Boot loaders such as systemd-boot copy a new initrd from here.
const POST_UPDATE_HOOKS_DIR: &str = "/etc/initramfs/post-update.d";
/// Runs a command in which the image's modules (`$1`) and kernel configuration (`$2`) replace the
/// machine's. The empty directories keep dracut from freezing the file system that it writes to, and
/// from handing the initrd to the boot loader's hooks.
const WITH_IMAGE_MODULES_SCRIPT: &str = r#"mount --bind "$1" /lib/modules
mount --bind "$2" /boot
for dir in /run/systemd /etc/initramfs/post-update.d; do
    [ ! -d $dir ] || mount -t tmpfs none $dir
done
shift 2
exec "$@""#;

/// Rebuilds the initrd in `/boot` for the kernel `release`.
pub(super) async fn rebuild_initrd(tool: InitrdTool, release: &str) -> Result<(), ImageSlotError> {
    if tool == InitrdTool::InitramfsTools {
        HostCommand::new(UPDATE_INITRAMFS).args(["-u", "-k", release]).output().await?;
        return Ok(());
    }
    // dracut overwrites its target in place, and deletes it if the disk is full.
    let initrd = format!("/boot/initrd.img-{release}");
    let new = format!("{initrd}.new");
    let dracut = HostCommand::new(DRACUT).env("NO_POST_UPDATE_HOOKS", "1");
    dracut.args(["--quiet", "--force", &new, release]).output().await?;
    fs::File::open(&new)
        .and_then(|file| file.sync_all())
        .and_then(|()| fs::rename(&new, &initrd))
        .map_err(ImageSlotError::io(format!("replace {initrd}")))?;
    if Path::new(POST_UPDATE_HOOKS_DIR).is_dir() {
        let arguments = ["--arg", release, "--arg", &initrd, POST_UPDATE_HOOKS_DIR];
        HostCommand::new("run-parts").args(arguments).output().await?;
    }
    Ok(())
}

/// Returns the releases of the installed kernels that have an initrd in `/boot`.
pub(super) fn releases_with_initrd() -> Result<Vec<String>, ImageSlotError> {
    let entries = fs::read_dir("/boot").map_err(ImageSlotError::io("read /boot"))?;
    let release = |entry: fs::DirEntry| {
        let release = entry.file_name().to_str()?.strip_prefix("initrd.img-")?.to_owned();
        Path::new(&format!("/lib/modules/{release}/modules.dep")).exists().then_some(release)
    };
    Ok(entries.flatten().filter_map(release).collect())
}

impl ImageSlots {
    /// Returns the tool of the machine's own system, which `adopt` configures.
    pub(super) fn base_system_initrd_tool(&self) -> InitrdTool {
        InitrdTool::detect(&self.storage.base_system_path("/"))
    }

    fn running_system_initrd_tool(&self) -> InitrdTool {
        InitrdTool::detect(self.layout.root())
    }

    /// Refuses an initrd without lockkeeper's script, which would start the base system.
    pub(super) async fn ensure_initrd_starts_slots(
        &self,
        initrd: &Path,
    ) -> Result<(), ImageSlotError> {
        if has_slot_script(&self.running_system_initrd_tool().list_command(initrd).output().await?)
        {
            return Ok(());
        }
        Err(ImageSlotRefusal::InitrdWithoutSlots(initrd.to_owned()).into())
    }

    /// Builds an initrd in the staging directory `partial` for the image's kernel `release`, whose
    /// configuration is `config`. It uses the running system's programs and the image's modules, and
    /// executes nothing from the image.
    pub(super) async fn build_initrd_for_image(
        &self,
        mounted: &MountedImage,
        partial: &Path,
        release: &str,
        config: &Path,
    ) -> Result<PathBuf, ImageSlotError> {
        let (work, initrd) = (partial.join("make"), partial.join("initrd.img"));
        let failed = |action: &str| ImageSlotError::io(format!("{action} {}", work.display()));
        for dir in [work.clone(), work.join("boot"), work.join("tmp")] {
            fs::create_dir(&dir).map_err(failed("create"))?;
        }
        fs::copy(config, work.join("boot").join(format!("config-{release}")))
            .map_err(failed("copy the kernel's configuration into"))?;
        let modules = mounted.resolve_to_host_path("/usr/lib/modules");
        let modules = modules.map_err(ImageSlotError::io("find the image's modules"))?;
        let command = HostCommand::new("unshare")
            .args(["--mount", "sh", "-euc", WITH_IMAGE_MODULES_SCRIPT, "sh"])
            .args([&modules, &work.join("boot")])
            .env("TMPDIR", work.join("tmp"));
        // Both tools include all drivers, because they cannot tell inside a slot which ones the root
        // needs.
        let tool = self.running_system_initrd_tool();
        let lvm_root = self.root_lvm_device();
        let command = match tool {
            InitrdTool::InitramfsTools => {
                self.write_initramfs_config(&work.join("conf")).await?;
                command.args(["mkinitramfs", "-d"]).arg(work.join("conf")).arg("-o")
            }
            InitrdTool::Dracut => command
                .args([
                    "dracut",
                    "--quiet",
                    "--no-hostonly",
                    "--no-uefi",
                    "--add",
                    SLOT_SCRIPT_NAME,
                ])
                .args([
                    "--lvmconf",
                    "--kernel-cmdline",
                    &dracut_arguments(lvm_root.as_deref()).await?,
                ]),
        };
        command.arg(&initrd).arg(release).output().await?;
        fs::remove_dir_all(&work).map_err(failed("remove"))?;
        let listing = tool.list_command(&initrd).output().await?;
        let built_in =
            mounted.read_text_file(&format!("/usr/lib/modules/{release}/modules.builtin"));
        let built_in = built_in.map_err(ImageSlotError::io("read the image's modules.builtin"))?;
        let file_systems = self.file_systems_needed_by_initrd(partial)?;
        if let Some(component) =
            find_missing_component(&listing, &built_in.unwrap_or_default(), &file_systems)
        {
            let (release, component) = (release.to_owned(), component.to_owned());
            return Err(ImageSlotRefusal::MissingFromInitrd { release, component }.into());
        }
        if lvm_root.is_some() && !has_lvm(&listing) {
            return Err(ImageSlotRefusal::InitrdWithoutLvm.into());
        }
        let synced = fs::File::open(&initrd).and_then(|file| file.sync_all());
        synced.map_err(ImageSlotError::io("write the initrd to the disk"))?;
        Ok(initrd)
    }

    /// Returns the types of the file systems that the initrd must mount before it can enter the
    /// slot.
    fn file_systems_needed_by_initrd(&self, partial: &Path) -> Result<[String; 3], ImageSlotError> {
        let kind = |path: &Path| {
            let mount = mounts::mount_containing(&self.layout, path);
            let failed =
                ImageSlotError::io(format!("determine the file system of {}", path.display()));
            mount.map(|mount| mount.fs_type).map_err(failed)
        };
        Ok([
            kind(&self.storage.base_system_path("/"))?,
            kind(self.storage.slots_dir())?,
            kind(partial)?,
        ])
    }

    /// Returns the root's device if it is on LVM. GRUB passes LVM volumes as `/dev/mapper/…` and all
    /// other devices by UUID.
    fn root_lvm_device(&self) -> Option<String> {
        let line = fs::read_to_string(self.layout.path_under_root("proc/cmdline")).ok()?;
        let mut roots = line.split_whitespace().filter_map(|word| word.strip_prefix("root="));
        roots.rfind(|device| device.starts_with("/dev/mapper/")).map(str::to_owned)
    }

    /// Writes an initramfs-tools configuration to `dir`: the running system's, plus lockkeeper's
    /// scripts (which a running slot lacks) and `MODULES=most`.
    async fn write_initramfs_config(&self, dir: &Path) -> Result<(), ImageSlotError> {
        HostCommand::new("cp").args(["--archive", INITRAMFS_CONFIG_DIR]).arg(dir).output().await?;
        let base_system_tool = self.base_system_initrd_tool();
        for file in &INITRAMFS_TOOLS_SUPPORT_FILES {
            let source = match base_system_tool {
                InitrdTool::InitramfsTools => self.storage.base_system_path(file.path),
                InitrdTool::Dracut => {
                    Path::new(PACKAGED_SUPPORT_FILES_DIR).join(file.packaged_name)
                }
            };
            let text = fs::read(&source)
                .map_err(ImageSlotError::io(format!("read {}", source.display())))?;
            let relative = file.path.trim_start_matches(INITRAMFS_CONFIG_DIR);
            write_file_creating_parents(&dir.join(relative.trim_start_matches('/')), &text, 0o755)?;
        }
        write_file_creating_parents(&dir.join("conf.d/zz-lockkeeper"), b"MODULES=most\n", 0o644)
    }
}

/// Returns the kernel arguments that are built into dracut's initrd. A menu entry from an earlier
/// version does not make it reboot after a failure, and it activates only volumes that are named.
async fn dracut_arguments(lvm_root: Option<&str>) -> Result<String, ImageSlotError> {
    let Some(device) = lvm_root else {
        return Ok(slot_arguments());
    };
    let query = HostCommand::new("lvs").args(["--noheadings", "--options=lv_full_name", device]);
    Ok(format!("{} rd.lvm.lv={}", slot_arguments(), query.output().await?.trim()))
}

fn has_slot_script(listing: &str) -> bool {
    listing
        .lines()
        .any(|line| line.rsplit_once('/').is_some_and(|(_, name)| name == SLOT_SCRIPT_NAME))
}

fn has_lvm(listing: &str) -> bool {
    listing.lines().any(|line| line.ends_with("bin/lvm"))
}

/// Returns the slot script or a required module if it is neither in an initrd's `listing` nor in its
/// kernel's `modules.builtin`.
fn find_missing_component<'a>(
    listing: &str,
    built_in: &str,
    file_systems: &'a [String],
) -> Option<&'a str> {
    if !has_slot_script(listing) {
        return Some(SLOT_SCRIPT_NAME);
    }
    let present = module_names(listing.lines().chain(built_in.lines()));
    let mut required =
        REQUIRED_INITRD_MODULES.into_iter().chain(file_systems.iter().map(String::as_str));
    required.find(|module| !present.contains(*module))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_components_are_found_in_the_listings_of_both_tools() {
        let ext4 = ["ext4".to_owned()];
        let built_in = "kernel/fs/ext4/ext4.ko\n";
        for prefix in ["", "-rw-r--r--   1 root  root  1024 Jan  1  2026 "] {
            let files = ["x/lockkeeper-slot", "x/loop.ko", "x/overlay.ko.xz", "x/erofs.ko.zst"];
            let listing = files.map(|file| format!("{prefix}{file}\n")).concat();
            assert_eq!(find_missing_component(&listing, built_in, &ext4), None);
            assert_eq!(find_missing_component(&listing, "", &ext4), Some("ext4"));
            let renamed = listing.replace("erofs", "not-erofs");
            assert_eq!(find_missing_component(&renamed, built_in, &ext4), Some("erofs"));
            let without_script = listing.replace("x/lockkeeper-slot", "lockkeeper-slot");
            assert!(find_missing_component(&without_script, built_in, &ext4).is_some());
        }
        assert!(has_lvm("usr/sbin/lvm\n") && !has_lvm("usr/lib/lvm\nusr/sbin/lvmconfig\n"));
    }
}
