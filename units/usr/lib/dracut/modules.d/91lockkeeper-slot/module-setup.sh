#!/bin/bash
# Lets dracut's initrd start an image slot, with the same script as initramfs-tools. `rebootctl slots adopt` switches
# this module on.
# shellcheck disable=SC2154 # dracut sets the variables

check() {
    return 255
}

# The file systems for slots may be on volumes although the root is not.
depends() {
    ! find_binary lvm > /dev/null || echo lvm
}

installkernel() {
    local path
    hostonly='' instmods loop erofs overlay efivarfs
    for path in /.slots /.slots/a /.slots/b; do
        findmnt --noheadings --output FSTYPE "$path" || :
    done | hostonly='' instmods
}

install() {
    local tool
    inst_multiple cat mkdir mkfifo modprobe mv readlink setsid sleep sync
    inst_script /usr/share/lockkeeper/slots/initramfs-script /usr/lib/lockkeeper/lockkeeper-slot
    inst_simple /usr/lib/lockkeeper/boot/timer.sh
    for tool in chattr mount rm umount; do
        inst_multiple "$tool"
        ln -sf "$(find_binary "$tool")" "$initdir/usr/lib/lockkeeper/$tool"
    done
    inst_hook pre-pivot 99 "$moddir/enter-slot.sh"
}
