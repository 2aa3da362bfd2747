# What the shipped hooks in hooks/ have in common. Sourced, with $hook naming the one.
set -eu
# Where it remembers how it found things, from its drain to its undrain. `rebootctl hooks disable` checks it.
state=${LOCKKEEPER_HOOKS_STATE:-/var/lib/lockkeeper-hooks}/$hook
config=${LOCKKEEPER_HOOKS_CONF:-/etc/lockkeeper/hooks.conf}
point=${LOCKKEEPER_HOOK:-}

fail() {
    echo "$*" >&2
    exit 1
}

# Keeps what a command prints, before anything is changed. What an earlier run has kept stays: it came
# before the changes, and those are ours.
remember() {
    [ ! -e "$state" ] || return 0
    mkdir -p "${state%/*}"
    "$@" > "$state.new"
    sync "$state.new"
    mv "$state.new" "$state"
}

# Ends a hook that has nothing to put back.
put_back() {
    [ -e "$state" ] || exit 0
}

misplaced() {
    fail "$hook belongs into $1 and in-service, not into \"$point\""
}

# PATH: fails unless only root can change it, what is in it, and the directories and links that lead to it.
require_root_only() {
    steps=$(namei --long -- "$1") || fail "cannot inspect $1; see: namei -l $1"
    ! printf '%s\n' "$steps" | sed 1d | grep -qvE '^(l.{9}|.{5}-..-.) +root ' ||
        fail "a user other than root can change $1, so it is not run; see \`namei -l $1\`, and use chown root and chmod go-w"
    writable=$(find -H "$1" \( ! -uid 0 -o ! -type l -perm /022 \) -print -quit)
    [ -z "$writable" ] || fail "a user other than root can change $writable; run: chown -R root $1; chmod -R go-w $1"
}

# WHAT VALUE: for a service's reply. Shell arithmetic would read and assign the variables that other text names.
require_number() {
    case $2 in
    '' | *[!0-9]*) fail "$1 is not a number" ;;
    esac
}

[ -n "${LOCKKEEPER_HOOKS_CONF:-}" ] || [ ! -e "$config" ] || require_root_only "$config"
set -a
if grep -qs "$(printf '\r')" "$config"; then
    eval "$(tr -d '\r' < "$config")"
elif [ -e "$config" ]; then
    # shellcheck source=/dev/null
    . "$config"
fi
set +a
