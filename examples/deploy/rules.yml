# `increase` misses an event before the first scrape of a process. `unless … offset` finds this case.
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
      - alert: LeaseholdWorkFailing # a single failure heals itself, and leaves the window in time
        # The sum is needed, because each failure of a leader moves the work to another process.
        expr: sum by (job, kind) (increase(leasehold_work_failures_total{kind!~"once-runs|schedules"}[2m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The work of a leader or an item keeps failing. The event "work failed" has the error.
      - alert: LeaseholdWorkFailingSlowly # the same for work that needs minutes to fail, as by a timeout
        expr: sum by (job, kind) (increase(leasehold_work_failures_total{kind!~"once-runs|schedules"}[15m])) > 0
        for: 45m
        labels: { severity: warning }
        annotations:
          summary: The work of a leader or an item fails again and again. The event "work failed" has the error.
      - alert: LeaseholdItemsUnclaimed
        expr: max by (job) (leasehold_unclaimed_items) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Items of a partition do not run, because no member claims them. Run leasehold who GROUP.
      - alert: LeaseholdMemberOffering
        expr: leasehold_offering_members > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The work of a partition fails in this process. The event "work failed" has the error.
      - alert: LeaseholdJobFailed
        expr: |
          increase(leasehold_work_failures_total{kind="once-runs"}[10m]) > 0
            or (leasehold_work_failures_total{kind="once-runs"} > 0
              unless last_over_time(leasehold_work_failures_total[1d] offset 10m))
        labels: { severity: warning }
        annotations:
          summary: A job has failed, and runs again only with its next caller. Run leasehold history.
      - alert: LeaseholdScheduleFailed # an attempt that a retry repairs raises no alert
        expr: |
          increase(leasehold_occurrences_total{outcome="failed"}[10m]) > 0
            or (leasehold_occurrences_total{outcome="failed"} > 0
              unless last_over_time(leasehold_occurrences_total[1d] offset 10m))
        labels: { severity: warning }
        annotations:
          summary: The scheduled job {{ $labels.schedule }} has failed, and gets no further attempt. Run leasehold schedule ls.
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
          summary: A longer pause would lose the locks. Find the cause, or raise the TTL.
      - alert: LeaseholdReleaseStuck # fires only while no other hold of the process ends
        expr: leasehold_withdrawals_pending > 0 unless on (job, instance, backend)
          rate(leasehold_hold_seconds_count[1m]) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: The service does not confirm releases. Run leasehold doctor.
      - alert: LeaseholdLongWait # candidates are meant to wait; exclude a lock's standby processes too
        expr: leasehold_long_waiters{kind!~"elections|partitions|schedules"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Locks are awaited for long. The event "waiting long" has the name; run leasehold why NAME.
      - alert: LeaseholdNoSession
        expr: rate(leasehold_session_changes_total{change="refused"}[2m]) > 0
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: The process cannot open a session. Check the service and the credentials.
