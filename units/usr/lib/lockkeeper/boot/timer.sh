# shellcheck shell=sh
# The timer that resets a machine whose trial boot is not confirmed, for image slots and for new kernels. Sourced.
#
#     boot_timer SECONDS GRACE
#
# The caller changes to a directory in /run, and defines three functions:
#
#     timer_is_cancelled   succeeds if no reset is wanted any more; it must not read a disk
#     timer_sees_progress  succeeds if the boot deserves another SECONDS
#     timer_expired        records the reason; descriptor 4 is the kernel's log
#
# The reset follows GRACE seconds after the expiry, from a second process that waits for no disk. Both sleeps start
# at once, so the timer also fires after the initrd's files have been deleted.
boot_timer() (
    exec 3> /proc/sysrq-trigger 4> /dev/kmsg
    round=0
    while :; do
        round=$((round + 1))
        (sleep "$(($1 + $2))" && ! timer_is_cancelled && [ ! -e "extended-$$-$round" ] && echo b >&3) &
        sleep "$1" || exit 0
        ! timer_is_cancelled || exit 0
        timer_sees_progress || break
        : > "extended-$$-$round"
    done
    timer_expired
    echo s >&3
    wait
)

uptime_seconds() {
    read -r seconds _ < /proc/uptime
    echo "${seconds%.*}"
}
