# shellcheck shell=sh
# Functions for the programs in config-tests.d. They exit with status 0 if they cannot tell which
# configuration the unit uses, because a wrong test would block updates for no reason.

# Commands are split into words, but never expanded as file names.
set -f

# load_unit UNIT: sets $start to the unit's ExecStart=, and exports the unit's environment.
load_unit() {
    # With these settings, the service sees other files than root does here.
    if systemctl cat "$1" | grep -v '^BindReadOnlyPaths=/dev/log:[^ ]*$' | grep -Eq \
        '^\s*((Dynamic)?User|Root(Directory|Image)|WorkingDirectory|Bind(ReadOnly)?Paths|TemporaryFileSystem|[A-Za-z]*Credential[A-Za-z]*)\s*='; then
        exit 0
    fi
    start=$(systemctl show --value -p ExecStart "$1" | sed -n 's/.* argv\[\]=\(.*\) ; ignore_errors=.*/\1/p')
    assignments=$(systemctl show --value -p Environment "$1" | xargs -r printf '%s\n') || exit 0
    # Environment files are not shell scripts, so they must not be sourced.
    for file in $(systemctl show --value -p EnvironmentFiles "$1" | sed 's/ (ignore_errors=.*//'); do
        case $file in *[*?[]*) exit 0 ;; esac
        [ -f "$file" ] || continue
        assignments="$assignments
$(sed -E -e 's/^\s+|\s+$//g' -e '/^[#;]/d' -e "s/^(\w+)=(\"(.*)\"|'(.*)')$/\1=\3\4/" "$file")"
    done
    case $assignments in *[\"\'\\]*) exit 0 ;; esac
    while IFS= read -r assignment; do
        case ${assignment%%=*} in
            "$assignment") ;;
            '' | [0-9]* | *[!A-Za-z0-9_]*) exit 0 ;;
            *) export "${assignment?}" ;;
        esac
    done <<END
$assignments
END
}

# exec_test PROGRAM OPTIONS FLAG...: runs $start with the FLAGs that make it a test, if it consists
# of PROGRAM, variables, and options that match the regular expression OPTIONS. systemctl prints
# arguments without their quotes, so other commands cannot be reproduced.
exec_test() {
    program=$1 options=$2
    shift 2
    printf '%s\n' "$start" | grep -Eqx "$program( ($options|[$][A-Z_]+))*" || exit 0
    for word in ${start#"$program"}; do
        # shellcheck disable=SC2046 # systemd splits $NAME into words, too.
        case $word in
            \$\{*\}) word=${word#??} && set -- "$@" "$(printenv "${word%?}")" ;;
            \$*[!A-Za-z0-9_]* | ?*\$*) exit 0 ;;
            \$*) set -- "$@" $(printenv "${word#?}") ;;
            *) set -- "$@" "$word" ;;
        esac
    done
    exec "$program" "$@"
}

# match_start PROGRAM OPTIONS: for a test by another program than the service's. Replaces the
# variables in $start, which must then consist of PROGRAM and options that match OPTIONS.
match_start() {
    words=
    for word in $start; do
        case $word in
            \$*[!A-Za-z0-9_]* | ?*\$*) exit 0 ;;
            \$*) words="$words $(printenv "${word#?}")" ;;
            *) words="$words $word" ;;
        esac
    done
    start=$words
    printf '%s\n' "$start" | grep -Eqx " $1( +($2))* *" || exit 0
}

# option_value OPTION: prints the word after the last OPTION in $start.
option_value() {
    printf '%s\n' "$start" | sed -En "s/.* $1 ([^ ]+).*/\1/p"
}

# test_php_fpm VERSION: each version of PHP has a unit of its own.
test_php_fpm() {
    load_unit "php$1-fpm.service"
    # Without -F and -O, each test would add a line to the service's log.
    output=$(exec_test "/usr/sbin/php-fpm$1" '-[FOR]|--nodaemonize|(-[cy]|--fpm-config) [^ ]+' -t -F -O 2>&1) && exit 0
    # lockkeeper quotes the last lines, so drop those that follow every error, and the times.
    printf '%s\n' "$output" | sed -E -e 's/^\[[^]]*\] //' -e '/^ERROR: (FPM init|failed to (load|post process))/d'
    exit 1
}

# test_postfix: `postfix check` is no test, because it creates files, and does not read master.cf.
test_postfix() {
    # Like every program of Postfix but postconf, postmap checks the values in main.cf.
    /usr/sbin/postmap -q key static:value > /dev/null || exit 1
    exec /usr/sbin/postconf -M > /dev/null
}
