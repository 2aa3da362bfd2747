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
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "status" -d 'Show who holds the lock, and what this machine is doing'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "explain" -d 'Say why this machine is, or is not, being updated or rebooted'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "healthy" -d 'Say whether this machine passed its health checks after the last update or reboot. If not, name what fails and exit with 1'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "check" -d 'Look for updates now, and stage what is found'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "stage" -d 'Look for updates now, and stage what is found'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "plan" -d 'Show what the last check has staged, what it kept back, and why'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "stale" -d 'List services that use deleted or replaced files, and what will be done about each. Needs no agent; only root sees all processes'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "workloads" -d 'Show what a reboot would do to each service and container: it comes back by itself, lockkeeper starts it, or it is lost. Exits with 1 if something would block an update'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "hooks" -d 'List the hooks for each point of an update. Exits with 1 if one cannot be run'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "watch" -d 'Show the progress of staging and installing, until interrupted'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "apply" -d 'Install the staged update without waiting for a maintenance window, and reboot only if needed. Still takes a slot, drains the machine and checks its health'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "rollback" -d 'Roll back the last successful update: show what would change, then take a slot, drain, install the earlier packages, reboot if needed, and check health'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "reboot" -d 'Reboot this machine in its turn: take a slot, apply what is staged, reboot, verify'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "rehearse" -d 'Reboot this machine in its turn and install nothing, to see what survives a reboot: `explain` says afterwards what did not come back'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "run" -d 'Run a command in this machine\'s turn: take a slot, drain, run it, check health, give the slot back'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "accept" -d 'Accept this machine\'s state after a failed update or reboot: ignore what is missing or failing, give the slot back, and resume the group if this machine halted it'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "cancel" -d 'Cancel a requested reboot or rollback that has not begun'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "allow" -d 'Try a failed or rolled-back release, plan, package or container image again, or confirm that an upgrade to a new distribution release is complete. Then check for updates'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "send-need-reboot" -d 'Act as if an update needed a reboot: run the whole cycle, in this machine\'s turn and window'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "lock" -d 'Take a slot of the reboot lock by hand, for this node or another'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "unlock" -d 'Free a machine\'s slots, in all groups or in one. A running installation goes on, but the machine will not reboot. Check with `status` first that it is back, or gone for good'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "set-max" -d 'Change how many nodes may be down at once'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "halt" -d 'Halt this machine\'s groups, or one: no machine gets a slot until `resume`. Fails if the halt would not reach the fleet'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "resume" -d 'Lift a halt of this machine\'s groups, or of one, and print which halts remain. An admin\'s halt is lifted first; the halt of a failed update only if there is no other'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "queue" -d 'List the machines that wait for a slot, in order'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "history" -d 'Show who locked, unlocked or halted what, and why'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "nodes" -d 'All nodes of the fleet and what each does'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "forecast" -d 'Forecast which machines will be out of service when'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "metrics" -d 'Print this machine\'s metrics for Prometheus'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "notify" -d 'Test the configured webhook, mail and ping. Exits with 1 if one of them fails'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "leave" -d 'Remove this machine from its fleet: stop the agent, give back its slot and its place in the queue, and delete its record. Starting the agent joins again. Exits with 1, and keeps the slot, if an update is half done'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "doctor" -d 'Find problems with this machine, the lock and etcd, and say how to fix them. Exits with 6 if something needs attention'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "migrate" -d 'Import another program\'s settings, or the limit and holders of its lock groups. A group that cannot be imported whole is left unchanged. Safe to run again'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "balancer" -d 'Keep a load balancer\'s configuration in step with the machines in service, using confd\'s templates. Runs until stopped'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "slots" -d 'Manage image slots: whole systems that are booted once, and rolled back unless confirmed. Needs root'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "channel" -d 'Create, publish and inspect release channels'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "windows" -d 'Show whether a maintenance window is open, and when the next ones are'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "config" -d 'Check or show the configuration'
complete -c rebootctl -n "__fish_rebootctl_needs_command" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand status" -l format -d 'Print in another program\'s format' -r -f -a "locksmith\t'As `locksmithctl status` prints it, byte for byte'"
complete -c rebootctl -n "__fish_rebootctl_using_subcommand status" -l endpoint -d 'Go straight to etcd here instead of asking the agent (repeatable): http://HOST:PORT, or https://HOST:PORT with --cacert' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand status" -l group -d 'Lock group (default: this node\'s, or "default" with --endpoint; where only one can be meant, this node\'s first)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand status" -l prefix -d 'Key prefix, with --endpoint' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand status" -l cacert -d 'Certificate of the CA that signed etcd\'s, for https endpoints' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand status" -l cert -d 'Client certificate, if etcd wants one' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand status" -l key -d 'Its private key' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand status" -l user -d 'User of etcd' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand status" -l password-file -d 'File with the user\'s password' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand status" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand status" -l brief -d 'Print the login message: at most two lines about a running or failed update, a halt or a pending reboot. Usually empty'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand status" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand status" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand explain" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand explain" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand explain" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand healthy" -l wait -d 'Wait up to this long for the result ("10m")' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand healthy" -l this-boot -d 'Do not wait for a reboot that was asked for and has not begun'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand healthy" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand healthy" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand check" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand check" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand check" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand stage" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand stage" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand stage" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand plan" -l changelog -d 'Show the changelogs of the staged packages, or of one' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand plan" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand plan" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand plan" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand stale" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand stale" -l names -d 'Print only the units\' names, one per line, without asking systemd'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand stale" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand stale" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand workloads" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand workloads" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand workloads" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand hooks" -l config-root -d 'Root of the configuration tree' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand hooks" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand hooks" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand hooks" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand watch" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand watch" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand apply" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand apply" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand rollback" -l dry-run -d 'Only show what would change'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand rollback" -s y -l yes -d 'Do not ask for confirmation. Required without a terminal, and with --json'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand rollback" -l now -d 'Do not wait for a maintenance window. Still waits for a slot'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand rollback" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand rollback" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand rollback" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand reboot" -l now -d 'Do not wait for a maintenance window. Still waits for a slot'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand reboot" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand reboot" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand rehearse" -l now -d 'Do not wait for a maintenance window. Still waits for a slot'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand rehearse" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand rehearse" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand run" -l reason -d 'What other machines are told (default: the program\'s name)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand run" -l timeout -d 'Give up if the command cannot begin within this time ("30m")' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand run" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand run" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand accept" -l reason -d 'Why; `explain` shows it afterwards' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand accept" -l allow -d 'Let the update that failed be tried here again'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand accept" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand accept" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand accept" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand cancel" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand cancel" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand allow" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand allow" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand allow" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand send-need-reboot" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand send-need-reboot" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand lock" -l reason -d 'Why; shown to everyone who waits' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand lock" -l expected -d 'How long the slot should be needed ("2h"): it is marked as overdue after that' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand lock" -l endpoint -d 'Go straight to etcd here instead of asking the agent (repeatable): http://HOST:PORT, or https://HOST:PORT with --cacert' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand lock" -l group -d 'Lock group (default: this node\'s, or "default" with --endpoint; where only one can be meant, this node\'s first)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand lock" -l prefix -d 'Key prefix, with --endpoint' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand lock" -l cacert -d 'Certificate of the CA that signed etcd\'s, for https endpoints' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand lock" -l cert -d 'Client certificate, if etcd wants one' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand lock" -l key -d 'Its private key' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand lock" -l user -d 'User of etcd' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand lock" -l password-file -d 'File with the user\'s password' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand lock" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand lock" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand unlock" -l reason -d 'Why, for the history' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand unlock" -l endpoint -d 'Go straight to etcd here instead of asking the agent (repeatable): http://HOST:PORT, or https://HOST:PORT with --cacert' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand unlock" -l group -d 'Lock group (default: this node\'s, or "default" with --endpoint; where only one can be meant, this node\'s first)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand unlock" -l prefix -d 'Key prefix, with --endpoint' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand unlock" -l cacert -d 'Certificate of the CA that signed etcd\'s, for https endpoints' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand unlock" -l cert -d 'Client certificate, if etcd wants one' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand unlock" -l key -d 'Its private key' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand unlock" -l user -d 'User of etcd' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand unlock" -l password-file -d 'File with the user\'s password' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand unlock" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand unlock" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand set-max" -l endpoint -d 'Go straight to etcd here instead of asking the agent (repeatable): http://HOST:PORT, or https://HOST:PORT with --cacert' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand set-max" -l group -d 'Lock group (default: this node\'s, or "default" with --endpoint; where only one can be meant, this node\'s first)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand set-max" -l prefix -d 'Key prefix, with --endpoint' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand set-max" -l cacert -d 'Certificate of the CA that signed etcd\'s, for https endpoints' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand set-max" -l cert -d 'Client certificate, if etcd wants one' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand set-max" -l key -d 'Its private key' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand set-max" -l user -d 'User of etcd' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand set-max" -l password-file -d 'File with the user\'s password' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand set-max" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand set-max" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand halt" -l reason -d 'Why; shown to everyone' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand halt" -l for -d 'End the halt by itself after this time ("2d"), by the lock store\'s clock' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand halt" -l endpoint -d 'Go straight to etcd here instead of asking the agent (repeatable): http://HOST:PORT, or https://HOST:PORT with --cacert' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand halt" -l group -d 'Lock group (default: this node\'s, or "default" with --endpoint; where only one can be meant, this node\'s first)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand halt" -l prefix -d 'Key prefix, with --endpoint' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand halt" -l cacert -d 'Certificate of the CA that signed etcd\'s, for https endpoints' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand halt" -l cert -d 'Client certificate, if etcd wants one' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand halt" -l key -d 'Its private key' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand halt" -l user -d 'User of etcd' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand halt" -l password-file -d 'File with the user\'s password' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand halt" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand halt" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand resume" -l reason -d 'Why, for the history' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand resume" -l endpoint -d 'Go straight to etcd here instead of asking the agent (repeatable): http://HOST:PORT, or https://HOST:PORT with --cacert' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand resume" -l group -d 'Lock group (default: this node\'s, or "default" with --endpoint; where only one can be meant, this node\'s first)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand resume" -l prefix -d 'Key prefix, with --endpoint' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand resume" -l cacert -d 'Certificate of the CA that signed etcd\'s, for https endpoints' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand resume" -l cert -d 'Client certificate, if etcd wants one' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand resume" -l key -d 'Its private key' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand resume" -l user -d 'User of etcd' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand resume" -l password-file -d 'File with the user\'s password' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand resume" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand resume" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand queue" -l endpoint -d 'Go straight to etcd here instead of asking the agent (repeatable): http://HOST:PORT, or https://HOST:PORT with --cacert' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand queue" -l group -d 'Lock group (default: this node\'s, or "default" with --endpoint; where only one can be meant, this node\'s first)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand queue" -l prefix -d 'Key prefix, with --endpoint' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand queue" -l cacert -d 'Certificate of the CA that signed etcd\'s, for https endpoints' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand queue" -l cert -d 'Client certificate, if etcd wants one' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand queue" -l key -d 'Its private key' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand queue" -l user -d 'User of etcd' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand queue" -l password-file -d 'File with the user\'s password' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand queue" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand queue" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand queue" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand history" -l endpoint -d 'Go straight to etcd here instead of asking the agent (repeatable): http://HOST:PORT, or https://HOST:PORT with --cacert' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand history" -l group -d 'Lock group (default: this node\'s, or "default" with --endpoint; where only one can be meant, this node\'s first)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand history" -l prefix -d 'Key prefix, with --endpoint' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand history" -l cacert -d 'Certificate of the CA that signed etcd\'s, for https endpoints' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand history" -l cert -d 'Client certificate, if etcd wants one' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand history" -l key -d 'Its private key' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand history" -l user -d 'User of etcd' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand history" -l password-file -d 'File with the user\'s password' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand history" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand history" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand history" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand nodes" -l verdict -d 'Only machines with this verdict: a code from `explain`, "not-heard", or "unknown" for old agents' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand nodes" -l sort -d 'Sort by name, verdict, group, staged (most first), checked (oldest first) or waiting (longest first)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand nodes" -l endpoint -d 'Go straight to etcd here instead of asking the agent (repeatable): http://HOST:PORT, or https://HOST:PORT with --cacert' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand nodes" -l group -d 'Lock group (default: this node\'s, or "default" with --endpoint; where only one can be meant, this node\'s first)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand nodes" -l prefix -d 'Key prefix, with --endpoint' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand nodes" -l cacert -d 'Certificate of the CA that signed etcd\'s, for https endpoints' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand nodes" -l cert -d 'Client certificate, if etcd wants one' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand nodes" -l key -d 'Its private key' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand nodes" -l user -d 'User of etcd' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand nodes" -l password-file -d 'File with the user\'s password' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand nodes" -s l -l long -d 'Show groups, verdict, staged and kept-back packages, pending reboot and last check'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand nodes" -l watch -d 'Print the list again whenever it changes, until interrupted; with --json, one line each time'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand nodes" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand nodes" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand nodes" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand forecast" -l until -d 'How far to look ahead: a duration ("3d") or a time ("2027-01-08 18:00")' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand forecast" -l endpoint -d 'Go straight to etcd here instead of asking the agent (repeatable): http://HOST:PORT, or https://HOST:PORT with --cacert' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand forecast" -l group -d 'Lock group (default: this node\'s, or "default" with --endpoint; where only one can be meant, this node\'s first)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand forecast" -l prefix -d 'Key prefix, with --endpoint' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand forecast" -l cacert -d 'Certificate of the CA that signed etcd\'s, for https endpoints' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand forecast" -l cert -d 'Client certificate, if etcd wants one' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand forecast" -l key -d 'Its private key' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand forecast" -l user -d 'User of etcd' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand forecast" -l password-file -d 'File with the user\'s password' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand forecast" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand forecast" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand forecast" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand metrics" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand metrics" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand notify" -l test -d 'Send a test message now'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand notify" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand notify" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand leave" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand leave" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand doctor" -l config-root -d 'Root of the configuration tree, and of the system that is looked at' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand doctor" -l apt-config -d 'What apt reads before anything else' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand doctor" -l endpoint -d 'Go straight to etcd here instead of asking the agent (repeatable): http://HOST:PORT, or https://HOST:PORT with --cacert' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand doctor" -l group -d 'Lock group (default: this node\'s, or "default" with --endpoint; where only one can be meant, this node\'s first)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand doctor" -l prefix -d 'Key prefix, with --endpoint' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand doctor" -l cacert -d 'Certificate of the CA that signed etcd\'s, for https endpoints' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand doctor" -l cert -d 'Client certificate, if etcd wants one' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand doctor" -l key -d 'Its private key' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand doctor" -l user -d 'User of etcd' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand doctor" -l password-file -d 'File with the user\'s password' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand doctor" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand doctor" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand doctor" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and not __fish_seen_subcommand_from locksmith airlock unattended-upgrades help" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and not __fish_seen_subcommand_from locksmith airlock unattended-upgrades help" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and not __fish_seen_subcommand_from locksmith airlock unattended-upgrades help" -f -a "locksmith" -d 'From locksmith (Flatcar\'s reboot manager): etcd\'s v2 API. Stop every locksmithd first'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and not __fish_seen_subcommand_from locksmith airlock unattended-upgrades help" -f -a "airlock" -d 'From airlock: etcd\'s v3 API. Stop airlock first'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and not __fish_seen_subcommand_from locksmith airlock unattended-upgrades help" -f -a "unattended-upgrades" -d 'From unattended-upgrades: writes what its configuration means as a file in /etc/lockkeeper/conf.d, and lists what has no equivalent'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and not __fish_seen_subcommand_from locksmith airlock unattended-upgrades help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from locksmith" -l endpoint -d 'The etcd of the other program (repeatable). It is only read' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from locksmith" -l group -d 'Only this group (the one without a name is "default")' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from locksmith" -l cacert -d 'Certificate of the CA that signed etcd\'s, for https endpoints' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from locksmith" -l cert -d 'Client certificate, if etcd wants one' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from locksmith" -l key -d 'Its private key' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from locksmith" -l user -d 'User of etcd' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from locksmith" -l password-file -d 'File with the user\'s password' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from locksmith" -l config-root -d 'Root of the configuration tree' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from locksmith" -l dry-run -d 'Show what would be done, and change nothing'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from locksmith" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from locksmith" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from locksmith" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from airlock" -l endpoint -d 'The etcd of the other program (repeatable). It is only read' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from airlock" -l group -d 'Only this group (the one without a name is "default")' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from airlock" -l cacert -d 'Certificate of the CA that signed etcd\'s, for https endpoints' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from airlock" -l cert -d 'Client certificate, if etcd wants one' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from airlock" -l key -d 'Its private key' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from airlock" -l user -d 'User of etcd' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from airlock" -l password-file -d 'File with the user\'s password' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from airlock" -l config-root -d 'Root of the configuration tree' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from airlock" -l dry-run -d 'Show what would be done, and change nothing'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from airlock" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from airlock" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from airlock" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from unattended-upgrades" -l config-root -d 'Root of the configuration tree' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from unattended-upgrades" -l apt-config -d 'What apt reads before anything else' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from unattended-upgrades" -l dry-run -d 'Show what would be done, and change nothing'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from unattended-upgrades" -l switch-over -d 'Also disable unattended-upgrades, with a file in apt.conf.d that you can remove again'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from unattended-upgrades" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from unattended-upgrades" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from unattended-upgrades" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from help" -f -a "locksmith" -d 'From locksmith (Flatcar\'s reboot manager): etcd\'s v2 API. Stop every locksmithd first'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from help" -f -a "airlock" -d 'From airlock: etcd\'s v3 API. Stop airlock first'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from help" -f -a "unattended-upgrades" -d 'From unattended-upgrades: writes what its configuration means as a file in /etc/lockkeeper/conf.d, and lists what has no equivalent'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand migrate; and __fish_seen_subcommand_from help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand balancer" -l confdir -d 'Folder with conf.d/*.toml and templates/' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand balancer" -l prefix -d 'Key prefix, instead of what each resource says' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand balancer" -l endpoint -d 'The etcd to read (repeatable; default: the one in this machine\'s configuration)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand balancer" -l cacert -d 'Certificate of the CA that signed etcd\'s, for https endpoints' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand balancer" -l cert -d 'Client certificate, if etcd wants one' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand balancer" -l key -d 'Its private key' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand balancer" -l user -d 'User of etcd' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand balancer" -l password-file -d 'File with the user\'s password' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand balancer" -l config-root -d 'Root of the configuration tree' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand balancer" -l onetime -d 'Update the files once; exit with 1 if one cannot be updated'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand balancer" -l any-values -d 'Accept values other than plain words. Anyone who can write those keys can then put anything into the files'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand balancer" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand balancer" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and not __fish_seen_subcommand_from adopt abandon stage try offer confirm leave help" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and not __fish_seen_subcommand_from adopt abandon stage try offer confirm leave help" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and not __fish_seen_subcommand_from adopt abandon stage try offer confirm leave help" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and not __fish_seen_subcommand_from adopt abandon stage try offer confirm leave help" -f -a "adopt" -d 'Prepare this machine for image slots. Without --yes, only show what would change and whether it can'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and not __fish_seen_subcommand_from adopt abandon stage try offer confirm leave help" -f -a "abandon" -d 'Undo `adopt`, and remove the slots with all that is in them'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and not __fish_seen_subcommand_from adopt abandon stage try offer confirm leave help" -f -a "stage" -d 'Write an image into the slot that is free'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and not __fish_seen_subcommand_from adopt abandon stage try offer confirm leave help" -f -a "try" -d 'Boot an image slot once. Unless it is confirmed, the boot after that returns to the current default'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and not __fish_seen_subcommand_from adopt abandon stage try offer confirm leave help" -f -a "offer" -d 'Hand an image slot to the update cycle, which tries it in a window, under the lock, and keeps it if the machine is healthy'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and not __fish_seen_subcommand_from adopt abandon stage try offer confirm leave help" -f -a "confirm" -d 'Make the running image slot the default'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and not __fish_seen_subcommand_from adopt abandon stage try offer confirm leave help" -f -a "leave" -d 'Make this machine\'s own system the default again'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and not __fish_seen_subcommand_from adopt abandon stage try offer confirm leave help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from adopt" -l yes -d 'Do it'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from adopt" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from adopt" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from abandon" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from abandon" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from stage" -l sha256 -d 'Its SHA-256 in hex, from where the image is published' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from stage" -l again -d 'Accept an image that has failed before'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from stage" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from stage" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from try" -l again -d 'Accept an image slot that has failed before'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from try" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from try" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from offer" -l withdraw -d 'Withdraw the offer'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from offer" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from offer" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from confirm" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from confirm" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from leave" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from leave" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from help" -f -a "adopt" -d 'Prepare this machine for image slots. Without --yes, only show what would change and whether it can'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from help" -f -a "abandon" -d 'Undo `adopt`, and remove the slots with all that is in them'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from help" -f -a "stage" -d 'Write an image into the slot that is free'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from help" -f -a "try" -d 'Boot an image slot once. Unless it is confirmed, the boot after that returns to the current default'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from help" -f -a "offer" -d 'Hand an image slot to the update cycle, which tries it in a window, under the lock, and keeps it if the machine is healthy'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from help" -f -a "confirm" -d 'Make the running image slot the default'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from help" -f -a "leave" -d 'Make this machine\'s own system the default again'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand slots; and __fish_seen_subcommand_from help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and not __fish_seen_subcommand_from init set add promote rollout recall lift-barrier show refresh renew-root verify publish mirror help" -s C -l folder -d 'The channel\'s folder, with its keys and what is published' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and not __fish_seen_subcommand_from init set add promote rollout recall lift-barrier show refresh renew-root verify publish mirror help" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and not __fish_seen_subcommand_from init set add promote rollout recall lift-barrier show refresh renew-root verify publish mirror help" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and not __fish_seen_subcommand_from init set add promote rollout recall lift-barrier show refresh renew-root verify publish mirror help" -f -a "init" -d 'Create new keys and empty channels'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and not __fish_seen_subcommand_from init set add promote rollout recall lift-barrier show refresh renew-root verify publish mirror help" -f -a "set" -d 'Print the packages of this machine, as a release has them'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and not __fish_seen_subcommand_from init set add promote rollout recall lift-barrier show refresh renew-root verify publish mirror help" -f -a "add" -d 'Put a release into a channel'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and not __fish_seen_subcommand_from init set add promote rollout recall lift-barrier show refresh renew-root verify publish mirror help" -f -a "promote" -d 'Put a release of one channel into another, on the same conditions'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and not __fish_seen_subcommand_from init set add promote rollout recall lift-barrier show refresh renew-root verify publish mirror help" -f -a "rollout" -d 'Pause or resume a rollout, or set its share'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and not __fish_seen_subcommand_from init set add promote rollout recall lift-barrier show refresh renew-root verify publish mirror help" -f -a "recall" -d 'Withdraw a release: machines discard it if it is staged, and no longer install it'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and not __fish_seen_subcommand_from init set add promote rollout recall lift-barrier show refresh renew-root verify publish mirror help" -f -a "lift-barrier" -d 'Let nodes pass a barrier: they need not run it any more to get a later release'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and not __fish_seen_subcommand_from init set add promote rollout recall lift-barrier show refresh renew-root verify publish mirror help" -f -a "show" -d 'List each channel\'s releases'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and not __fish_seen_subcommand_from init set add promote rollout recall lift-barrier show refresh renew-root verify publish mirror help" -f -a "refresh" -d 'Renew the channel\'s signatures before they expire. Needs only the online key'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and not __fish_seen_subcommand_from init set add promote rollout recall lift-barrier show refresh renew-root verify publish mirror help" -f -a "renew-root" -d 'Sign a new root, before this one expires or to change keys. Machines that trust the old one follow'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and not __fish_seen_subcommand_from init set add promote rollout recall lift-barrier show refresh renew-root verify publish mirror help" -f -a "verify" -d 'Fetch a channel and check all of it, as a node would'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and not __fish_seen_subcommand_from init set add promote rollout recall lift-barrier show refresh renew-root verify publish mirror help" -f -a "publish" -d 'Upload the channel to the place that serves it'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and not __fish_seen_subcommand_from init set add promote rollout recall lift-barrier show refresh renew-root verify publish mirror help" -f -a "mirror" -d 'Verify and copy a channel for others to fetch. Run it again to update the copy'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and not __fish_seen_subcommand_from init set add promote rollout recall lift-barrier show refresh renew-root verify publish mirror help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from init" -l root-keys -d 'How many keys the root has' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from init" -l threshold -d 'How many of them must sign a new root' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from init" -s C -l folder -d 'The channel\'s folder, with its keys and what is published' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from init" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from init" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from set" -s C -l folder -d 'The channel\'s folder, with its keys and what is published' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from set" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from set" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from add" -l to -d 'The channel that gets it' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from add" -l set -d 'Files that `rebootctl channel set` has printed, one for each system' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from add" -l image -d 'A whole system as one EROFS file, for nodes that are ready for images' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from add" -l archive -d 'An archive that nodes ask beside their own, such as a snapshot, as a line of sources.list(5) (repeatable)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from add" -l image-for -d 'The system that the image is of, as `ID CODENAME ARCHITECTURE` ("debian bookworm amd64"; default: that of the packages, or else of this machine)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from add" -l image-version -d 'The image\'s version, for people (default: the release\'s)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from add" -l container -d 'Pin a container image to a digest (repeatable); no other image is then pulled' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from add" -l over -d 'How long the rollout takes to reach all machines ("24h"; default: at once)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from add" -l start -d 'When that begins (default: now)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from add" -l notes -d 'What it is about, or where to read that' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from add" -l urgency -d 'How urgent it is' -r -f -a "low\t'Whenever'
medium\t'As usual'
high\t'Fixes a flaw that is likely to be exploited'
critical\t'Fixes a flaw that is being exploited'"
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from add" -l barrier -d 'Make every machine install it before any later release, for this reason' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from add" -l dead-end -d 'Allow no update from this release, for this reason' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from add" -l from -d 'What a node must run to be updated to it (">=2026.1")' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from add" -l min-agent -d 'The oldest lockkeeper that may install it' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from add" -l expires -d 'Begin no installation of it after this time' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from add" -s C -l folder -d 'The channel\'s folder, with its keys and what is published' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from add" -l from-node -d 'The packages of this machine'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from add" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from add" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from promote" -l from -d 'The channel that has it' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from promote" -l to -d 'The channel that gets it' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from promote" -l over -d 'How long the rollout takes to reach all machines ("24h"; default: at once)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from promote" -l start -d 'When that begins (default: now)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from promote" -s C -l folder -d 'The channel\'s folder, with its keys and what is published' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from promote" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from promote" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from rollout" -s C -l folder -d 'The channel\'s folder, with its keys and what is published' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from rollout" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from rollout" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from rollout" -f -a "pause" -d 'Pause the rollout at its current share'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from rollout" -f -a "resume" -d 'Continue the rollout from its current share'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from rollout" -f -a "set" -d 'Offer the release to a fixed share of the machines'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from rollout" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from recall" -l reason -d 'Why; shown on every node' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from recall" -l back-to -d 'The older release to roll machines back to (default: they stay until there is a newer one)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from recall" -l channel -d 'Only in this channel (default: in all that have it)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from recall" -s C -l folder -d 'The channel\'s folder, with its keys and what is published' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from recall" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from recall" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from lift-barrier" -l channel -d 'Only in this channel (default: in all that have it)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from lift-barrier" -s C -l folder -d 'The channel\'s folder, with its keys and what is published' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from lift-barrier" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from lift-barrier" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from show" -s C -l folder -d 'The channel\'s folder, with its keys and what is published' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from show" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from show" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from show" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from refresh" -s C -l folder -d 'The channel\'s folder, with its keys and what is published' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from refresh" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from refresh" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from renew-root" -l replace -d 'Make new keys (repeatable)' -r -f -a "root\t'The root\'s own keys'
release\t'The key that signs releases'
online\t'The online key, which signs timestamps and snapshots'"
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from renew-root" -l key -d 'A file with a root key that is not in the folder (repeatable)' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from renew-root" -s C -l folder -d 'The channel\'s folder, with its keys and what is published' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from renew-root" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from renew-root" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from verify" -l root -d 'The root that is trusted' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from verify" -s C -l folder -d 'The channel\'s folder, with its keys and what is published' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from verify" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from verify" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from publish" -s C -l folder -d 'The channel\'s folder, with its keys and what is published' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from publish" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from publish" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from mirror" -l root -d 'The root that is trusted' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from mirror" -s C -l folder -d 'The channel\'s folder, with its keys and what is published' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from mirror" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from mirror" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from help" -f -a "init" -d 'Create new keys and empty channels'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from help" -f -a "set" -d 'Print the packages of this machine, as a release has them'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from help" -f -a "add" -d 'Put a release into a channel'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from help" -f -a "promote" -d 'Put a release of one channel into another, on the same conditions'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from help" -f -a "rollout" -d 'Pause or resume a rollout, or set its share'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from help" -f -a "recall" -d 'Withdraw a release: machines discard it if it is staged, and no longer install it'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from help" -f -a "lift-barrier" -d 'Let nodes pass a barrier: they need not run it any more to get a later release'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from help" -f -a "show" -d 'List each channel\'s releases'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from help" -f -a "refresh" -d 'Renew the channel\'s signatures before they expire. Needs only the online key'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from help" -f -a "renew-root" -d 'Sign a new root, before this one expires or to change keys. Machines that trust the old one follow'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from help" -f -a "verify" -d 'Fetch a channel and check all of it, as a node would'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from help" -f -a "publish" -d 'Upload the channel to the place that serves it'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from help" -f -a "mirror" -d 'Verify and copy a channel for others to fetch. Run it again to update the copy'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand channel; and __fish_seen_subcommand_from help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand windows" -l at -d 'Ask about this instant instead of now (RFC 3339, such as 2026-12-24T02:30:00+01:00)' -r
complete -c rebootctl -n "__fish_rebootctl_using_subcommand windows" -l config -d 'Try this file alone, over the built-in values, instead of this machine\'s files' -r -F
complete -c rebootctl -n "__fish_rebootctl_using_subcommand windows" -l json -d 'Print JSON'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand windows" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand windows" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and not __fish_seen_subcommand_from check show help" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and not __fish_seen_subcommand_from check show help" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and not __fish_seen_subcommand_from check show help" -f -a "check" -d 'Say whether the configuration is good; every mistake with file, line and column'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and not __fish_seen_subcommand_from check show help" -f -a "show" -d 'Print every key with the value that counts'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and not __fish_seen_subcommand_from check show help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from check" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from check" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from show" -l origin -d 'Say behind each value which file and line it comes from'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from show" -l json -d 'Print JSON, always with the origins'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from show" -s h -l help -d 'Print help'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from show" -s V -l version -d 'Print version'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from help" -f -a "check" -d 'Say whether the configuration is good; every mistake with file, line and column'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from help" -f -a "show" -d 'Print every key with the value that counts'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand config; and __fish_seen_subcommand_from help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply rollback reboot rehearse run accept cancel allow send-need-reboot lock unlock set-max halt resume queue history nodes forecast metrics notify leave doctor migrate balancer slots channel windows config help" -f -a "status" -d 'Show who holds the lock, and what this machine is doing'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply rollback reboot rehearse run accept cancel allow send-need-reboot lock unlock set-max halt resume queue history nodes forecast metrics notify leave doctor migrate balancer slots channel windows config help" -f -a "explain" -d 'Say why this machine is, or is not, being updated or rebooted'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply rollback reboot rehearse run accept cancel allow send-need-reboot lock unlock set-max halt resume queue history nodes forecast metrics notify leave doctor migrate balancer slots channel windows config help" -f -a "healthy" -d 'Say whether this machine passed its health checks after the last update or reboot. If not, name what fails and exit with 1'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply rollback reboot rehearse run accept cancel allow send-need-reboot lock unlock set-max halt resume queue history nodes forecast metrics notify leave doctor migrate balancer slots channel windows config help" -f -a "check" -d 'Look for updates now, and stage what is found'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply rollback reboot rehearse run accept cancel allow send-need-reboot lock unlock set-max halt resume queue history nodes forecast metrics notify leave doctor migrate balancer slots channel windows config help" -f -a "plan" -d 'Show what the last check has staged, what it kept back, and why'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply rollback reboot rehearse run accept cancel allow send-need-reboot lock unlock set-max halt resume queue history nodes forecast metrics notify leave doctor migrate balancer slots channel windows config help" -f -a "stale" -d 'List services that use deleted or replaced files, and what will be done about each. Needs no agent; only root sees all processes'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply rollback reboot rehearse run accept cancel allow send-need-reboot lock unlock set-max halt resume queue history nodes forecast metrics notify leave doctor migrate balancer slots channel windows config help" -f -a "workloads" -d 'Show what a reboot would do to each service and container: it comes back by itself, lockkeeper starts it, or it is lost. Exits with 1 if something would block an update'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply rollback reboot rehearse run accept cancel allow send-need-reboot lock unlock set-max halt resume queue history nodes forecast metrics notify leave doctor migrate balancer slots channel windows config help" -f -a "hooks" -d 'List the hooks for each point of an update. Exits with 1 if one cannot be run'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply rollback reboot rehearse run accept cancel allow send-need-reboot lock unlock set-max halt resume queue history nodes forecast metrics notify leave doctor migrate balancer slots channel windows config help" -f -a "watch" -d 'Show the progress of staging and installing, until interrupted'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply rollback reboot rehearse run accept cancel allow send-need-reboot lock unlock set-max halt resume queue history nodes forecast metrics notify leave doctor migrate balancer slots channel windows config help" -f -a "apply" -d 'Install the staged update without waiting for a maintenance window, and reboot only if needed. Still takes a slot, drains the machine and checks its health'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply rollback reboot rehearse run accept cancel allow send-need-reboot lock unlock set-max halt resume queue history nodes forecast metrics notify leave doctor migrate balancer slots channel windows config help" -f -a "rollback" -d 'Roll back the last successful update: show what would change, then take a slot, drain, install the earlier packages, reboot if needed, and check health'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply rollback reboot rehearse run accept cancel allow send-need-reboot lock unlock set-max halt resume queue history nodes forecast metrics notify leave doctor migrate balancer slots channel windows config help" -f -a "reboot" -d 'Reboot this machine in its turn: take a slot, apply what is staged, reboot, verify'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply rollback reboot rehearse run accept cancel allow send-need-reboot lock unlock set-max halt resume queue history nodes forecast metrics notify leave doctor migrate balancer slots channel windows config help" -f -a "rehearse" -d 'Reboot this machine in its turn and install nothing, to see what survives a reboot: `explain` says afterwards what did not come back'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply rollback reboot rehearse run accept cancel allow send-need-reboot lock unlock set-max halt resume queue history nodes forecast metrics notify leave doctor migrate balancer slots channel windows config help" -f -a "run" -d 'Run a command in this machine\'s turn: take a slot, drain, run it, check health, give the slot back'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply rollback reboot rehearse run accept cancel allow send-need-reboot lock unlock set-max halt resume queue history nodes forecast metrics notify leave doctor migrate balancer slots channel windows config help" -f -a "accept" -d 'Accept this machine\'s state after a failed update or reboot: ignore what is missing or failing, give the slot back, and resume the group if this machine halted it'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply rollback reboot rehearse run accept cancel allow send-need-reboot lock unlock set-max halt resume queue history nodes forecast metrics notify leave doctor migrate balancer slots channel windows config help" -f -a "cancel" -d 'Cancel a requested reboot or rollback that has not begun'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply rollback reboot rehearse run accept cancel allow send-need-reboot lock unlock set-max halt resume queue history nodes forecast metrics notify leave doctor migrate balancer slots channel windows config help" -f -a "allow" -d 'Try a failed or rolled-back release, plan, package or container image again, or confirm that an upgrade to a new distribution release is complete. Then check for updates'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply rollback reboot rehearse run accept cancel allow send-need-reboot lock unlock set-max halt resume queue history nodes forecast metrics notify leave doctor migrate balancer slots channel windows config help" -f -a "send-need-reboot" -d 'Act as if an update needed a reboot: run the whole cycle, in this machine\'s turn and window'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply rollback reboot rehearse run accept cancel allow send-need-reboot lock unlock set-max halt resume queue history nodes forecast metrics notify leave doctor migrate balancer slots channel windows config help" -f -a "lock" -d 'Take a slot of the reboot lock by hand, for this node or another'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply rollback reboot rehearse run accept cancel allow send-need-reboot lock unlock set-max halt resume queue history nodes forecast metrics notify leave doctor migrate balancer slots channel windows config help" -f -a "unlock" -d 'Free a machine\'s slots, in all groups or in one. A running installation goes on, but the machine will not reboot. Check with `status` first that it is back, or gone for good'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply rollback reboot rehearse run accept cancel allow send-need-reboot lock unlock set-max halt resume queue history nodes forecast metrics notify leave doctor migrate balancer slots channel windows config help" -f -a "set-max" -d 'Change how many nodes may be down at once'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply rollback reboot rehearse run accept cancel allow send-need-reboot lock unlock set-max halt resume queue history nodes forecast metrics notify leave doctor migrate balancer slots channel windows config help" -f -a "halt" -d 'Halt this machine\'s groups, or one: no machine gets a slot until `resume`. Fails if the halt would not reach the fleet'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply rollback reboot rehearse run accept cancel allow send-need-reboot lock unlock set-max halt resume queue history nodes forecast metrics notify leave doctor migrate balancer slots channel windows config help" -f -a "resume" -d 'Lift a halt of this machine\'s groups, or of one, and print which halts remain. An admin\'s halt is lifted first; the halt of a failed update only if there is no other'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply rollback reboot rehearse run accept cancel allow send-need-reboot lock unlock set-max halt resume queue history nodes forecast metrics notify leave doctor migrate balancer slots channel windows config help" -f -a "queue" -d 'List the machines that wait for a slot, in order'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply rollback reboot rehearse run accept cancel allow send-need-reboot lock unlock set-max halt resume queue history nodes forecast metrics notify leave doctor migrate balancer slots channel windows config help" -f -a "history" -d 'Show who locked, unlocked or halted what, and why'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply rollback reboot rehearse run accept cancel allow send-need-reboot lock unlock set-max halt resume queue history nodes forecast metrics notify leave doctor migrate balancer slots channel windows config help" -f -a "nodes" -d 'All nodes of the fleet and what each does'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply rollback reboot rehearse run accept cancel allow send-need-reboot lock unlock set-max halt resume queue history nodes forecast metrics notify leave doctor migrate balancer slots channel windows config help" -f -a "forecast" -d 'Forecast which machines will be out of service when'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply rollback reboot rehearse run accept cancel allow send-need-reboot lock unlock set-max halt resume queue history nodes forecast metrics notify leave doctor migrate balancer slots channel windows config help" -f -a "metrics" -d 'Print this machine\'s metrics for Prometheus'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply rollback reboot rehearse run accept cancel allow send-need-reboot lock unlock set-max halt resume queue history nodes forecast metrics notify leave doctor migrate balancer slots channel windows config help" -f -a "notify" -d 'Test the configured webhook, mail and ping. Exits with 1 if one of them fails'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply rollback reboot rehearse run accept cancel allow send-need-reboot lock unlock set-max halt resume queue history nodes forecast metrics notify leave doctor migrate balancer slots channel windows config help" -f -a "leave" -d 'Remove this machine from its fleet: stop the agent, give back its slot and its place in the queue, and delete its record. Starting the agent joins again. Exits with 1, and keeps the slot, if an update is half done'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply rollback reboot rehearse run accept cancel allow send-need-reboot lock unlock set-max halt resume queue history nodes forecast metrics notify leave doctor migrate balancer slots channel windows config help" -f -a "doctor" -d 'Find problems with this machine, the lock and etcd, and say how to fix them. Exits with 6 if something needs attention'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply rollback reboot rehearse run accept cancel allow send-need-reboot lock unlock set-max halt resume queue history nodes forecast metrics notify leave doctor migrate balancer slots channel windows config help" -f -a "migrate" -d 'Import another program\'s settings, or the limit and holders of its lock groups. A group that cannot be imported whole is left unchanged. Safe to run again'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply rollback reboot rehearse run accept cancel allow send-need-reboot lock unlock set-max halt resume queue history nodes forecast metrics notify leave doctor migrate balancer slots channel windows config help" -f -a "balancer" -d 'Keep a load balancer\'s configuration in step with the machines in service, using confd\'s templates. Runs until stopped'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply rollback reboot rehearse run accept cancel allow send-need-reboot lock unlock set-max halt resume queue history nodes forecast metrics notify leave doctor migrate balancer slots channel windows config help" -f -a "slots" -d 'Manage image slots: whole systems that are booted once, and rolled back unless confirmed. Needs root'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply rollback reboot rehearse run accept cancel allow send-need-reboot lock unlock set-max halt resume queue history nodes forecast metrics notify leave doctor migrate balancer slots channel windows config help" -f -a "channel" -d 'Create, publish and inspect release channels'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply rollback reboot rehearse run accept cancel allow send-need-reboot lock unlock set-max halt resume queue history nodes forecast metrics notify leave doctor migrate balancer slots channel windows config help" -f -a "windows" -d 'Show whether a maintenance window is open, and when the next ones are'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply rollback reboot rehearse run accept cancel allow send-need-reboot lock unlock set-max halt resume queue history nodes forecast metrics notify leave doctor migrate balancer slots channel windows config help" -f -a "config" -d 'Check or show the configuration'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and not __fish_seen_subcommand_from status explain healthy check plan stale workloads hooks watch apply rollback reboot rehearse run accept cancel allow send-need-reboot lock unlock set-max halt resume queue history nodes forecast metrics notify leave doctor migrate balancer slots channel windows config help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from migrate" -f -a "locksmith" -d 'From locksmith (Flatcar\'s reboot manager): etcd\'s v2 API. Stop every locksmithd first'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from migrate" -f -a "airlock" -d 'From airlock: etcd\'s v3 API. Stop airlock first'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from migrate" -f -a "unattended-upgrades" -d 'From unattended-upgrades: writes what its configuration means as a file in /etc/lockkeeper/conf.d, and lists what has no equivalent'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from slots" -f -a "adopt" -d 'Prepare this machine for image slots. Without --yes, only show what would change and whether it can'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from slots" -f -a "abandon" -d 'Undo `adopt`, and remove the slots with all that is in them'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from slots" -f -a "stage" -d 'Write an image into the slot that is free'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from slots" -f -a "try" -d 'Boot an image slot once. Unless it is confirmed, the boot after that returns to the current default'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from slots" -f -a "offer" -d 'Hand an image slot to the update cycle, which tries it in a window, under the lock, and keeps it if the machine is healthy'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from slots" -f -a "confirm" -d 'Make the running image slot the default'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from slots" -f -a "leave" -d 'Make this machine\'s own system the default again'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from channel" -f -a "init" -d 'Create new keys and empty channels'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from channel" -f -a "set" -d 'Print the packages of this machine, as a release has them'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from channel" -f -a "add" -d 'Put a release into a channel'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from channel" -f -a "promote" -d 'Put a release of one channel into another, on the same conditions'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from channel" -f -a "rollout" -d 'Pause or resume a rollout, or set its share'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from channel" -f -a "recall" -d 'Withdraw a release: machines discard it if it is staged, and no longer install it'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from channel" -f -a "lift-barrier" -d 'Let nodes pass a barrier: they need not run it any more to get a later release'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from channel" -f -a "show" -d 'List each channel\'s releases'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from channel" -f -a "refresh" -d 'Renew the channel\'s signatures before they expire. Needs only the online key'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from channel" -f -a "renew-root" -d 'Sign a new root, before this one expires or to change keys. Machines that trust the old one follow'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from channel" -f -a "verify" -d 'Fetch a channel and check all of it, as a node would'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from channel" -f -a "publish" -d 'Upload the channel to the place that serves it'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from channel" -f -a "mirror" -d 'Verify and copy a channel for others to fetch. Run it again to update the copy'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from config" -f -a "check" -d 'Say whether the configuration is good; every mistake with file, line and column'
complete -c rebootctl -n "__fish_rebootctl_using_subcommand help; and __fish_seen_subcommand_from config" -f -a "show" -d 'Print every key with the value that counts'
