# Prometheus alert rules for lockkeeper; see docs/metrics.md.
# Keep the prefix of the names: blockers.alerts_url ignores alerts that begin with it.
groups:
  - name: lockkeeper
    rules:
      - alert: LockkeeperMachineNotBack
        expr: max by (group, name) (lockkeeper_slot_overdue) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "A machine is not back from its update."
          description: "{{ $labels.name }} has held its slot in {{ $labels.group }} for longer than expected."

      - alert: LockkeeperGroupHalted
        expr: max by (group) (lockkeeper_group_halted{cause="update"}) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "A failed update has halted a group."
          description: "Nothing is updated in {{ $labels.group }} until somebody runs rebootctl resume."

      - alert: LockkeeperNotHeard
        expr: max(lockkeeper_nodes{state="not-heard"}) > max(sum without (group) (lockkeeper_group_slots_held) or vector(0))
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "Agents are silent."
          description: "rebootctl nodes --verdict not-heard lists them."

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
        expr: time() - (lockkeeper_cycle_wanted_timestamp_seconds > 0) > 8 * 86400
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "An update has waited for over a week."
          description: "rebootctl explain on {{ $labels.instance }} says why."

      - alert: LockkeeperChecksFail
        expr: time() - lockkeeper_last_check_success_timestamp_seconds > 2 * 86400
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "No check for updates has succeeded for two days."
          description: "rebootctl explain on {{ $labels.instance }} says why."

      - alert: LockkeeperSecurityKeptBack
        expr: lockkeeper_kept_back_security_packages > 0
        for: 2d
        labels:
          severity: warning
        annotations:
          summary: "Security updates are kept back."
          description: "rebootctl plan on {{ $labels.instance }} says why."

      - alert: LockkeeperAgentDown
        expr: (max_over_time(lockkeeper_in_service[1d]) unless lockkeeper_in_service) and on (job, instance) up == 1
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "The agent is not running."
          description: "{{ $labels.instance }} is up, but lockkeeperd no longer writes its metrics."

      - alert: LockkeeperAway
        expr: max by (name) (lockkeeper_slot_overdue) == 0
        for: 0m
        labels:
          severity: info
        annotations:
          summary: "A machine is out of service on purpose."
          description: "{{ $labels.name }} holds a slot. Use this alert to inhibit its others."
