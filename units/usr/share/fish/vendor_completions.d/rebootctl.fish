# Print an optspec for argparse to handle cmd's options that are independent of any subcommand.
function __fish_rebootctl_global_optspecs
    string join \n h/help V/version
end

function __fish_rebootctl_needs_command
    # Figure out if the current invocation already has a command.
    set -l cmd (commandline -opc)
    set -e cmd[1]
    argparse -s (__fish_rebootctl_global_optspecs) -- $cmd 2>/dev/null
    or return
    if set -q argv[1]
        # Also print the command, so this can be used to figure out what it is.
        echo $argv[1]
        return 1
    end
    return 0
end

function __fish_rebootctl_using_subcommand
    set -l cmd (__fish_rebootctl_needs_command)
    test -z "$cmd"
    and return 1
    contains -- $cmd[1] $argv
end

complete -c rebootctl -n "__fish_rebootctl_needs_command" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "status" -d 'Show what this machine is doing, and which machines hold the reboot lock'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "explain" -d 'Explain why this machine is, or is not, being updated or rebooted'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "healthy" -d 'Report whether this machine passed its health checks after the last update or reboot, and is still in service. If not, name the failures and exit with 1'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "check" -d 'Check for updates now, and stage them: download and verify them without installing'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "stage" -d 'Check for updates now, and stage them: download and verify them without installing'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "plan" -d 'Show the staged update, and which packages are kept back and why'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "stale" -d 'List services that use deleted or replaced files, and whether each needs a restart or a reboot. Works without the agent; only root sees all processes'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "workloads" -d 'Show what a reboot would do to each service and container: it comes back by itself, lockkeeper starts it, or it is lost. Exits with 1 if something would block an update'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "hooks" -d 'List the hooks that run at each point of an update. Exits with 1 if a hook cannot be run, or a drain is never undone'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "watch" -d 'Show the progress of staging and installing, until interrupted'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "apply" -d 'Install the staged update without waiting for a maintenance window, and reboot only if needed. Still takes a lock slot, drains the machine and checks its health'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "wait" -d 'Wait for the end of the last requested update, reboot or rollback, also after a reboot. If that has succeeded earlier, wait for the automatic cycle that is under way. Exits with 7 after an automatic rollback, and with 8 if the machine stays out of service'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "rollback" -d 'Roll back the last successful update: show what would change, then take a lock slot, drain, install the previous packages, images or snap, reboot if needed, and check health'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "reboot" -d 'Request a coordinated reboot: take a lock slot, install the staged update, reboot, and check health'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "rehearse" -d 'Request a coordinated reboot that installs nothing, to test what survives a reboot. Afterwards, `explain` lists the workloads that did not come back'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "run" -d 'Run a command under the reboot lock: take a slot, drain the machine, run the command, check health, and release the slot'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "accept" -d 'Accept this machine\'s state after a failed update or reboot: ignore missing workloads and failing checks, release the slot, and resume the group if this machine halted it. Between cycles, stop counting what keeps this machine out of service'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "cancel" -d 'Cancel a requested update, reboot or rollback, or a cycle that has not changed anything yet'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "allow" -d 'Allow a failed or rolled-back release, plan, package or container image to be tried again, approve an update that converts data or the model of a Compose project, or confirm that an upgrade to a new distribution release is complete. Then check for updates. A quarantine is lifted for all machines'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "quarantine" -d 'List the versions that no machine installs, because they have failed on one. Add and lift entries for the whole fleet'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "send-need-reboot" -d 'Act as if an update needed a reboot: run the full update cycle, once this machine has a maintenance window and a lock slot'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "lock" -d 'Take a slot of the reboot lock manually, for this machine or another'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "unlock" -d 'Release a machine\'s lock slots, in all groups or in one. A running installation continues, but the machine will not reboot. First check with `status` that the machine is back, or permanently gone'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "set-max" -d 'Set how many machines of a group may be down at once'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "halt" -d 'Halt updates and reboots in this machine\'s groups, or in one group: no machine gets a slot until `resume`. Fails if the halt would not reach the rest of the fleet'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "resume" -d 'Lift a halt of this machine\'s groups, or of one group, and print the halts that remain. An administrator\'s halt is lifted first; a halt caused by a failed update is lifted only if there is no other. Quarantined versions stay quarantined'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "queue" -d 'List the machines that are waiting for a lock slot, in queue order'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "history" -d 'Show a group\'s history of locks, unlocks and halts, with who made each change and why'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "nodes" -d 'List the machines of the fleet and what each is doing'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "log" -d 'Show this machine\'s updates and reboots of the last year, with versions, CVE ids and outcomes'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "report" -d 'Report each machine\'s patch status, and how long its security updates took. Needs root or the group lockkeeper'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "forecast" -d 'Forecast which machines will be out of service, and when'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "metrics" -d 'Print this machine\'s metrics in the Prometheus text format'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "notify" -d 'Test the configured notifications: webhook, mail and ping. Exits with 1 if one of them fails'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "leave" -d 'Remove this machine from its fleet: stop the agent, release its slot and its place in the queue, and delete its node record. It installs nothing until it joins again, unless this runs during a shutdown. Exits with 1, and keeps the slot, if an update is unfinished'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "forget" -d 'Remove another machine that is gone for good: release its slots, and delete its record'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "doctor" -d 'Diagnose problems with this machine, the lock and etcd, and suggest fixes. Exits with 6 if something needs attention'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "init" -d 'Set up this machine to update itself, and check for updates. Asks a few questions on a terminal. Needs root; safe to run again'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "join" -d 'Join a fleet, by its hub\'s join string or its etcd, and check for updates. Tests the connection before it changes anything. Needs root; safe to run again'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "migrate" -d 'Import another program\'s settings, or the slot limits and holders of its lock groups. A group that cannot be imported completely is left unchanged. Safe to run again'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "balancer" -d 'Keep a load balancer\'s configuration in sync with the machines in service, using confd templates. Runs until stopped'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "slots" -d 'Manage image slots: complete system images that are booted once, and rolled back unless confirmed. Needs root'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "channel" -d 'Create, publish and inspect release channels'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "windows" -d 'Show whether a maintenance window is open, and when the next ones open'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "config" -d 'Check or show the configuration, or change that of a group or the fleet'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand status" -l format -d 'Print in another program\'s format' -r -f -a "locksmith\t'Exactly the output of `locksmithctl status`'"
complete -c rebootctl -n "__fish_rebootctl_using_subcommand status" -l endpoint -d 'Connect to this etcd endpoint instead of the local agent (repeatable, or separated by commas): http://HOST:PORT, or https://HOST:PORT with --cacert' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand status" -l group -d 'Lock group (default: this machine\'s groups, or "default" with --endpoint; commands that act on a single group use this machine\'s first)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand status" -l prefix -d 'Prefix of lockkeeper\'s keys in etcd; needs --endpoint' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand status" -l cacert -d 'CA certificate for verifying etcd\'s certificate; needed for https endpoints' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand status" -l cert -d 'Client certificate, if etcd requires one' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand status" -l key -d 'Private key of the client certificate' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand status" -l user -d 'User name for logging in to etcd' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand status" -l password-file -d 'File that contains the etcd user\'s password' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand status" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand status" -l brief -d 'Print the login message: one line about a running or failed update, a halt, a pending reboot or security updates. Usually prints nothing'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand status" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand status" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand explain" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand explain" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand explain" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand healthy" -l wait -d 'Wait up to this long for the result ("10m")' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand healthy" -l this-boot -d 'Do not wait for a reboot or update that has been requested but has not started'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand healthy" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand healthy" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand check" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand check" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand check" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand stage" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand stage" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand stage" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand plan" -l changelog -d 'Show the changelogs of all staged packages, or only that of PACKAGE' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand plan" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand plan" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand plan" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand stale" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand stale" -l names -d 'Print only the unit names, one per line, without querying systemd'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand stale" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand stale" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand workloads" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand workloads" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand workloads" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand hooks; and not __fish_seen_subcommand_from enable disable help" -l config-root -d 'Root directory under which the configuration is read' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand hooks; and not __fish_seen_subcommand_from enable disable help" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand hooks; and not __fish_seen_subcommand_from enable disable help" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand hooks; and not __fish_seen_subcommand_from enable disable help" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand hooks; and not __fish_seen_subcommand_from enable disable help" -f -a "enable" -d 'Link a shipped drain at all its hook points'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand hooks; and not __fish_seen_subcommand_from enable disable help" -f -a "disable" -d 'Remove all links to a shipped drain'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand hooks; and not __fish_seen_subcommand_from enable disable help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand hooks; and __fish_seen_subcommand_from enable" -l config-root -d 'Root directory under which the configuration is read' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand hooks; and __fish_seen_subcommand_from enable" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand hooks; and __fish_seen_subcommand_from enable" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand hooks; and __fish_seen_subcommand_from enable" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand hooks; and __fish_seen_subcommand_from disable" -l config-root -d 'Root directory under which the configuration is read' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand hooks; and __fish_seen_subcommand_from disable" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand hooks; and __fish_seen_subcommand_from disable" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand hooks; and __fish_seen_subcommand_from disable" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand hooks; and __fish_seen_subcommand_from help" -f -a "enable" -d 'Link a shipped drain at all its hook points'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand hooks; and __fish_seen_subcommand_from help" -f -a "disable" -d 'Remove all links to a shipped drain'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand hooks; and __fish_seen_subcommand_from help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand watch" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand watch" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand apply" -l group -d 'Have every machine of this lock group install the packages, and show the progress. The first failure stops all' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand apply" -l expires -d 'With --group or --fleet: no machine begins after this time' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand apply" -l timeout -d 'Like --wait, but exit with 9 after this time ("30m"). The request stands' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand apply" -l fleet -d 'Like --group, for all groups'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand apply" -l withdraw -d 'With --group or --fleet: withdraw the order for these packages'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand apply" -l wait -d 'Show the progress until the cycle has ended. Exits with 7 after an automatic rollback, and with 8 if the machine stays out of service. After a reboot, `rebootctl wait` gives the outcome'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand apply" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand apply" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand apply" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand wait" -l timeout -d 'Exit with 9 after this time ("30m")' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand wait" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand wait" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand wait" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand rollback" -l quarantine -d 'Also quarantine the update\'s versions, so that no other machine installs them. On a terminal, this is asked' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand rollback" -l timeout -d 'Like --wait, but exit with 9 after this time ("30m"). The request stands' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand rollback" -l dry-run -d 'Only show what would change'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand rollback" -s y -l yes -d 'Do not ask for confirmation. Required without a terminal, and with --json'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand rollback" -l now -d 'Do not wait for a maintenance window. Still waits for a lock slot'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand rollback" -l allow-data-loss -d 'Roll back even an update that has converted data. The previous version may then not start, or start without the data'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand rollback" -l wait -d 'Show the progress until the rollback has ended. Exits with 0 if it has succeeded, and with 8 if the machine stays out of service. After a reboot, `rebootctl wait` gives the outcome'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand rollback" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand rollback" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand rollback" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand reboot" -l group -d 'Reboot every machine of this lock group that has a reboot pending, each in its turn, and show the progress. The first failure stops all. Needs --now or --withdraw' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand reboot" -l timeout -d 'Like --wait, but exit with 9 after this time ("30m"). The request stands' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand reboot" -l fleet -d 'Like --group, for all groups'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand reboot" -l withdraw -d 'With --group or --fleet: withdraw the order to reboot'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand reboot" -l now -d 'Do not wait for a maintenance window. Still waits for a lock slot'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand reboot" -l wait -d 'Show the progress until the cycle has ended. Exits with 7 after an automatic rollback, and with 8 if the machine stays out of service. After a reboot, `rebootctl wait` gives the outcome'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand reboot" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand reboot" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand reboot" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand rehearse" -l timeout -d 'Like --wait, but exit with 9 after this time ("30m"). The request stands' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand rehearse" -l now -d 'Do not wait for a maintenance window. Still waits for a lock slot'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand rehearse" -l wait -d 'Show the progress until the cycle has ended. Exits with 7 after an automatic rollback, and with 8 if the machine stays out of service. After a reboot, `rebootctl wait` gives the outcome'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand rehearse" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand rehearse" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand rehearse" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand run" -l reason -d 'Reason for holding the slot, visible to the whole fleet (default: the program\'s name)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand run" -l timeout -d 'Give up if the command cannot start within this time ("30m")' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand run" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand run" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand accept" -l reason -d 'Reason for accepting; `explain` shows it afterwards' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand accept" -l allow -d 'Also allow the failed update to be tried again, here and on the other machines'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand accept" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand accept" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand accept" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand cancel" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand cancel" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand cancel" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand allow" -l model -d 'For a directory: approve it without a question, if its model has this digest. A run without this option shows both' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand allow" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand allow" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand allow" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand quarantine; and not __fish_seen_subcommand_from add lift help" -l endpoint -d 'Connect to this etcd endpoint instead of the local agent (repeatable, or separated by commas): http://HOST:PORT, or https://HOST:PORT with --cacert' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand quarantine; and not __fish_seen_subcommand_from add lift help" -l prefix -d 'Prefix of lockkeeper\'s keys in etcd; needs --endpoint' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand quarantine; and not __fish_seen_subcommand_from add lift help" -l cacert -d 'CA certificate for verifying etcd\'s certificate; needed for https endpoints' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand quarantine; and not __fish_seen_subcommand_from add lift help" -l cert -d 'Client certificate, if etcd requires one' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand quarantine; and not __fish_seen_subcommand_from add lift help" -l key -d 'Private key of the client certificate' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand quarantine; and not __fish_seen_subcommand_from add lift help" -l user -d 'User name for logging in to etcd' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand quarantine; and not __fish_seen_subcommand_from add lift help" -l password-file -d 'File that contains the etcd user\'s password' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand quarantine; and not __fish_seen_subcommand_from add lift help" -l group -d 'Lock group (default: this machine\'s groups, or "default" with --endpoint; commands that act on a single group use this machine\'s first)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand quarantine; and not __fish_seen_subcommand_from add lift help" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand quarantine; and not __fish_seen_subcommand_from add lift help" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand quarantine; and not __fish_seen_subcommand_from add lift help" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand quarantine; and not __fish_seen_subcommand_from add lift help" -f -a "add" -d 'Keep every machine from installing these versions. Machines that have them keep them'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand quarantine; and not __fish_seen_subcommand_from add lift help" -f -a "lift" -d 'Let the machines install quarantined versions again, from their next check on'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand quarantine; and not __fish_seen_subcommand_from add lift help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand quarantine; and __fish_seen_subcommand_from add" -l reason -d 'Reason, shown on every machine that waits for them' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand quarantine; and __fish_seen_subcommand_from add" -l endpoint -d 'Connect to this etcd endpoint instead of the local agent (repeatable, or separated by commas): http://HOST:PORT, or https://HOST:PORT with --cacert' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand quarantine; and __fish_seen_subcommand_from add" -l prefix -d 'Prefix of lockkeeper\'s keys in etcd; needs --endpoint' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand quarantine; and __fish_seen_subcommand_from add" -l cacert -d 'CA certificate for verifying etcd\'s certificate; needed for https endpoints' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand quarantine; and __fish_seen_subcommand_from add" -l cert -d 'Client certificate, if etcd requires one' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand quarantine; and __fish_seen_subcommand_from add" -l key -d 'Private key of the client certificate' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand quarantine; and __fish_seen_subcommand_from add" -l user -d 'User name for logging in to etcd' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand quarantine; and __fish_seen_subcommand_from add" -l password-file -d 'File that contains the etcd user\'s password' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand quarantine; and __fish_seen_subcommand_from add" -l group -d 'Lock group (default: this machine\'s groups, or "default" with --endpoint; commands that act on a single group use this machine\'s first)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand quarantine; and __fish_seen_subcommand_from add" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand quarantine; and __fish_seen_subcommand_from add" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand quarantine; and __fish_seen_subcommand_from add" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand quarantine; and __fish_seen_subcommand_from lift" -l reason -d 'Reason to record' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand quarantine; and __fish_seen_subcommand_from lift" -l endpoint -d 'Connect to this etcd endpoint instead of the local agent (repeatable, or separated by commas): http://HOST:PORT, or https://HOST:PORT with --cacert' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand quarantine; and __fish_seen_subcommand_from lift" -l prefix -d 'Prefix of lockkeeper\'s keys in etcd; needs --endpoint' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand quarantine; and __fish_seen_subcommand_from lift" -l cacert -d 'CA certificate for verifying etcd\'s certificate; needed for https endpoints' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand quarantine; and __fish_seen_subcommand_from lift" -l cert -d 'Client certificate, if etcd requires one' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand quarantine; and __fish_seen_subcommand_from lift" -l key -d 'Private key of the client certificate' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand quarantine; and __fish_seen_subcommand_from lift" -l user -d 'User name for logging in to etcd' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand quarantine; and __fish_seen_subcommand_from lift" -l password-file -d 'File that contains the etcd user\'s password' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand quarantine; and __fish_seen_subcommand_from lift" -l group -d 'Lock group (default: this machine\'s groups, or "default" with --endpoint; commands that act on a single group use this machine\'s first)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand quarantine; and __fish_seen_subcommand_from lift" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand quarantine; and __fish_seen_subcommand_from lift" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand quarantine; and __fish_seen_subcommand_from lift" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand quarantine; and __fish_seen_subcommand_from help" -f -a "add" -d 'Keep every machine from installing these versions. Machines that have them keep them'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand quarantine; and __fish_seen_subcommand_from help" -f -a "lift" -d 'Let the machines install quarantined versions again, from their next check on'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand quarantine; and __fish_seen_subcommand_from help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand send-need-reboot" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand send-need-reboot" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand send-need-reboot" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand lock" -l reason -d 'Reason for taking the slot; shown on machines that wait for it' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand lock" -l expected -d 'Expected time to hold the slot ("2h"); after that, the slot is marked as overdue' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand lock" -l endpoint -d 'Connect to this etcd endpoint instead of the local agent (repeatable, or separated by commas): http://HOST:PORT, or https://HOST:PORT with --cacert' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand lock" -l group -d 'Lock group (default: this machine\'s groups, or "default" with --endpoint; commands that act on a single group use this machine\'s first)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand lock" -l prefix -d 'Prefix of lockkeeper\'s keys in etcd; needs --endpoint' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand lock" -l cacert -d 'CA certificate for verifying etcd\'s certificate; needed for https endpoints' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand lock" -l cert -d 'Client certificate, if etcd requires one' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand lock" -l key -d 'Private key of the client certificate' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand lock" -l user -d 'User name for logging in to etcd' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand lock" -l password-file -d 'File that contains the etcd user\'s password' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand lock" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand lock" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand lock" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand unlock" -l reason -d 'Reason to record in the lock\'s history' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand unlock" -l endpoint -d 'Connect to this etcd endpoint instead of the local agent (repeatable, or separated by commas): http://HOST:PORT, or https://HOST:PORT with --cacert' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand unlock" -l group -d 'Lock group (default: this machine\'s groups, or "default" with --endpoint; commands that act on a single group use this machine\'s first)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand unlock" -l prefix -d 'Prefix of lockkeeper\'s keys in etcd; needs --endpoint' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand unlock" -l cacert -d 'CA certificate for verifying etcd\'s certificate; needed for https endpoints' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand unlock" -l cert -d 'Client certificate, if etcd requires one' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand unlock" -l key -d 'Private key of the client certificate' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand unlock" -l user -d 'User name for logging in to etcd' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand unlock" -l password-file -d 'File that contains the etcd user\'s password' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand unlock" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand unlock" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand unlock" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand set-max" -l endpoint -d 'Connect to this etcd endpoint instead of the local agent (repeatable, or separated by commas): http://HOST:PORT, or https://HOST:PORT with --cacert' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand set-max" -l group -d 'Lock group (default: this machine\'s groups, or "default" with --endpoint; commands that act on a single group use this machine\'s first)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand set-max" -l prefix -d 'Prefix of lockkeeper\'s keys in etcd; needs --endpoint' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand set-max" -l cacert -d 'CA certificate for verifying etcd\'s certificate; needed for https endpoints' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand set-max" -l cert -d 'Client certificate, if etcd requires one' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand set-max" -l key -d 'Private key of the client certificate' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand set-max" -l user -d 'User name for logging in to etcd' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand set-max" -l password-file -d 'File that contains the etcd user\'s password' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand set-max" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand set-max" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand set-max" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand halt" -l reason -d 'Reason for the halt; shown on every machine of the group' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand halt" -l for -d 'Lift the halt automatically after this time ("2d"), measured by the lock store\'s clock' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand halt" -l endpoint -d 'Connect to this etcd endpoint instead of the local agent (repeatable, or separated by commas): http://HOST:PORT, or https://HOST:PORT with --cacert' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand halt" -l group -d 'Lock group (default: this machine\'s groups, or "default" with --endpoint; commands that act on a single group use this machine\'s first)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand halt" -l prefix -d 'Prefix of lockkeeper\'s keys in etcd; needs --endpoint' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand halt" -l cacert -d 'CA certificate for verifying etcd\'s certificate; needed for https endpoints' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand halt" -l cert -d 'Client certificate, if etcd requires one' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand halt" -l key -d 'Private key of the client certificate' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand halt" -l user -d 'User name for logging in to etcd' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand halt" -l password-file -d 'File that contains the etcd user\'s password' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand halt" -l fleet -d 'Halt all groups of the fleet'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand halt" -l force -d 'Halt the group of --group even if no machine is in it'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand halt" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand halt" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand halt" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand resume" -l reason -d 'Reason to record in the lock\'s history' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand resume" -l endpoint -d 'Connect to this etcd endpoint instead of the local agent (repeatable, or separated by commas): http://HOST:PORT, or https://HOST:PORT with --cacert' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand resume" -l group -d 'Lock group (default: this machine\'s groups, or "default" with --endpoint; commands that act on a single group use this machine\'s first)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand resume" -l prefix -d 'Prefix of lockkeeper\'s keys in etcd; needs --endpoint' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand resume" -l cacert -d 'CA certificate for verifying etcd\'s certificate; needed for https endpoints' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand resume" -l cert -d 'Client certificate, if etcd requires one' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand resume" -l key -d 'Private key of the client certificate' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand resume" -l user -d 'User name for logging in to etcd' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand resume" -l password-file -d 'File that contains the etcd user\'s password' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand resume" -l fleet -d 'Lift a halt in all groups of the fleet'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand resume" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand resume" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand resume" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand queue" -l endpoint -d 'Connect to this etcd endpoint instead of the local agent (repeatable, or separated by commas): http://HOST:PORT, or https://HOST:PORT with --cacert' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand queue" -l group -d 'Lock group (default: this machine\'s groups, or "default" with --endpoint; commands that act on a single group use this machine\'s first)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand queue" -l prefix -d 'Prefix of lockkeeper\'s keys in etcd; needs --endpoint' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand queue" -l cacert -d 'CA certificate for verifying etcd\'s certificate; needed for https endpoints' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand queue" -l cert -d 'Client certificate, if etcd requires one' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand queue" -l key -d 'Private key of the client certificate' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand queue" -l user -d 'User name for logging in to etcd' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand queue" -l password-file -d 'File that contains the etcd user\'s password' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand queue" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand queue" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand queue" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand history" -l endpoint -d 'Connect to this etcd endpoint instead of the local agent (repeatable, or separated by commas): http://HOST:PORT, or https://HOST:PORT with --cacert' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand history" -l group -d 'Lock group (default: this machine\'s groups, or "default" with --endpoint; commands that act on a single group use this machine\'s first)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand history" -l prefix -d 'Prefix of lockkeeper\'s keys in etcd; needs --endpoint' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand history" -l cacert -d 'CA certificate for verifying etcd\'s certificate; needed for https endpoints' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand history" -l cert -d 'Client certificate, if etcd requires one' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand history" -l key -d 'Private key of the client certificate' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand history" -l user -d 'User name for logging in to etcd' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand history" -l password-file -d 'File that contains the etcd user\'s password' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand history" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand history" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand history" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand nodes" -l verdict -d 'List only machines with this verdict: a code from `explain`, "not-heard" for machines that are not reporting, or "unknown" for old agents' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand nodes" -l package -d 'List only machines that have this package, with its version. Needs root or the group lockkeeper' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand nodes" -l cve -d 'List only machines that are not fixed for this CVE, with what each lacks. Needs root or the group lockkeeper' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand nodes" -l kernel -d 'List only machines whose running kernel\'s release contains this text' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand nodes" -l release -d 'List only machines that run this release of their channel, or whose distribution\'s name contains this text ("24.04", "bookworm")' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand nodes" -l sort -d 'Sort by name, verdict, group, staged (most first), checked (oldest first) or waiting (longest first)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand nodes" -l endpoint -d 'Connect to this etcd endpoint instead of the local agent (repeatable, or separated by commas): http://HOST:PORT, or https://HOST:PORT with --cacert' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand nodes" -l group -d 'Lock group (default: this machine\'s groups, or "default" with --endpoint; commands that act on a single group use this machine\'s first)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand nodes" -l prefix -d 'Prefix of lockkeeper\'s keys in etcd; needs --endpoint' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand nodes" -l cacert -d 'CA certificate for verifying etcd\'s certificate; needed for https endpoints' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand nodes" -l cert -d 'Client certificate, if etcd requires one' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand nodes" -l key -d 'Private key of the client certificate' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand nodes" -l user -d 'User name for logging in to etcd' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand nodes" -l password-file -d 'File that contains the etcd user\'s password' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand nodes" -s l -l long -d 'Show groups, verdict, staged and kept-back packages, pending reboot and last check'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand nodes" -l watch -d 'Print the list again whenever it changes, until interrupted; with --json, print one line per change'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand nodes" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand nodes" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand nodes" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand log" -l since -d 'Show only cycles since then: a duration ("30d") or a time ("2026-11-01")' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand log" -l package -d 'Show only the changes of this package' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand log" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand log" -l csv -d 'Print CSV, with one row for each package'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand log" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand log" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand report" -l since -d 'Start of the period: a duration ("30d") or a time ("2026-11-01")' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand report" -l endpoint -d 'Connect to this etcd endpoint instead of the local agent (repeatable, or separated by commas): http://HOST:PORT, or https://HOST:PORT with --cacert' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand report" -l group -d 'Lock group (default: this machine\'s groups, or "default" with --endpoint; commands that act on a single group use this machine\'s first)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand report" -l prefix -d 'Prefix of lockkeeper\'s keys in etcd; needs --endpoint' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand report" -l cacert -d 'CA certificate for verifying etcd\'s certificate; needed for https endpoints' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand report" -l cert -d 'Client certificate, if etcd requires one' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand report" -l key -d 'Private key of the client certificate' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand report" -l user -d 'User name for logging in to etcd' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand report" -l password-file -d 'File that contains the etcd user\'s password' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand report" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand report" -l csv -d 'Print CSV'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand report" -l html -d 'Print a web page that is made for printing'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand report" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand report" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand forecast" -l until -d 'End of the forecast: a duration ("3d") or a time ("2027-01-08 18:00")' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand forecast" -l endpoint -d 'Connect to this etcd endpoint instead of the local agent (repeatable, or separated by commas): http://HOST:PORT, or https://HOST:PORT with --cacert' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand forecast" -l group -d 'Lock group (default: this machine\'s groups, or "default" with --endpoint; commands that act on a single group use this machine\'s first)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand forecast" -l prefix -d 'Prefix of lockkeeper\'s keys in etcd; needs --endpoint' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand forecast" -l cacert -d 'CA certificate for verifying etcd\'s certificate; needed for https endpoints' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand forecast" -l cert -d 'Client certificate, if etcd requires one' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand forecast" -l key -d 'Private key of the client certificate' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand forecast" -l user -d 'User name for logging in to etcd' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand forecast" -l password-file -d 'File that contains the etcd user\'s password' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand forecast" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand forecast" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand forecast" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand metrics" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand metrics" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand notify" -l test -d 'Send a test message now'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand notify" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand notify" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand leave" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand leave" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand leave" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand forget" -l endpoint -d 'Connect to this etcd endpoint instead of the local agent (repeatable, or separated by commas): http://HOST:PORT, or https://HOST:PORT with --cacert' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand forget" -l group -d 'Lock group (default: this machine\'s groups, or "default" with --endpoint; commands that act on a single group use this machine\'s first)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand forget" -l prefix -d 'Prefix of lockkeeper\'s keys in etcd; needs --endpoint' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand forget" -l cacert -d 'CA certificate for verifying etcd\'s certificate; needed for https endpoints' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand forget" -l cert -d 'Client certificate, if etcd requires one' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand forget" -l key -d 'Private key of the client certificate' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand forget" -l user -d 'User name for logging in to etcd' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand forget" -l password-file -d 'File that contains the etcd user\'s password' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand forget" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand forget" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand forget" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand doctor" -l config-root -d 'Root directory of the configuration and of the system to inspect' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand doctor" -l apt-config -d 'Configuration file that apt reads first (`APT_CONFIG`)' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand doctor" -l endpoint -d 'Connect to this etcd endpoint instead of the local agent (repeatable, or separated by commas): http://HOST:PORT, or https://HOST:PORT with --cacert' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand doctor" -l group -d 'Lock group (default: this machine\'s groups, or "default" with --endpoint; commands that act on a single group use this machine\'s first)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand doctor" -l prefix -d 'Prefix of lockkeeper\'s keys in etcd; needs --endpoint' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand doctor" -l cacert -d 'CA certificate for verifying etcd\'s certificate; needed for https endpoints' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand doctor" -l cert -d 'Client certificate, if etcd requires one' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand doctor" -l key -d 'Private key of the client certificate' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand doctor" -l user -d 'User name for logging in to etcd' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand doctor" -l password-file -d 'File that contains the etcd user\'s password' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand doctor" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand doctor" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand doctor" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand init" -l window -d 'When updates may be installed: "sun 03:00-05:00", "mon-fri 22:00-04:00", or "any" (default at the first setup: as unattended-upgrades did, or else daily 03:00-05:00)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand init" -l reboot -d 'When the machine reboots by itself: in any "window", on some days ("sun"), at other times ("sun 03:00-05:00"), or "never" (default at the first setup: as unattended-upgrades did, or else "window")' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand init" -l snaps -d 'Who refreshes snaps: lockkeeper in this machine\'s turn, or snapd at any time (the default)' -r -f -a "lockkeeper\t''
snapd\t''"
complete -c rebootctl -n "__fish_rebootctl_using_subcommand init" -l updates -d 'Which updates to install: the distribution\'s, only its security updates, or those of all archives' -r -f -a "distribution\t''
security\t''
all\t''"
complete -c rebootctl -n "__fish_rebootctl_using_subcommand init" -l channel -d 'Follow this release channel, such as "stable". The first time, give --channel-url and --channel-root too' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand init" -l channel-url -d 'Where the channel is published (repeatable, the preferred mirror first)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand init" -l channel-root -d 'The fingerprint of the channel\'s root of trust, from its publisher: the SHA-256 of its metadata/1.root.json, with or without "sha256:"' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand init" -l mail -d 'Send messages to this mail address (repeatable), or to "none"' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand init" -l webhook -d 'Send messages to this webhook: its URL, or the absolute path of a file with the URL' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand init" -l webhook-format -d 'The webhook\'s format: json, slack, mattermost, teams, discord or ntfy' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand init" -s y -l yes -d 'Ask nothing, and take the defaults. Every other option implies this'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand init" -l replace-unattended-upgrades -d 'Take over the settings of unattended-upgrades, and disable it (default at the first setup)'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand init" -l keep-unattended-upgrades -d 'Leave unattended-upgrades as it is'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand init" -l replace-podman-auto-update -d 'Update the images that podman-auto-update.timer updates, and disable that timer'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand init" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand init" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand init" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand join" -l file -d 'Read the join string from this file' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand join" -l endpoint -d 'Join the fleet whose lock is in this etcd (repeatable, or separated by commas)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand join" -l prefix -d 'Prefix of lockkeeper\'s keys in etcd (default: /lockkeeper/v1)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand join" -l cert -d 'Client certificate, if etcd requires one' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand join" -l key -d 'Private key of the client certificate' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand join" -l user -d 'User name for logging in to etcd' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand join" -l password-file -d 'File that contains the etcd user\'s password' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand join" -l group -d 'This machine\'s lock group (default: "default"; repeatable with etcd). Without a join string or --endpoint, a machine that has joined moves to this group, and keeps its rights' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand join" -l window -d 'When updates may be installed: "sun 03:00-05:00", "mon-fri 22:00-04:00", or "any" (default at the first setup: as unattended-upgrades did, or else daily 03:00-05:00)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand join" -l reboot -d 'When the machine reboots by itself: in any "window", on some days ("sun"), at other times ("sun 03:00-05:00"), or "never" (default at the first setup: as unattended-upgrades did, or else "window")' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand join" -l snaps -d 'Who refreshes snaps: lockkeeper in this machine\'s turn, or snapd at any time (the default)' -r -f -a "lockkeeper\t''
snapd\t''"
complete -c rebootctl -n "__fish_rebootctl_using_subcommand join" -l updates -d 'Which updates to install: the distribution\'s, only its security updates, or those of all archives' -r -f -a "distribution\t''
security\t''
all\t''"
complete -c rebootctl -n "__fish_rebootctl_using_subcommand join" -l channel -d 'Follow this release channel, such as "stable". The first time, give --channel-url and --channel-root too' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand join" -l channel-url -d 'Where the channel is published (repeatable, the preferred mirror first)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand join" -l channel-root -d 'The fingerprint of the channel\'s root of trust, from its publisher: the SHA-256 of its metadata/1.root.json, with or without "sha256:"' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand join" -l mail -d 'Send messages to this mail address (repeatable), or to "none"' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand join" -l webhook -d 'Send messages to this webhook: its URL, or the absolute path of a file with the URL' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand join" -l webhook-format -d 'The webhook\'s format: json, slack, mattermost, teams, discord or ntfy' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand join" -l cacert -d 'The CA of etcd\'s certificate, or of the hub\'s if the system does not trust it' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand join" -l repair -d 'Only take an administrator\'s token away from the agent, and keep it for root. The package does this when it is upgraded'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand join" -l replace-unattended-upgrades -d 'Take over the settings of unattended-upgrades, and disable it (default at the first setup)'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand join" -l keep-unattended-upgrades -d 'Leave unattended-upgrades as it is'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand join" -l replace-podman-auto-update -d 'Update the images that podman-auto-update.timer updates, and disable that timer'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand join" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand join" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand join" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and not __fish_seen_subcommand_from locksmith airlock unattended-upgrades help" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and not __fish_seen_subcommand_from locksmith airlock unattended-upgrades help" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and not __fish_seen_subcommand_from locksmith airlock unattended-upgrades help" -f -a "locksmith" -d 'Import the lock of locksmith (Flatcar\'s reboot manager) through etcd\'s v2 API. Stop every locksmithd first'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and not __fish_seen_subcommand_from locksmith airlock unattended-upgrades help" -f -a "airlock" -d 'Import the lock of airlock through etcd\'s v3 API. Stop airlock first'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and not __fish_seen_subcommand_from locksmith airlock unattended-upgrades help" -f -a "unattended-upgrades" -d 'Translate the configuration of unattended-upgrades into a file in /etc/lockkeeper/conf.d, and list the options that have no equivalent'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and not __fish_seen_subcommand_from locksmith airlock unattended-upgrades help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from locksmith" -l endpoint -d 'Endpoint of the other program\'s etcd (repeatable). Its keys are only read' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from locksmith" -l group -d 'Import only this group (the unnamed group is called "default")' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from locksmith" -l cacert -d 'CA certificate for verifying etcd\'s certificate; needed for https endpoints' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from locksmith" -l cert -d 'Client certificate, if etcd requires one' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from locksmith" -l key -d 'Private key of the client certificate' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from locksmith" -l user -d 'User name for logging in to etcd' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from locksmith" -l password-file -d 'File that contains the etcd user\'s password' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from locksmith" -l config-root -d 'Root directory under which the configuration is read' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from locksmith" -l dry-run -d 'Show what would be done, and change nothing'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from locksmith" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from locksmith" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from locksmith" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from airlock" -l endpoint -d 'Endpoint of the other program\'s etcd (repeatable). Its keys are only read' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from airlock" -l group -d 'Import only this group (the unnamed group is called "default")' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from airlock" -l cacert -d 'CA certificate for verifying etcd\'s certificate; needed for https endpoints' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from airlock" -l cert -d 'Client certificate, if etcd requires one' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from airlock" -l key -d 'Private key of the client certificate' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from airlock" -l user -d 'User name for logging in to etcd' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from airlock" -l password-file -d 'File that contains the etcd user\'s password' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from airlock" -l config-root -d 'Root directory under which the configuration is read' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from airlock" -l dry-run -d 'Show what would be done, and change nothing'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from airlock" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from airlock" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from airlock" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from unattended-upgrades" -l config-root -d 'Root directory under which the configuration is read and written' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from unattended-upgrades" -l apt-config -d 'Configuration file that apt reads first (`APT_CONFIG`)' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from unattended-upgrades" -l dry-run -d 'Show what would be done, and change nothing'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from unattended-upgrades" -l switch-over -d 'Also disable unattended-upgrades, with a file in apt.conf.d; remove that file to enable it again'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from unattended-upgrades" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from unattended-upgrades" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from unattended-upgrades" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from help" -f -a "locksmith" -d 'Import the lock of locksmith (Flatcar\'s reboot manager) through etcd\'s v2 API. Stop every locksmithd first'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from help" -f -a "airlock" -d 'Import the lock of airlock through etcd\'s v3 API. Stop airlock first'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from help" -f -a "unattended-upgrades" -d 'Translate the configuration of unattended-upgrades into a file in /etc/lockkeeper/conf.d, and list the options that have no equivalent'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand balancer" -l confdir -d 'confd directory, which contains conf.d/*.toml and templates/' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand balancer" -l prefix -d 'Key prefix; overrides the prefix of each template resource' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand balancer" -l endpoint -d 'Read from this etcd endpoint (repeatable; default: the endpoints in this machine\'s configuration)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand balancer" -l cacert -d 'CA certificate for verifying etcd\'s certificate; needed for https endpoints' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand balancer" -l cert -d 'Client certificate, if etcd requires one' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand balancer" -l key -d 'Private key of the client certificate' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand balancer" -l user -d 'User name for logging in to etcd' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand balancer" -l password-file -d 'File that contains the etcd user\'s password' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand balancer" -l config-root -d 'Root directory under which the configuration is read' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand balancer" -l onetime -d 'Update the files once and exit; exits with 1 if a file cannot be updated'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand balancer" -l any-values -d 'Also use keys and values that contain spaces, quotes or other special characters. Anyone who can write those keys can then inject arbitrary text into the files'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand balancer" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand balancer" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and not __fish_seen_subcommand_from adopt abandon stage try offer confirm leave help" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and not __fish_seen_subcommand_from adopt abandon stage try offer confirm leave help" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and not __fish_seen_subcommand_from adopt abandon stage try offer confirm leave help" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and not __fish_seen_subcommand_from adopt abandon stage try offer confirm leave help" -f -a "adopt" -d 'Prepare this machine for image slots. Without --yes, only show whether that is possible and what would change'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and not __fish_seen_subcommand_from adopt abandon stage try offer confirm leave help" -f -a "abandon" -d 'Undo `adopt`, and delete the image slots with all their contents'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and not __fish_seen_subcommand_from adopt abandon stage try offer confirm leave help" -f -a "stage" -d 'Write an image into the free image slot'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and not __fish_seen_subcommand_from adopt abandon stage try offer confirm leave help" -f -a "try" -d 'Boot an image slot once. Unless it is confirmed, the boot after that returns to the current default'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and not __fish_seen_subcommand_from adopt abandon stage try offer confirm leave help" -f -a "offer" -d 'Hand an image slot to the update cycle, which boots it in a maintenance window, under the reboot lock, and keeps it if the machine is healthy'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and not __fish_seen_subcommand_from adopt abandon stage try offer confirm leave help" -f -a "confirm" -d 'Make the running image slot the default for future boots'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and not __fish_seen_subcommand_from adopt abandon stage try offer confirm leave help" -f -a "leave" -d 'Make this machine\'s own system, rather than an image slot, the default again'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and not __fish_seen_subcommand_from adopt abandon stage try offer confirm leave help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from adopt" -l yes -d 'Make the changes'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from adopt" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from adopt" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from adopt" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from abandon" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from abandon" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from abandon" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from stage" -l sha256 -d 'Expected SHA-256 of the file in hex, as given by the image\'s publisher' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from stage" -l again -d 'Accept an image that has failed before'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from stage" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from stage" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from stage" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from try" -l again -d 'Accept an image slot that has failed before'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from try" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from try" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from try" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from offer" -l withdraw -d 'Withdraw the offer'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from offer" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from offer" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from offer" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from confirm" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from confirm" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from confirm" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from leave" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from leave" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from leave" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from help" -f -a "adopt" -d 'Prepare this machine for image slots. Without --yes, only show whether that is possible and what would change'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from help" -f -a "abandon" -d 'Undo `adopt`, and delete the image slots with all their contents'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from help" -f -a "stage" -d 'Write an image into the free image slot'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from help" -f -a "try" -d 'Boot an image slot once. Unless it is confirmed, the boot after that returns to the current default'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from help" -f -a "offer" -d 'Hand an image slot to the update cycle, which boots it in a maintenance window, under the reboot lock, and keeps it if the machine is healthy'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from help" -f -a "confirm" -d 'Make the running image slot the default for future boots'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from help" -f -a "leave" -d 'Make this machine\'s own system, rather than an image slot, the default again'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and not __fish_seen_subcommand_from init run create rename end set add promote rollout recall lift-barrier remove prune show refresh renew-root pull verify publish mirror help" -s C -l folder -d 'Channel directory, which contains the signing keys and the files to publish' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and not __fish_seen_subcommand_from init run create rename end set add promote rollout recall lift-barrier remove prune show refresh renew-root pull verify publish mirror help" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and not __fish_seen_subcommand_from init run create rename end set add promote rollout recall lift-barrier remove prune show refresh renew-root pull verify publish mirror help" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and not __fish_seen_subcommand_from init run create rename end set add promote rollout recall lift-barrier remove prune show refresh renew-root pull verify publish mirror help" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and not __fish_seen_subcommand_from init run create rename end set add promote rollout recall lift-barrier remove prune show refresh renew-root pull verify publish mirror help" -f -a "init" -d 'Create new signing keys and empty channels'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and not __fish_seen_subcommand_from init run create rename end set add promote rollout recall lift-barrier remove prune show refresh renew-root pull verify publish mirror help" -f -a "run" -d 'Do the timer\'s routine once: make a release from the archives, promote, prune, sign and publish'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and not __fish_seen_subcommand_from init run create rename end set add promote rollout recall lift-barrier remove prune show refresh renew-root pull verify publish mirror help" -f -a "create" -d 'Add an empty channel, open one that has ended, or set how often its machines check'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and not __fish_seen_subcommand_from init run create rename end set add promote rollout recall lift-barrier remove prune show refresh renew-root pull verify publish mirror help" -f -a "rename" -d 'Rename a channel. Its followers keep getting its releases, and are told of the new name'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and not __fish_seen_subcommand_from init run create rename end set add promote rollout recall lift-barrier remove prune show refresh renew-root pull verify publish mirror help" -f -a "end" -d 'End a channel: it gets no more releases, and its followers report a problem'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and not __fish_seen_subcommand_from init run create rename end set add promote rollout recall lift-barrier remove prune show refresh renew-root pull verify publish mirror help" -f -a "set" -d 'Print this machine\'s installed packages as JSON, for use with `add --set`'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and not __fish_seen_subcommand_from init run create rename end set add promote rollout recall lift-barrier remove prune show refresh renew-root pull verify publish mirror help" -f -a "add" -d 'Add a new release to a channel'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and not __fish_seen_subcommand_from init run create rename end set add promote rollout recall lift-barrier remove prune show refresh renew-root pull verify publish mirror help" -f -a "promote" -d 'Copy a release from one channel to another, with the same conditions, unless that would skip a barrier'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and not __fish_seen_subcommand_from init run create rename end set add promote rollout recall lift-barrier remove prune show refresh renew-root pull verify publish mirror help" -f -a "rollout" -d 'Pause or resume a rollout, or set the share of machines that it reaches'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and not __fish_seen_subcommand_from init run create rename end set add promote rollout recall lift-barrier remove prune show refresh renew-root pull verify publish mirror help" -f -a "recall" -d 'Withdraw a release: machines discard it if it is staged, and no longer install it'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and not __fish_seen_subcommand_from init run create rename end set add promote rollout recall lift-barrier remove prune show refresh renew-root pull verify publish mirror help" -f -a "lift-barrier" -d 'Remove a release\'s barrier, so that machines no longer have to install it before a later release'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and not __fish_seen_subcommand_from init run create rename end set add promote rollout recall lift-barrier remove prune show refresh renew-root pull verify publish mirror help" -f -a "remove" -d 'Remove an old release, unless a machine or a recall may need it'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and not __fish_seen_subcommand_from init run create rename end set add promote rollout recall lift-barrier remove prune show refresh renew-root pull verify publish mirror help" -f -a "prune" -d 'Remove all old releases that no machine or recall needs'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and not __fish_seen_subcommand_from init run create rename end set add promote rollout recall lift-barrier remove prune show refresh renew-root pull verify publish mirror help" -f -a "show" -d 'List each channel\'s releases, the machines that run them, and when the signatures expire'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and not __fish_seen_subcommand_from init run create rename end set add promote rollout recall lift-barrier remove prune show refresh renew-root pull verify publish mirror help" -f -a "refresh" -d 'Renew the channel\'s signatures before they expire. Needs only the online key'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and not __fish_seen_subcommand_from init run create rename end set add promote rollout recall lift-barrier remove prune show refresh renew-root pull verify publish mirror help" -f -a "renew-root" -d 'Sign a new root, before the current one expires or to rotate keys. Machines that trust the old root accept the new one'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and not __fish_seen_subcommand_from init run create rename end set add promote rollout recall lift-barrier remove prune show refresh renew-root pull verify publish mirror help" -f -a "pull" -d 'Replace this directory\'s channels with the published ones: to get a colleague\'s changes, or to start again from a backup of the keys'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and not __fish_seen_subcommand_from init run create rename end set add promote rollout recall lift-barrier remove prune show refresh renew-root pull verify publish mirror help" -f -a "verify" -d 'Download a channel\'s metadata and verify all of it, as a machine would'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and not __fish_seen_subcommand_from init run create rename end set add promote rollout recall lift-barrier remove prune show refresh renew-root pull verify publish mirror help" -f -a "publish" -d 'Upload the channel to the directory, server or bucket that serves it'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and not __fish_seen_subcommand_from init run create rename end set add promote rollout recall lift-barrier remove prune show refresh renew-root pull verify publish mirror help" -f -a "mirror" -d 'Verify a channel and copy it to a local mirror. Run this again to update the mirror'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and not __fish_seen_subcommand_from init run create rename end set add promote rollout recall lift-barrier remove prune show refresh renew-root pull verify publish mirror help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from init" -l root-keys -d 'Number of root keys to create' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from init" -l threshold -d 'Number of root keys that must sign a new root' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from init" -l valid-for -d 'How long the signatures of a key (root, release or online) are valid from now on, such as "online=30d" (repeatable; at first 730d, 180d and 14d)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from init" -l publish -d 'Let a timer make, promote and publish the releases. TARGET is as for `channel publish`' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from init" -l soak -d 'How long a machine must be healthy with a release before the next channel gets it' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from init" -l security-soak -d 'The same for a release with a security fix' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from init" -s C -l folder -d 'Channel directory, which contains the signing keys and the files to publish' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from init" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from init" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from init" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from run" -l endpoint -d 'Connect to this etcd endpoint instead of the local agent (repeatable, or separated by commas): http://HOST:PORT, or https://HOST:PORT with --cacert' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from run" -l group -d 'Lock group (default: this machine\'s groups, or "default" with --endpoint; commands that act on a single group use this machine\'s first)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from run" -l prefix -d 'Prefix of lockkeeper\'s keys in etcd; needs --endpoint' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from run" -l cacert -d 'CA certificate for verifying etcd\'s certificate; needed for https endpoints' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from run" -l cert -d 'Client certificate, if etcd requires one' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from run" -l key -d 'Private key of the client certificate' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from run" -l user -d 'User name for logging in to etcd' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from run" -l password-file -d 'File that contains the etcd user\'s password' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from run" -s C -l folder -d 'Channel directory, which contains the signing keys and the files to publish' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from run" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from run" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from run" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from create" -l poll -d 'How often the channel\'s machines check for updates, from "10s" to "1d", or "0s" to leave that to their check.interval. The channel may exist already' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from create" -s C -l folder -d 'Channel directory, which contains the signing keys and the files to publish' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from create" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from create" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from create" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from rename" -s C -l folder -d 'Channel directory, which contains the signing keys and the files to publish' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from rename" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from rename" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from rename" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from end" -l reason -d 'Reason, or what to follow instead; shown on every machine' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from end" -s C -l folder -d 'Channel directory, which contains the signing keys and the files to publish' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from end" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from end" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from end" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from set" -s C -l folder -d 'Channel directory, which contains the signing keys and the files to publish' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from set" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from set" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from set" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from add" -l to -d 'Channel to add the release to' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from add" -l set -d 'File with the output of `rebootctl channel set` (repeatable; sets for the same system are merged)' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from add" -l image -d 'Complete system image as one EROFS file, for machines that are prepared for image slots' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from add" -l archive -d 'Package archive that machines use in addition to their own, such as a snapshot, as a line of sources.list(5) (repeatable)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from add" -l image-for -d 'System that the image is built for, as `ID CODENAME ARCHITECTURE` ("debian bookworm amd64"; default: the system of the release\'s packages, or else this machine\'s)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from add" -l image-version -d 'Version to display for the image (default: the release\'s version)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from add" -l container -d 'Pin a container image to a digest (repeatable); no other image is then pulled' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from add" -l over -d 'How long the rollout takes to reach all machines ("24h"; default: at once)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from add" -l start -d 'When the rollout starts (default: now)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from add" -l notes -d 'Release notes, or a link to them' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from add" -l urgency -d 'Urgency of the release' -r -f -a "low\t'Can be installed at any time'
medium\t'An ordinary update'
high\t'Fixes a vulnerability that is likely to be exploited'
critical\t'Fixes a vulnerability that is being exploited'"
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from add" -l barrier -d 'Make every machine install this release before any later one, for the given reason' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from add" -l dead-end -d 'Allow no further updates on machines that run this release, for the given reason' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from add" -l from -d 'Offer this release only to machines whose current release is in this version range (">=2026.1")' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from add" -l min-agent -d 'Oldest lockkeeper version that may install the release' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from add" -l expires -d 'Do not start installing the release after this time' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from add" -s C -l folder -d 'Channel directory, which contains the signing keys and the files to publish' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from add" -l from-node -d 'Use the packages that are installed on this machine'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from add" -l keep-packages -d 'Download the packages into the channel, so that machines get them after the archives have dropped them'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from add" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from add" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from add" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from promote" -l from -d 'Channel that has the release' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from promote" -l to -d 'Channel to copy the release to' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from promote" -l over -d 'How long the rollout takes to reach all machines ("24h"; default: at once)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from promote" -l start -d 'When the rollout starts (default: now)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from promote" -s C -l folder -d 'Channel directory, which contains the signing keys and the files to publish' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from promote" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from promote" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from promote" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from rollout" -s C -l folder -d 'Channel directory, which contains the signing keys and the files to publish' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from rollout" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from rollout" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from rollout" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from rollout" -f -a "pause" -d 'Pause the rollout at its current share of machines, or at none if it has reached all'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from rollout" -f -a "resume" -d 'Continue the rollout from its current share of machines'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from rollout" -f -a "set" -d 'Offer the release to a fixed share of the machines'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from rollout" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from recall" -l reason -d 'Reason for the recall; shown on every machine' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from recall" -l back-to -d 'Older release to roll machines back to (default: they keep the recalled release until there is a newer one)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from recall" -l channel -d 'Recall the release only in this channel (default: in all channels that have it)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from recall" -l endpoint -d 'Connect to this etcd endpoint instead of the local agent (repeatable, or separated by commas): http://HOST:PORT, or https://HOST:PORT with --cacert' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from recall" -l group -d 'Lock group (default: this machine\'s groups, or "default" with --endpoint; commands that act on a single group use this machine\'s first)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from recall" -l prefix -d 'Prefix of lockkeeper\'s keys in etcd; needs --endpoint' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from recall" -l cacert -d 'CA certificate for verifying etcd\'s certificate; needed for https endpoints' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from recall" -l cert -d 'Client certificate, if etcd requires one' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from recall" -l key -d 'Private key of the client certificate' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from recall" -l user -d 'User name for logging in to etcd' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from recall" -l password-file -d 'File that contains the etcd user\'s password' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from recall" -s C -l folder -d 'Channel directory, which contains the signing keys and the files to publish' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from recall" -l dry-run -d 'Only say what the recall would do to which machines'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from recall" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from recall" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from recall" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from lift-barrier" -l channel -d 'Remove the barrier only in this channel (default: in all channels that have the release)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from lift-barrier" -s C -l folder -d 'Channel directory, which contains the signing keys and the files to publish' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from lift-barrier" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from lift-barrier" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from lift-barrier" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from remove" -l channel -d 'Remove the release only from this channel (default: from all channels that have it)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from remove" -s C -l folder -d 'Channel directory, which contains the signing keys and the files to publish' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from remove" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from remove" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from remove" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from prune" -l keep -d 'Number of newest releases to keep in each channel' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from prune" -s C -l folder -d 'Channel directory, which contains the signing keys and the files to publish' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from prune" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from prune" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from prune" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from show" -l endpoint -d 'Connect to this etcd endpoint instead of the local agent (repeatable, or separated by commas): http://HOST:PORT, or https://HOST:PORT with --cacert' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from show" -l group -d 'Lock group (default: this machine\'s groups, or "default" with --endpoint; commands that act on a single group use this machine\'s first)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from show" -l prefix -d 'Prefix of lockkeeper\'s keys in etcd; needs --endpoint' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from show" -l cacert -d 'CA certificate for verifying etcd\'s certificate; needed for https endpoints' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from show" -l cert -d 'Client certificate, if etcd requires one' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from show" -l key -d 'Private key of the client certificate' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from show" -l user -d 'User name for logging in to etcd' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from show" -l password-file -d 'File that contains the etcd user\'s password' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from show" -s C -l folder -d 'Channel directory, which contains the signing keys and the files to publish' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from show" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from show" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from show" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from refresh" -l valid-for -d 'How long the signatures of a key (root, release or online) are valid from now on, such as "online=30d" (repeatable; at first 730d, 180d and 14d)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from refresh" -s C -l folder -d 'Channel directory, which contains the signing keys and the files to publish' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from refresh" -l renumber -d 'Continue above all version numbers that machines can have seen, after both this directory and the published channel were restored from a backup. Needs the release key'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from refresh" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from refresh" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from refresh" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from renew-root" -l replace -d 'Generate new keys for this role (repeatable)' -r -f -a "root\t'The root keys, which sign new roots'
release\t'The key that signs releases'
online\t'The online key, which signs timestamps and snapshots'"
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from renew-root" -l key -d 'File with a root key that is not in the channel directory (repeatable)' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from renew-root" -l valid-for -d 'How long the signatures of a key (root, release or online) are valid from now on, such as "online=30d" (repeatable; at first 730d, 180d and 14d)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from renew-root" -s C -l folder -d 'Channel directory, which contains the signing keys and the files to publish' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from renew-root" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from renew-root" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from renew-root" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from pull" -l root -d 'Trusted root metadata file (default: the one in this directory or among its keys)' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from pull" -s C -l folder -d 'Channel directory, which contains the signing keys and the files to publish' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from pull" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from pull" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from pull" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from verify" -l root -d 'Trusted root metadata file, such as 1.root.json' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from verify" -s C -l folder -d 'Channel directory, which contains the signing keys and the files to publish' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from verify" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from verify" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from verify" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from publish" -s C -l folder -d 'Channel directory, which contains the signing keys and the files to publish' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from publish" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from publish" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from publish" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from mirror" -l root -d 'Trusted root metadata file, such as 1.root.json' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from mirror" -s C -l folder -d 'Channel directory, which contains the signing keys and the files to publish' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from mirror" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from mirror" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from mirror" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from help" -f -a "init" -d 'Create new signing keys and empty channels'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from help" -f -a "run" -d 'Do the timer\'s routine once: make a release from the archives, promote, prune, sign and publish'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from help" -f -a "create" -d 'Add an empty channel, open one that has ended, or set how often its machines check'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from help" -f -a "rename" -d 'Rename a channel. Its followers keep getting its releases, and are told of the new name'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from help" -f -a "end" -d 'End a channel: it gets no more releases, and its followers report a problem'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from help" -f -a "set" -d 'Print this machine\'s installed packages as JSON, for use with `add --set`'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from help" -f -a "add" -d 'Add a new release to a channel'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from help" -f -a "promote" -d 'Copy a release from one channel to another, with the same conditions, unless that would skip a barrier'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from help" -f -a "rollout" -d 'Pause or resume a rollout, or set the share of machines that it reaches'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from help" -f -a "recall" -d 'Withdraw a release: machines discard it if it is staged, and no longer install it'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from help" -f -a "lift-barrier" -d 'Remove a release\'s barrier, so that machines no longer have to install it before a later release'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from help" -f -a "remove" -d 'Remove an old release, unless a machine or a recall may need it'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from help" -f -a "prune" -d 'Remove all old releases that no machine or recall needs'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from help" -f -a "show" -d 'List each channel\'s releases, the machines that run them, and when the signatures expire'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from help" -f -a "refresh" -d 'Renew the channel\'s signatures before they expire. Needs only the online key'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from help" -f -a "renew-root" -d 'Sign a new root, before the current one expires or to rotate keys. Machines that trust the old root accept the new one'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from help" -f -a "pull" -d 'Replace this directory\'s channels with the published ones: to get a colleague\'s changes, or to start again from a backup of the keys'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from help" -f -a "verify" -d 'Download a channel\'s metadata and verify all of it, as a machine would'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from help" -f -a "publish" -d 'Upload the channel to the directory, server or bucket that serves it'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from help" -f -a "mirror" -d 'Verify a channel and copy it to a local mirror. Run this again to update the mirror'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand windows" -l at -d 'Evaluate the schedule at this time instead of now (RFC 3339, such as 2026-12-24T02:30:00+01:00)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand windows" -l config -d 'Use only this file, on top of the built-in defaults, instead of this machine\'s configuration' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand windows" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand windows" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand windows" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and not __fish_seen_subcommand_from check show set unset shared help" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and not __fish_seen_subcommand_from check show set unset shared help" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and not __fish_seen_subcommand_from check show set unset shared help" -f -a "check" -d 'Validate the configuration, and print every error with its file, line and column'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and not __fish_seen_subcommand_from check show set unset shared help" -f -a "show" -d 'Print every key with its effective value'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and not __fish_seen_subcommand_from check show set unset shared help" -f -a "set" -d 'Set the windows, freezes or denied packages of a group or of the fleet'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and not __fish_seen_subcommand_from check show set unset shared help" -f -a "unset" -d 'Remove a setting of a group or of the fleet'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and not __fish_seen_subcommand_from check show set unset shared help" -f -a "shared" -d 'List the settings of all groups and of the fleet'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and not __fish_seen_subcommand_from check show set unset shared help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from check" -l as -d 'Check the file together with this machine\'s configuration, as if it were installed under this name in /etc/lockkeeper/conf.d' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from check" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from check" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from show" -l origin -d 'After each value, print the file and line that set it'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from show" -l json -d 'Print JSON, which always includes the origins'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from show" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from show" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from set" -l time-zone -d 'The time zone of the windows or dates (default: that of each machine)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from set" -l reason -d 'The reason for a freeze' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from set" -l endpoint -d 'Connect to this etcd endpoint instead of the local agent (repeatable, or separated by commas): http://HOST:PORT, or https://HOST:PORT with --cacert' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from set" -l group -d 'Lock group (default: this machine\'s groups, or "default" with --endpoint; commands that act on a single group use this machine\'s first)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from set" -l prefix -d 'Prefix of lockkeeper\'s keys in etcd; needs --endpoint' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from set" -l cacert -d 'CA certificate for verifying etcd\'s certificate; needed for https endpoints' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from set" -l cert -d 'Client certificate, if etcd requires one' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from set" -l key -d 'Private key of the client certificate' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from set" -l user -d 'User name for logging in to etcd' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from set" -l password-file -d 'File that contains the etcd user\'s password' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from set" -l add -d 'Add the values to the earlier ones'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from set" -l fleet -d 'For all groups'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from set" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from set" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from set" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from unset" -l endpoint -d 'Connect to this etcd endpoint instead of the local agent (repeatable, or separated by commas): http://HOST:PORT, or https://HOST:PORT with --cacert' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from unset" -l group -d 'Lock group (default: this machine\'s groups, or "default" with --endpoint; commands that act on a single group use this machine\'s first)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from unset" -l prefix -d 'Prefix of lockkeeper\'s keys in etcd; needs --endpoint' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from unset" -l cacert -d 'CA certificate for verifying etcd\'s certificate; needed for https endpoints' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from unset" -l cert -d 'Client certificate, if etcd requires one' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from unset" -l key -d 'Private key of the client certificate' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from unset" -l user -d 'User name for logging in to etcd' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from unset" -l password-file -d 'File that contains the etcd user\'s password' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from unset" -l fleet -d 'For all groups'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from unset" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from unset" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from unset" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from shared" -l endpoint -d 'Connect to this etcd endpoint instead of the local agent (repeatable, or separated by commas): http://HOST:PORT, or https://HOST:PORT with --cacert' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from shared" -l group -d 'Lock group (default: this machine\'s groups, or "default" with --endpoint; commands that act on a single group use this machine\'s first)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from shared" -l prefix -d 'Prefix of lockkeeper\'s keys in etcd; needs --endpoint' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from shared" -l cacert -d 'CA certificate for verifying etcd\'s certificate; needed for https endpoints' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from shared" -l cert -d 'Client certificate, if etcd requires one' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from shared" -l key -d 'Private key of the client certificate' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from shared" -l user -d 'User name for logging in to etcd' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from shared" -l password-file -d 'File that contains the etcd user\'s password' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from shared" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from shared" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from shared" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from help" -f -a "check" -d 'Validate the configuration, and print every error with its file, line and column'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from help" -f -a "show" -d 'Print every key with its effective value'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from help" -f -a "set" -d 'Set the windows, freezes or denied packages of a group or of the fleet'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from help" -f -a "unset" -d 'Remove a setting of a group or of the fleet'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from help" -f -a "shared" -d 'List the settings of all groups and of the fleet'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply wait rollback reboot rehearse run accept cancel allow quarantine send-need-reboot lock unlock set-max halt resume queue history nodes log report forecast metrics notify leave forget doctor init join migrate balancer slots channel windows config help" -f -a "status" -d 'Show what this machine is doing, and which machines hold the reboot lock'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply wait rollback reboot rehearse run accept cancel allow quarantine send-need-reboot lock unlock set-max halt resume queue history nodes log report forecast metrics notify leave forget doctor init join migrate balancer slots channel windows config help" -f -a "explain" -d 'Explain why this machine is, or is not, being updated or rebooted'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply wait rollback reboot rehearse run accept cancel allow quarantine send-need-reboot lock unlock set-max halt resume queue history nodes log report forecast metrics notify leave forget doctor init join migrate balancer slots channel windows config help" -f -a "healthy" -d 'Report whether this machine passed its health checks after the last update or reboot, and is still in service. If not, name the failures and exit with 1'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply wait rollback reboot rehearse run accept cancel allow quarantine send-need-reboot lock unlock set-max halt resume queue history nodes log report forecast metrics notify leave forget doctor init join migrate balancer slots channel windows config help" -f -a "check" -d 'Check for updates now, and stage them: download and verify them without installing'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply wait rollback reboot rehearse run accept cancel allow quarantine send-need-reboot lock unlock set-max halt resume queue history nodes log report forecast metrics notify leave forget doctor init join migrate balancer slots channel windows config help" -f -a "plan" -d 'Show the staged update, and which packages are kept back and why'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply wait rollback reboot rehearse run accept cancel allow quarantine send-need-reboot lock unlock set-max halt resume queue history nodes log report forecast metrics notify leave forget doctor init join migrate balancer slots channel windows config help" -f -a "stale" -d 'List services that use deleted or replaced files, and whether each needs a restart or a reboot. Works without the agent; only root sees all processes'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply wait rollback reboot rehearse run accept cancel allow quarantine send-need-reboot lock unlock set-max halt resume queue history nodes log report forecast metrics notify leave forget doctor init join migrate balancer slots channel windows config help" -f -a "workloads" -d 'Show what a reboot would do to each service and container: it comes back by itself, lockkeeper starts it, or it is lost. Exits with 1 if something would block an update'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply wait rollback reboot rehearse run accept cancel allow quarantine send-need-reboot lock unlock set-max halt resume queue history nodes log report forecast metrics notify leave forget doctor init join migrate balancer slots channel windows config help" -f -a "hooks" -d 'List the hooks that run at each point of an update. Exits with 1 if a hook cannot be run, or a drain is never undone'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply wait rollback reboot rehearse run accept cancel allow quarantine send-need-reboot lock unlock set-max halt resume queue history nodes log report forecast metrics notify leave forget doctor init join migrate balancer slots channel windows config help" -f -a "watch" -d 'Show the progress of staging and installing, until interrupted'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply wait rollback reboot rehearse run accept cancel allow quarantine send-need-reboot lock unlock set-max halt resume queue history nodes log report forecast metrics notify leave forget doctor init join migrate balancer slots channel windows config help" -f -a "apply" -d 'Install the staged update without waiting for a maintenance window, and reboot only if needed. Still takes a lock slot, drains the machine and checks its health'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply wait rollback reboot rehearse run accept cancel allow quarantine send-need-reboot lock unlock set-max halt resume queue history nodes log report forecast metrics notify leave forget doctor init join migrate balancer slots channel windows config help" -f -a "wait" -d 'Wait for the end of the last requested update, reboot or rollback, also after a reboot. If that has succeeded earlier, wait for the automatic cycle that is under way. Exits with 7 after an automatic rollback, and with 8 if the machine stays out of service'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply wait rollback reboot rehearse run accept cancel allow quarantine send-need-reboot lock unlock set-max halt resume queue history nodes log report forecast metrics notify leave forget doctor init join migrate balancer slots channel windows config help" -f -a "rollback" -d 'Roll back the last successful update: show what would change, then take a lock slot, drain, install the previous packages, images or snap, reboot if needed, and check health'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply wait rollback reboot rehearse run accept cancel allow quarantine send-need-reboot lock unlock set-max halt resume queue history nodes log report forecast metrics notify leave forget doctor init join migrate balancer slots channel windows config help" -f -a "reboot" -d 'Request a coordinated reboot: take a lock slot, install the staged update, reboot, and check health'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply wait rollback reboot rehearse run accept cancel allow quarantine send-need-reboot lock unlock set-max halt resume queue history nodes log report forecast metrics notify leave forget doctor init join migrate balancer slots channel windows config help" -f -a "rehearse" -d 'Request a coordinated reboot that installs nothing, to test what survives a reboot. Afterwards, `explain` lists the workloads that did not come back'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply wait rollback reboot rehearse run accept cancel allow quarantine send-need-reboot lock unlock set-max halt resume queue history nodes log report forecast metrics notify leave forget doctor init join migrate balancer slots channel windows config help" -f -a "run" -d 'Run a command under the reboot lock: take a slot, drain the machine, run the command, check health, and release the slot'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply wait rollback reboot rehearse run accept cancel allow quarantine send-need-reboot lock unlock set-max halt resume queue history nodes log report forecast metrics notify leave forget doctor init join migrate balancer slots channel windows config help" -f -a "accept" -d 'Accept this machine\'s state after a failed update or reboot: ignore missing workloads and failing checks, release the slot, and resume the group if this machine halted it. Between cycles, stop counting what keeps this machine out of service'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply wait rollback reboot rehearse run accept cancel allow quarantine send-need-reboot lock unlock set-max halt resume queue history nodes log report forecast metrics notify leave forget doctor init join migrate balancer slots channel windows config help" -f -a "cancel" -d 'Cancel a requested update, reboot or rollback, or a cycle that has not changed anything yet'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply wait rollback reboot rehearse run accept cancel allow quarantine send-need-reboot lock unlock set-max halt resume queue history nodes log report forecast metrics notify leave forget doctor init join migrate balancer slots channel windows config help" -f -a "allow" -d 'Allow a failed or rolled-back release, plan, package or container image to be tried again, approve an update that converts data or the model of a Compose project, or confirm that an upgrade to a new distribution release is complete. Then check for updates. A quarantine is lifted for all machines'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply wait rollback reboot rehearse run accept cancel allow quarantine send-need-reboot lock unlock set-max halt resume queue history nodes log report forecast metrics notify leave forget doctor init join migrate balancer slots channel windows config help" -f -a "quarantine" -d 'List the versions that no machine installs, because they have failed on one. Add and lift entries for the whole fleet'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply wait rollback reboot rehearse run accept cancel allow quarantine send-need-reboot lock unlock set-max halt resume queue history nodes log report forecast metrics notify leave forget doctor init join migrate balancer slots channel windows config help" -f -a "send-need-reboot" -d 'Act as if an update needed a reboot: run the full update cycle, once this machine has a maintenance window and a lock slot'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply wait rollback reboot rehearse run accept cancel allow quarantine send-need-reboot lock unlock set-max halt resume queue history nodes log report forecast metrics notify leave forget doctor init join migrate balancer slots channel windows config help" -f -a "lock" -d 'Take a slot of the reboot lock manually, for this machine or another'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply wait rollback reboot rehearse run accept cancel allow quarantine send-need-reboot lock unlock set-max halt resume queue history nodes log report forecast metrics notify leave forget doctor init join migrate balancer slots channel windows config help" -f -a "unlock" -d 'Release a machine\'s lock slots, in all groups or in one. A running installation continues, but the machine will not reboot. First check with `status` that the machine is back, or permanently gone'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply wait rollback reboot rehearse run accept cancel allow quarantine send-need-reboot lock unlock set-max halt resume queue history nodes log report forecast metrics notify leave forget doctor init join migrate balancer slots channel windows config help" -f -a "set-max" -d 'Set how many machines of a group may be down at once'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply wait rollback reboot rehearse run accept cancel allow quarantine send-need-reboot lock unlock set-max halt resume queue history nodes log report forecast metrics notify leave forget doctor init join migrate balancer slots channel windows config help" -f -a "halt" -d 'Halt updates and reboots in this machine\'s groups, or in one group: no machine gets a slot until `resume`. Fails if the halt would not reach the rest of the fleet'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply wait rollback reboot rehearse run accept cancel allow quarantine send-need-reboot lock unlock set-max halt resume queue history nodes log report forecast metrics notify leave forget doctor init join migrate balancer slots channel windows config help" -f -a "resume" -d 'Lift a halt of this machine\'s groups, or of one group, and print the halts that remain. An administrator\'s halt is lifted first; a halt caused by a failed update is lifted only if there is no other. Quarantined versions stay quarantined'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply wait rollback reboot rehearse run accept cancel allow quarantine send-need-reboot lock unlock set-max halt resume queue history nodes log report forecast metrics notify leave forget doctor init join migrate balancer slots channel windows config help" -f -a "queue" -d 'List the machines that are waiting for a lock slot, in queue order'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply wait rollback reboot rehearse run accept cancel allow quarantine send-need-reboot lock unlock set-max halt resume queue history nodes log report forecast metrics notify leave forget doctor init join migrate balancer slots channel windows config help" -f -a "history" -d 'Show a group\'s history of locks, unlocks and halts, with who made each change and why'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply wait rollback reboot rehearse run accept cancel allow quarantine send-need-reboot lock unlock set-max halt resume queue history nodes log report forecast metrics notify leave forget doctor init join migrate balancer slots channel windows config help" -f -a "nodes" -d 'List the machines of the fleet and what each is doing'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply wait rollback reboot rehearse run accept cancel allow quarantine send-need-reboot lock unlock set-max halt resume queue history nodes log report forecast metrics notify leave forget doctor init join migrate balancer slots channel windows config help" -f -a "log" -d 'Show this machine\'s updates and reboots of the last year, with versions, CVE ids and outcomes'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply wait rollback reboot rehearse run accept cancel allow quarantine send-need-reboot lock unlock set-max halt resume queue history nodes log report forecast metrics notify leave forget doctor init join migrate balancer slots channel windows config help" -f -a "report" -d 'Report each machine\'s patch status, and how long its security updates took. Needs root or the group lockkeeper'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply wait rollback reboot rehearse run accept cancel allow quarantine send-need-reboot lock unlock set-max halt resume queue history nodes log report forecast metrics notify leave forget doctor init join migrate balancer slots channel windows config help" -f -a "forecast" -d 'Forecast which machines will be out of service, and when'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply wait rollback reboot rehearse run accept cancel allow quarantine send-need-reboot lock unlock set-max halt resume queue history nodes log report forecast metrics notify leave forget doctor init join migrate balancer slots channel windows config help" -f -a "metrics" -d 'Print this machine\'s metrics in the Prometheus text format'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply wait rollback reboot rehearse run accept cancel allow quarantine send-need-reboot lock unlock set-max halt resume queue history nodes log report forecast metrics notify leave forget doctor init join migrate balancer slots channel windows config help" -f -a "notify" -d 'Test the configured notifications: webhook, mail and ping. Exits with 1 if one of them fails'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply wait rollback reboot rehearse run accept cancel allow quarantine send-need-reboot lock unlock set-max halt resume queue history nodes log report forecast metrics notify leave forget doctor init join migrate balancer slots channel windows config help" -f -a "leave" -d 'Remove this machine from its fleet: stop the agent, release its slot and its place in the queue, and delete its node record. It installs nothing until it joins again, unless this runs during a shutdown. Exits with 1, and keeps the slot, if an update is unfinished'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply wait rollback reboot rehearse run accept cancel allow quarantine send-need-reboot lock unlock set-max halt resume queue history nodes log report forecast metrics notify leave forget doctor init join migrate balancer slots channel windows config help" -f -a "forget" -d 'Remove another machine that is gone for good: release its slots, and delete its record'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply wait rollback reboot rehearse run accept cancel allow quarantine send-need-reboot lock unlock set-max halt resume queue history nodes log report forecast metrics notify leave forget doctor init join migrate balancer slots channel windows config help" -f -a "doctor" -d 'Diagnose problems with this machine, the lock and etcd, and suggest fixes. Exits with 6 if something needs attention'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply wait rollback reboot rehearse run accept cancel allow quarantine send-need-reboot lock unlock set-max halt resume queue history nodes log report forecast metrics notify leave forget doctor init join migrate balancer slots channel windows config help" -f -a "init" -d 'Set up this machine to update itself, and check for updates. Asks a few questions on a terminal. Needs root; safe to run again'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply wait rollback reboot rehearse run accept cancel allow quarantine send-need-reboot lock unlock set-max halt resume queue history nodes log report forecast metrics notify leave forget doctor init join migrate balancer slots channel windows config help" -f -a "join" -d 'Join a fleet, by its hub\'s join string or its etcd, and check for updates. Tests the connection before it changes anything. Needs root; safe to run again'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply wait rollback reboot rehearse run accept cancel allow quarantine send-need-reboot lock unlock set-max halt resume queue history nodes log report forecast metrics notify leave forget doctor init join migrate balancer slots channel windows config help" -f -a "migrate" -d 'Import another program\'s settings, or the slot limits and holders of its lock groups. A group that cannot be imported completely is left unchanged. Safe to run again'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply wait rollback reboot rehearse run accept cancel allow quarantine send-need-reboot lock unlock set-max halt resume queue history nodes log report forecast metrics notify leave forget doctor init join migrate balancer slots channel windows config help" -f -a "balancer" -d 'Keep a load balancer\'s configuration in sync with the machines in service, using confd templates. Runs until stopped'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply wait rollback reboot rehearse run accept cancel allow quarantine send-need-reboot lock unlock set-max halt resume queue history nodes log report forecast metrics notify leave forget doctor init join migrate balancer slots channel windows config help" -f -a "slots" -d 'Manage image slots: complete system images that are booted once, and rolled back unless confirmed. Needs root'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply wait rollback reboot rehearse run accept cancel allow quarantine send-need-reboot lock unlock set-max halt resume queue history nodes log report forecast metrics notify leave forget doctor init join migrate balancer slots channel windows config help" -f -a "channel" -d 'Create, publish and inspect release channels'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply wait rollback reboot rehearse run accept cancel allow quarantine send-need-reboot lock unlock set-max halt resume queue history nodes log report forecast metrics notify leave forget doctor init join migrate balancer slots channel windows config help" -f -a "windows" -d 'Show whether a maintenance window is open, and when the next ones open'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply wait rollback reboot rehearse run accept cancel allow quarantine send-need-reboot lock unlock set-max halt resume queue history nodes log report forecast metrics notify leave forget doctor init join migrate balancer slots channel windows config help" -f -a "config" -d 'Check or show the configuration, or change that of a group or the fleet'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply wait rollback reboot rehearse run accept cancel allow quarantine send-need-reboot lock unlock set-max halt resume queue history nodes log report forecast metrics notify leave forget doctor init join migrate balancer slots channel windows config help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from hooks" -f -a "enable" -d 'Link a shipped drain at all its hook points'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from hooks" -f -a "disable" -d 'Remove all links to a shipped drain'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from quarantine" -f -a "add" -d 'Keep every machine from installing these versions. Machines that have them keep them'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from quarantine" -f -a "lift" -d 'Let the machines install quarantined versions again, from their next check on'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from migrate" -f -a "locksmith" -d 'Import the lock of locksmith (Flatcar\'s reboot manager) through etcd\'s v2 API. Stop every locksmithd first'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from migrate" -f -a "airlock" -d 'Import the lock of airlock through etcd\'s v3 API. Stop airlock first'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from migrate" -f -a "unattended-upgrades" -d 'Translate the configuration of unattended-upgrades into a file in /etc/lockkeeper/conf.d, and list the options that have no equivalent'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from slots" -f -a "adopt" -d 'Prepare this machine for image slots. Without --yes, only show whether that is possible and what would change'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from slots" -f -a "abandon" -d 'Undo `adopt`, and delete the image slots with all their contents'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from slots" -f -a "stage" -d 'Write an image into the free image slot'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from slots" -f -a "try" -d 'Boot an image slot once. Unless it is confirmed, the boot after that returns to the current default'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from slots" -f -a "offer" -d 'Hand an image slot to the update cycle, which boots it in a maintenance window, under the reboot lock, and keeps it if the machine is healthy'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from slots" -f -a "confirm" -d 'Make the running image slot the default for future boots'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from slots" -f -a "leave" -d 'Make this machine\'s own system, rather than an image slot, the default again'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from channel" -f -a "init" -d 'Create new signing keys and empty channels'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from channel" -f -a "run" -d 'Do the timer\'s routine once: make a release from the archives, promote, prune, sign and publish'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from channel" -f -a "create" -d 'Add an empty channel, open one that has ended, or set how often its machines check'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from channel" -f -a "rename" -d 'Rename a channel. Its followers keep getting its releases, and are told of the new name'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from channel" -f -a "end" -d 'End a channel: it gets no more releases, and its followers report a problem'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from channel" -f -a "set" -d 'Print this machine\'s installed packages as JSON, for use with `add --set`'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from channel" -f -a "add" -d 'Add a new release to a channel'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from channel" -f -a "promote" -d 'Copy a release from one channel to another, with the same conditions, unless that would skip a barrier'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from channel" -f -a "rollout" -d 'Pause or resume a rollout, or set the share of machines that it reaches'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from channel" -f -a "recall" -d 'Withdraw a release: machines discard it if it is staged, and no longer install it'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from channel" -f -a "lift-barrier" -d 'Remove a release\'s barrier, so that machines no longer have to install it before a later release'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from channel" -f -a "remove" -d 'Remove an old release, unless a machine or a recall may need it'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from channel" -f -a "prune" -d 'Remove all old releases that no machine or recall needs'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from channel" -f -a "show" -d 'List each channel\'s releases, the machines that run them, and when the signatures expire'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from channel" -f -a "refresh" -d 'Renew the channel\'s signatures before they expire. Needs only the online key'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from channel" -f -a "renew-root" -d 'Sign a new root, before the current one expires or to rotate keys. Machines that trust the old root accept the new one'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from channel" -f -a "pull" -d 'Replace this directory\'s channels with the published ones: to get a colleague\'s changes, or to start again from a backup of the keys'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from channel" -f -a "verify" -d 'Download a channel\'s metadata and verify all of it, as a machine would'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from channel" -f -a "publish" -d 'Upload the channel to the directory, server or bucket that serves it'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from channel" -f -a "mirror" -d 'Verify a channel and copy it to a local mirror. Run this again to update the mirror'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from config" -f -a "check" -d 'Validate the configuration, and print every error with its file, line and column'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from config" -f -a "show" -d 'Print every key with its effective value'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from config" -f -a "set" -d 'Set the windows, freezes or denied packages of a group or of the fleet'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from config" -f -a "unset" -d 'Remove a setting of a group or of the fleet'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from config" -f -a "shared" -d 'List the settings of all groups and of the fleet'
