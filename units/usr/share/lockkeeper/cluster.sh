# shellcheck shell=sh
# What the hooks of database and queue clusters have in common; see docs/clusters.md.
#
# A hook sets $hook (its name) and $services (patterns of its units), sources this file, defines the
# functions that it needs, and calls `main "$@"`. Each function runs with `set -e`, once for each $unit.
# shellcheck source=units/usr/share/lockkeeper/hook.sh
. /usr/share/lockkeeper/hook.sh
export HOME="${HOME:-/root}"
set -f
: "${hook:?}" "${services:?}"

BROKEN=3
# Seconds that a member gets to catch up after a restart or a hand-over, before a step is refused.
CATCH_UP=60
marks=/run/lockkeeper-hooks

# Succeeds if the unit is part of a cluster. `init` and `doctor` then suggest the hook.
is_clustered() { :; }
# Succeeds if this member serves. `fail` means that it may still get there, and must not be interrupted.
check_member() { :; }
# Succeeds if all members are there and have caught up.
check_cluster() { fail "the hook $hook has no check_cluster"; }
# Gives away what this member leads, if `will_restart` says so.
hand_over() { :; }
# Takes back what `hand_over` has set.
undo() { :; }
# Removes secrets and boilerplate from the error that `or_fail` shows.
filter_error() { cat; }

# Like `fail`, for a member that does not serve and is not on its way. Interrupting it does no harm.
broken() {
    echo "$*" >&2
    exit "$BROKEN"
}

# WHAT COMMAND...: runs it without `set -e`. If it fails, fails with WHAT and the start of its standard error. That is
# one short line, because lockkeeper quotes only the end of a hook's output.
or_fail() {
    what=$1
    shift
    { error=$("$@" 2>&1 >&3 3>&-) && return 0; } 3>&1
    code=$?
    error=$(printf '%s\n' "$error" | filter_error | tr -s '[:space:]' ' ' | sed 's/^ //; s/ $//' | cut -c -200)
    fail "$what: ${error:-exit status $code}"
}

# UNIT PROPERTY
property() {
    or_fail "cannot ask systemd about $1" systemctl show --value --property="$2" "$1"
}

# UNIT: prints its account as USER:GROUP. A unit without User= may give up root by itself.
account_of() {
    user=$(property "$1" User) group=$(property "$1" Group)
    [ -n "$user" ] || user=$(awk '$1 == "Uid:" { print $2 }' "/proc/$(property "$1" MainPID)/status") ||
        fail "$1 has no main process, so its account is unknown; set User= in its unit"
    echo "$user:${group:-$(id -g "$user")}"
}

# ACCOUNT COMMAND...: a service can choose what is in its configuration, so the files and options that are named
# there are used only with its own rights. The service can inspect the command, which therefore gets no controlling
# terminal, and of the hook's variables only those that match $own_variables. `env -i` would show them in `ps`.
run_as() (
    target=$1
    shift
    HOME=$(getent passwd "${target%:*}" | cut -d : -f 6)
    set -- setsid --wait setpriv --reuid="${target%:*}" --regid="${target#*:}" --init-groups -- "$@"
    others=$(awk -v kept="^(HOME|PATH|LANG|LC_[A-Z]+|${own_variables:-PATH})\$" '
        BEGIN { for (name in ENVIRON) if (name !~ kept && name ~ /^[A-Za-z_][A-Za-z0-9_]*$/) print name }') || exit
    # shellcheck disable=SC2086 # these are several
    unset $others
    exec "$@"
)

# PATTERN...: prints the units that run, start or have failed.
list_units() {
    rows=$(or_fail "cannot list the units" systemctl list-units --plain --no-legend --full --state=active,activating,reloading,failed "$@") || exit
    printf '%s\n' "$rows" | awk '{ print $1 }'
}

# Prints the unit that should run, for when none does.
find_expected_unit() {
    for name in $services; do
        case $name in *'*'*) continue ;; esac
        enabled=$(property "$name" UnitFileState)
        [ "$enabled" != enabled ] || { echo "$name" && return; }
    done
    echo "${services%% *}"
}

# UNIT: whether the next step restarts it.
will_restart() {
    case " ${LOCKKEEPER_RESTARTS-*} " in
    ' * ' | *" $1 "*) return 0 ;;
    esac
    return 1
}

# UNIT: prints the path of a file for notes on what `hand_over` has set. A restart of the unit ends both.
mark_of() {
    mkdir -p "$marks"
    invocation=$(property "$1" InvocationID) || exit
    echo "$marks/$invocation.$hook"
}

# SECONDS PAUSE COMMAND...: repeats it while it fails, and sets $status and $said.
# Never call this in a condition: that would turn `set -e` off for the command.
await() {
    deadline=$(($(date +%s) + $1)) pause=$2
    shift 2
    while :; do
        set +e
        said=$(set -e && "$@" 2>&1)
        status=$?
        set -e
        [ "$status" = 0 ] || said=${said:-"$1 has failed with exit status $status"}
        [ "$status" != 0 ] && [ "$status" != "$BROKEN" ] && [ "$(date +%s)" -lt "$deadline" ] || return 0
        sleep "$pause"
    done
}

# Like `await`, but fails if the command does.
require() {
    await "$@"
    [ "$status" = 0 ] || fail "$said"
}

# NAMES: fails unless these lines name every member that was ever seen, for clusters that forget those that are down.
require_known_members() {
    known=${state%/*}/$unit.members
    mkdir -p "${known%/*}"
    seen=$([ ! -e "$known" ] || cat "$known")
    all=$(printf '%s\n' "$seen" "$1" | grep . | sort -u)
    if ! printf '%s\n' "$all" | cmp -s - "$known"; then
        printf '%s\n' "$all" > "$known.new"
        sync "$known.new"
        mv "$known.new" "$known"
    fi
    missing=$(grep -vxF -e "$1" "$known" | head -n 1)
    [ -z "$missing" ] || fail "$missing is not in the cluster; if it has left for good, delete its line in $known"
    [ "$(wc -l < "$known")" -gt 1 ] || fail "$all is the only member of its cluster"
}

is_up() {
    substate=$(property "$unit" SubState) || exit
    case $substate in
    running | active | reload* | start*) return 0 ;;
    esac
    return 1
}

check_unit() {
    is_up || broken "$unit is not running here, so nothing is known about its cluster"
    [ "$(property "$unit" ActiveState)" != activating ] || fail "$unit is still starting"
    check_member
}

# SECONDS: fails unless this member may go, and sets $serves. A broken one goes only for its repair or rollback.
require_may_go() {
    serves=false
    await "$1" 2 check_unit
    [ "$status" != "$BROKEN" ] || [ "$is_repair" = false ] || return 0
    [ "$status" = 0 ] || fail "$said"
    require "$1" 2 check_cluster
    serves=true
}

leave() {
    require_may_go "$CATCH_UP"
    remember true
    [ "$serves" = true ] || return 0
    await 0 0 hand_over
    [ "$status" != 0 ] || return 0
    echo "$said" >&2
    undo
    exit 1
}

# SECONDS: if the member is not back by then, starts a unit that lockkeeper takes as still starting until it is.
protect_copy() {
    status=0
    ! is_up || await "$1" 2 check_unit
    [ "$status" != 0 ] && [ "$status" != "$BROKEN" ] || return 0
    waiter=lockkeeper-wait-$(echo "$unit" | tr @ -)
    [ "$(property "$waiter" ActiveState)" = activating ] ||
        systemd-run --quiet --no-block --collect --unit="$waiter" --description="Wait for $unit to catch up" \
            --service-type=oneshot --setenv=HOME=/root "$0" wait "$unit"
}

run_for_unit() {
    case $1 in
    pre-lock) require_may_go 0 ;;
    pre-apply | pre-reboot) leave ;;
    post-boot)
        protect_copy 20
        [ "$status" = 0 ] || fail "$said"
        ;;
    on-failure) protect_copy 0 ;;
    in-service) ! is_up || undo ;;
    *) misplaced "pre-lock, pre-apply, pre-reboot, post-boot, on-failure" ;;
    esac
}

main() {
    [ "$(id -u)" = 0 ] || fail "only root can ask the cluster"
    # shellcheck disable=SC2086 # these are several
    units=$(list_units $services)
    [ -n "$units" ] || units=$(find_expected_unit)
    is_repair=false
    case ${1:-} in
    detect)
        for unit in $units; do
            ! (is_up && is_clustered) > /dev/null 2>&1 || exit 0
        done
        exit 1
        ;;
    check)
        for unit in $units; do
            await 0 0 require_may_go 0
            [ "$status" = 0 ] || fail "This machine would wait now: $said"
        done
        echo "All members are there, and have caught up."
        ;;
    wait)
        unit=$2
        await 31536000 5 check_unit
        ;;
    *)
        [ -n "$point" ] || fail "usage: $0 check"
        if [ -e "$state" ] || grep -q '^  "rollback": true'; then
            is_repair=true
        fi
        for unit in $units; do
            run_for_unit "$point"
        done
        [ "$point" != in-service ] || rm -f "$state"
        ;;
    esac
}
