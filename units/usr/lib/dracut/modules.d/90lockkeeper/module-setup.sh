#!/bin/bash
# Adds the timer for the trial boot of a new kernel to dracut's initrd.
# shellcheck disable=SC2154 # dracut sets the variables

installkernel() {
    hostonly='' instmods efi-pstore
}

install() {
    local unit=lockkeeper-initrd-timer.service
    dracut_module_included systemd || return 0
    inst_multiple mkdir sleep
    inst_script /usr/lib/lockkeeper/boot/trial-timer
    inst_simple /usr/lib/lockkeeper/boot/timer.sh
    inst_simple "$moddir/$unit" "$systemdsystemunitdir/$unit"
    mkdir -p "$initdir$systemdsystemunitdir/sysinit.target.wants"
    ln -sf "../$unit" "$initdir$systemdsystemunitdir/sysinit.target.wants/$unit"
}
