# Prometheus alert rules for lockkeeper; see docs/metrics.md.
# Keep the prefix of the names: blockers.alerts_url ignores alerts that begin with it.
# lockkeeper_problem_machines is the list of open problems that the page shows, too.
# The parts with "unless … lockkeeper_problems" are for older agents and hubs, which lack that list.
groups:
  - name: lockkeeper
    rules:
      - alert: LockkeeperMachineDown
        expr: max by (name) (lockkeeper_problem_machines{kind="down"})
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "A machine is down after a failure."
          description: "rebootctl explain on {{ $labels.name }} says why, and what helps."

      - alert: LockkeeperMachineNotBack
        expr: >-
          max by (group, name) (lockkeeper_problem_machines{kind="not-back"}
          or (lockkeeper_slot_overdue > 0 unless on (job, instance) lockkeeper_problems))
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "A machine is not back from its update."
          description: "{{ $labels.name }} has been out of service for longer than expected."

      - alert: LockkeeperFailedLater
        expr: max(lockkeeper_problem_machines{kind="failed-later"})
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "A service or container has failed after its update."
          description: "rebootctl nodes names the machines, and says what helps."

      - alert: LockkeeperGroupHalted
        expr: >-
          max by (group) (lockkeeper_problem_machines{kind="halted",alarm="true"}
          or (lockkeeper_group_halted{cause="update"} > 0 unless on (job, instance) lockkeeper_problems))
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "A failed update has halted a group."
          description: "Nothing is updated in {{ $labels.group }} until somebody runs rebootctl resume."

      - alert: LockkeeperSecurityOverdue
        expr: lockkeeper_problem_machines{kind="security-overdue"}
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Security updates have waited for too long."
          description: "rebootctl doctor on {{ $labels.instance }}, or its page, names the machines and the reason."

      - alert: LockkeeperNotHeard
        expr: max(lockkeeper_problem_machines{kind="not-reporting",severity="warning"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Agents are silent."
          description: "rebootctl nodes --verdict not-heard lists them."

      - alert: LockkeeperProblem
        expr: lockkeeper_problem_machines{kind=~"script-stalled|rolled-back|clock|signatures|blocked|no-channel",severity!="info"}
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Machines need attention: {{ $labels.id }}."
          description: "rebootctl doctor on {{ $labels.instance }}, or its page, names them."

      - alert: LockkeeperNotifyFails
        expr: max(lockkeeper_notify_failing) > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "lockkeeper's messages do not arrive."
          description: "rebootctl doctor says why."

      - alert: LockkeeperStoreDown
        expr: lockkeeper_store_up == 0 or lockkeeper_hub_store_up == 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The lock store cannot be reached."
          description: "{{ $labels.instance }} cannot reach the lock store, so no update begins."

      - alert: LockkeeperUpdateOverdue
        expr: >-
          lockkeeper_problem_machines{kind="update-overdue"}
          or (time() - (lockkeeper_cycle_wanted_timestamp_seconds > 0) > 36 * 86400 unless on (job, instance) lockkeeper_problems)
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "An update has waited for over five weeks."
          description: "rebootctl doctor on {{ $labels.instance }}, or its page, says where and why."

      - alert: LockkeeperChecksFail
        expr: >-
          lockkeeper_problem_machines{kind="unchecked"}
          or (time() - lockkeeper_last_check_success_timestamp_seconds > 2 * 86400 unless on (job, instance) lockkeeper_problems)
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "Checks for updates have not succeeded for too long."
          description: "rebootctl doctor on {{ $labels.instance }}, or its page, says where and why."

      - alert: LockkeeperSecurityKeptBack
        expr: >-
          lockkeeper_problem_machines{kind="security-kept-back"}
          or (lockkeeper_kept_back_security_packages > 0 unless on (job, instance) lockkeeper_problems)
        for: 2d
        labels:
          severity: warning
        annotations:
          summary: "Security updates are kept back."
          description: "rebootctl doctor on {{ $labels.instance }}, or its page, says where and why."

      - alert: LockkeeperAgentDown
        # The second part finds an agent that hangs: its file claims no problem despite an old check.
        expr: >-
          ((max_over_time(lockkeeper_in_service[1d]) unless lockkeeper_in_service) and on (job, instance) up == 1)
          or (time() - lockkeeper_last_check_success_timestamp_seconds > 15 * 86400
            and on (job, instance) lockkeeper_last_check_success_timestamp_seconds > 0
            and on (job, instance) lockkeeper_problems == 0)
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "The agent is not running."
          description: "{{ $labels.instance }} is up, but lockkeeperd no longer writes its metrics."

      - alert: LockkeeperAway
        expr: max by (name) (lockkeeper_slot_overdue) == 0 unless on (name) lockkeeper_problem_machines{kind="down"}
        for: 0m
        labels:
          severity: info
        annotations:
          summary: "A machine is out of service on purpose."
          description: "{{ $labels.name }} holds a slot. Use this alert to inhibit its others."
