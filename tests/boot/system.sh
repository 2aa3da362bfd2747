# Shared by the programs that make disks: a Debian in a folder, with GRUB in front of it. Sourced.

HERE=$(dirname "$(realpath "${BASH_SOURCE[0]}")")
GRUB=/usr/lib/grub/i386-pc

inside() { chroot "$root" env PATH=/usr/sbin:/usr/bin:/sbin:/bin SYSTEMD_OFFLINE=1 DEBIAN_FRONTEND=noninteractive "$@"; }

# unpack BASE.tar FILES NAME LOCKKEEPER.deb: what every system has before anything is installed
unpack() {
    tar -C "$root" -xf "$1"
    mkdir -p "$root/var/lib/lockkeeper" "$root/var/lib/lockkeeper-executor"
    cp -a "$2/." "$root"
    echo "$3" > "$root/etc/hostname"
    rm -f "$root/etc/apt/sources.list"
    tr -d - < /proc/sys/kernel/random/uuid > "$root/etc/machine-id"
    cp "$4" "$root/lockkeeper.deb"
}

# What dpkg and GRUB need around them.
enter() {
    mount --rbind /dev "$root/dev"
    mount -t proc proc "$root/proc"
    mount -t sysfs sysfs "$root/sys"
    mount -t tmpfs tmpfs "$root/run"
}

# install_packages PACKAGE…: lockkeeper, and what else there is in the archive
install_packages() {
    inside apt-get -qq update
    inside apt-get -qq -y -o Dpkg::Options::=--force-confold install /lockkeeper.deb "$@" >&2
    rm "$root/lockkeeper.deb"
    boot_files
}

# What GRUB takes from a file system: its own modules, a kernel, and an initrd.
boot_files() {
    mkdir -p "$root/boot/grub"
    cp -r "$root$GRUB" "$root/boot/grub/"
    kernel=$(basename "$root"/boot/vmlinuz-*)
    initrd=initrd.img-${kernel#vmlinuz-}
}

# enable NAME…: services that start with the system
enable() { inside systemctl -q enable "${@/%/.service}"; }

# grub_menu FOLDER UUID ROOT-OPTIONS: as grub-mkconfig has it, which does nothing for a root on a loop
# device. FOLDER is where the file system with that UUID has the kernel.
grub_menu() {
    cat > "$root/boot/grub/grub.cfg" << END
serial
terminal_output serial
set timeout=0
set default="0"
menuentry 'Debian GNU/Linux' --class debian {
    search --no-floppy --fs-uuid --set=root $2
    echo 'Loading Linux ...'
    linux $1/$kernel $3 console=ttyS0 mitigations=off norandmaps
    initrd $1/$initrd
}
END
}

# grub_sector DISK FOLDER MODULE…: the boot sector looks for the rest right behind itself
grub_sector() {
    local disk=$1 folder=$2
    shift 2
    inside grub-mkimage -O i386-pc -o /boot/grub/core.img -p "(hd0,msdos1)$folder/grub" \
        biosdisk part_msdos "$@" normal linux configfile serial search search_fs_uuid echo test
    dd if="$root$GRUB/boot.img" of="$disk" bs=440 count=1 conv=notrunc status=none
    dd if="$root/boot/grub/core.img" of="$disk" bs=512 seek=1 conv=notrunc status=none
}

# loader_partition DISK START LENGTH OPTIONS: a partition of the firmware's with systemd-boot, as `bootctl install` and
# `kernel-install` leave it.
loader_partition() {
    local area id=5107-0001 token version=${kernel#vmlinuz-}
    area="$1@@$(($2 * 512))" token=$(< "$root/etc/machine-id")
    mkfs.vfat -F 32 -i "${id/-/}" --offset "$2" "$1" $(($3 / 2)) > /dev/null
    mmd -i "$area" ::/EFI ::/EFI/BOOT ::/EFI/systemd ::/EFI/Linux ::/loader ::/loader/entries "::/$token" "::/$token/$version"
    mcopy -i "$area" "$root/usr/lib/systemd/boot/efi/systemd-bootx64.efi" ::/EFI/BOOT/BOOTX64.EFI
    mcopy -i "$area" "$root/usr/lib/systemd/boot/efi/systemd-bootx64.efi" ::/EFI/systemd/
    mcopy -i "$area" "$root/boot/$kernel" "::/$token/$version/linux"
    mcopy -i "$area" "$root/boot/$initrd" "::/$token/$version/$initrd"
    echo type1 | mcopy -i "$area" - ::/loader/entries.srel
    echo 'timeout 0' | mcopy -i "$area" - ::/loader/loader.conf
    mcopy -i "$area" - "::/loader/entries/$token-$version.conf" << END
title Debian GNU/Linux
version $version
machine-id $token
sort-key debian
options $4
linux /$token/$version/linux
initrd /$token/$version/$initrd
END
    mkdir -p "$root/boot/efi" "$root/etc/kernel"
    echo "$4" > "$root/etc/kernel/cmdline"
    echo "UUID=$id /boot/efi vfat umask=0077 0 1" >> "$root/etc/fstab"
}

# grub_partition DISK START LENGTH UUID FOLDER: the firmware's partition, as grub-install leaves it, with what is
# signed. The file system with that UUID has GRUB's files in FOLDER/grub.
grub_partition() {
    local disk=$1 area id=5107-0001
    area="$disk@@$(($2 * 512))"
    mkfs.vfat -F 16 -i "${id/-/}" --offset "$2" "$disk" $(($3 / 2)) > /dev/null
    mmd -i "$area" ::/EFI ::/EFI/BOOT ::/EFI/debian
    mcopy -i "$area" "$root/usr/lib/shim/shimx64.efi.signed" ::/EFI/BOOT/BOOTX64.EFI
    mcopy -i "$area" "$root/usr/lib/grub/x86_64-efi-signed/grubx64.efi.signed" ::/EFI/BOOT/grubx64.efi
    mcopy -i "$area" - ::/EFI/debian/grub.cfg << END
search.fs_uuid $4 root
set prefix=(\$root)'$5/grub'
configfile \$prefix/grub.cfg
END
    mkdir -p "$root/boot/efi"
    echo "UUID=$id /boot/efi vfat umask=0077 0 1" >> "$root/etc/fstab"
}
