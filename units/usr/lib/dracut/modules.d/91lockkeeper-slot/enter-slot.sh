# shellcheck shell=sh
# Sourced by dracut when the machine's own root is mounted.
#
# systemd sends SIGTERM to all processes when it leaves the initrd, and the script's timer must survive that. It gets a
# process group of its own, so that trial-timer can kill it when it takes over.
(
    trap '' TERM
    rootmnt=${NEWROOT:?} has_process_group=yes setsid --wait /usr/lib/lockkeeper/lockkeeper-slot
)
