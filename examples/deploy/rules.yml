# `increase` misses events that happen before a process is first scraped. The `unless … offset`
# clauses catch those.
groups:
  - name: leasehold
    rules:
      - alert: LeaseholdLockLost
        expr: |
          increase(leasehold_losses_total[10m]) > 0
            or (leasehold_losses_total > 0 unless last_over_time(leasehold_losses_total[1d] offset 10m))
        labels: { severity: warning }
        annotations:
          summary: A lock was lost ({{ $labels.reason }}). Check the interrupted work.
      - alert: LeaseholdWorkFailing # a one-off failure leaves the window before this fires
        # Sum across processes, because the work moves to another one each time a leader fails.
        expr: sum by (job, kind) (increase(leasehold_work_failures_total{kind!~"once-runs|schedules"}[2m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: A leader task or partition item keeps failing. See the "work failed" event for the error.
      - alert: LeaseholdWorkFailingSlowly # for work that takes minutes to fail or time out
        expr: sum by (job, kind) (increase(leasehold_work_failures_total{kind!~"once-runs|schedules"}[15m])) > 0
        for: 45m
        labels: { severity: warning }
        annotations:
          summary: A leader task or partition item has failed repeatedly. See the "work failed" event for the error.
      - alert: LeaseholdItemsUnclaimed
        expr: max by (job) (leasehold_unclaimed_items) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Some partition items are not running because no member has claimed them. Run leasehold who GROUP.
      - alert: LeaseholdMemberOffering
        expr: leasehold_offering_members > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Partition items are failing in this process. See the "work failed" event for the error.
      - alert: LeaseholdJobFailed
        expr: |
          increase(leasehold_work_failures_total{kind="once-runs"}[10m]) > 0
            or (leasehold_work_failures_total{kind="once-runs"} > 0
              unless last_over_time(leasehold_work_failures_total[1d] offset 10m))
        labels: { severity: warning }
        annotations:
          summary: A job failed and will not be retried until it is called again. Run leasehold history.
      - alert: LeaseholdScheduleFailed # doesn't fire if a retry succeeds
        expr: |
          increase(leasehold_occurrences_total{outcome="failed"}[10m]) > 0
            or (leasehold_occurrences_total{outcome="failed"} > 0
              unless last_over_time(leasehold_occurrences_total[1d] offset 10m))
        labels: { severity: warning }
        annotations:
          summary: The scheduled job {{ $labels.schedule }} failed, and this occurrence will not be retried. Run leasehold schedule ls.
      - alert: LeaseholdScheduleLate # a job without replicas has no metrics; monitor leasehold schedule ls
        expr: |
          leasehold_late_schedules > 0
            or increase(leasehold_late_runs_total[10m]) > 0
            or (leasehold_late_runs_total > 0 unless last_over_time(leasehold_late_runs_total[1d] offset 10m))
            or increase(leasehold_occurrences_total{outcome="skipped"}[10m]) > 0
            or (leasehold_occurrences_total{outcome="skipped"} > 0
              unless last_over_time(leasehold_occurrences_total[1d] offset 10m))
        labels: { severity: warning }
        annotations:
          summary: The scheduled job {{ $labels.schedule }} is more than a minute late, or was skipped. Run leasehold schedule ls.
      - alert: LeaseholdRenewalLate
        expr: |
          increase(leasehold_late_renewals_total[10m]) > 0
            or (leasehold_late_renewals_total > 0 unless last_over_time(leasehold_late_renewals_total[1d] offset 10m))
        labels: { severity: warning }
        annotations:
          summary: A session was renewed late and nearly lost its locks. Find the cause or raise the TTL.
      - alert: LeaseholdReleaseStuck # fires only while the process releases or loses no other lock
        expr: leasehold_withdrawals_pending > 0 unless on (job, instance, backend)
          rate(leasehold_hold_seconds_count[1m]) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: The service is not confirming releases. Run leasehold doctor.
      - alert: LeaseholdLongWait # candidates are meant to wait; exclude standbys on plain locks too
        expr: leasehold_long_waiters{kind!~"elections|partitions|schedules"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Callers are waiting a long time for a lock. Find its name in the "waiting long" event, then run leasehold why NAME.
      - alert: LeaseholdShedding
        expr: leasehold_shedding_coordinators > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The service is overloaded, so this process is shedding lock calls. Send fewer calls or add capacity.
      - alert: LeaseholdNoSession
        expr: rate(leasehold_session_changes_total{change="refused"}[2m]) > 0
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: The process cannot open a session. Check the service and the credentials.
