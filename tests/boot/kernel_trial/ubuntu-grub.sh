# shellcheck shell=bash
# Makes Debian's GRUB scripts behave like those of an Ubuntu cloud image. Sourced by make-disk.
# tests/fixtures/kernel/ubuntu-24.04/grub-cloud.cfg shows the original.

# use_ubuntu_grub ROOT PARTUUID
use_ubuntu_grub() {
    local etc=$1/etc

    # Ubuntu builds the same scripts with these switches on.
    sed -i -E 's/^(ubuntu_recovery|quiet_boot|quick_boot|gfxpayload_dynamic|vt_handoff)="0"/\1="1"/' "$etc"/grub.d/*

    mkdir -p "$etc/default/grub.d"
    echo "export GRUB_FORCE_PARTUUID=$2" > "$etc/default/grub.d/40-force-partuuid.cfg"
    # Cloud images have a timeout of 0 after a failed boot. With -1, the menu waits for ever.
    cat > "$etc/default/grub.d/50-cloudimg-settings.cfg" << 'END'
GRUB_DISTRIBUTOR=Ubuntu
GRUB_RECORDFAIL_TIMEOUT=-1
GRUB_TIMEOUT_STYLE=hidden
GRUB_CMDLINE_LINUX_DEFAULT="consoleblank=0"
END

    # Debian does not have the boot without an initrd. Its kernels always panic in that attempt, so the second
    # attempt must not wait in the menu.
    cat > "$etc/grub.d/09_initrdfail" << 'END'
#!/bin/sh
exec tail -n +3 "$0"
# An entry in a submenu sees only exported variables.
export initrdfail
function initrdfail {
  if [ -z "${initrdfail}" ]; then set initrdfail=1; fi
  save_env initrdfail
}
if [ "${initrdfail}" = 1 ]; then
  set timeout=0
fi
END
    chmod +x "$etc/grub.d/09_initrdfail"
    cat > "$etc/grub.d/entry.tmp" << 'END'
  if [ -n "$GRUB_FORCE_PARTUUID" ]; then
    sed "s/^/$submenu_indentation/" << EOF
	if [ "\${initrdfail}" = 1 ]; then
	  linux	${rel_dirname}/${basename} root=PARTUUID=${GRUB_FORCE_PARTUUID} ro ${args}
	  initrd	${rel_dirname}/${initrd_real}
	else
	  linux	${rel_dirname}/${basename} root=PARTUUID=${GRUB_FORCE_PARTUUID} ro ${args} panic=-1
	fi
	initrdfail
}
EOF
    return
  fi
END
    sed -i "\,if test -d /sys/firmware/efi && test -e,e cat '$etc/grub.d/entry.tmp'" "$etc/grub.d/10_linux"
    rm "$etc/grub.d/entry.tmp"
    grep -q initrdfail "$etc/grub.d/10_linux"

    cat > "$etc/systemd/system/grub-common.service" << 'END'
[Unit]
Description=Record a successful boot for GRUB
[Service]
Type=oneshot
ExecStart=/usr/bin/grub-editenv /boot/grub/grubenv unset recordfail initrdfail
END
    ln -s ../grub-common.service "$etc/systemd/system/multi-user.target.wants/"
}
