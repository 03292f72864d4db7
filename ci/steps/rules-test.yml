# Each alert of examples/deploy/rules.yml fires during an incident, and only then.
rule_files: [../../examples/deploy/rules.yml]
tests:
  - interval: 1m
    input_series:
      - { series: leasehold_losses_total, values: _x20 1x40 }
      - { series: 'leasehold_losses_total{scrape="failed"}', values: 1x38 stale _x2 1x20 }
      - { series: 'leasehold_work_failures_total{kind="elections"}', values: _x20 1+2x10 21x30 }
      - { series: 'leasehold_work_failures_total{kind="partitions"}', values: 0x14 1x46 }
      - { series: 'leasehold_work_failures_total{kind="once-runs"}', values: _x20 1x40 }
      - { series: 'leasehold_work_failures_total{kind="schedules"}', values: 0+1x60 }
      - { series: 'leasehold_occurrences_total{outcome="succeeded"}', values: 0+1x60 }
      - { series: 'leasehold_occurrences_total{outcome="failed"}', values: _x20 1x40 }
      - { series: 'leasehold_occurrences_total{outcome="skipped"}', values: 1x20 2x40 }
      - { series: 'leasehold_late_schedules{instance="hung"}', values: 0x20 1x10 0x30 }
      - { series: 'leasehold_late_runs_total{instance="restarted"}', values: _x20 1x40 }
      - { series: 'leasehold_long_waiters{kind="schedules"}', values: 1x60 }
      - { series: leasehold_late_renewals_total, values: 1x20 2x40 }
      - { series: leasehold_unclaimed_items, values: 0x20 7x10 0x30 }
      - { series: leasehold_offering_members, values: 0x16 1x2 0 1x10 0x30 }
      - { series: leasehold_withdrawals_pending, values: 0x20 1x10 0x30 }
      - { series: leasehold_shedding_coordinators, values: 0x16 1x2 0 1x10 0x30 }
      - { series: 'leasehold_long_waiters{kind="locks"}', values: 0x10 1x2 0x7 3x10 0x30 }
      - { series: 'leasehold_long_waiters{kind="elections"}', values: 1x60 }
      - { series: 'leasehold_session_changes_total{change="refused"}', values: _x20 1+9x10 91x30 }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 19m, exp_samples: [] }
      - { expr: 'count(ALERTS{alertstate="firing"})', eval_time: 27m, exp_samples: [{ value: 14 }] }
      - { expr: ALERTS, eval_time: 50m, exp_samples: [] }
  # A process starts, and all is well.
  - interval: 1m
    input_series:
      - { series: leasehold_losses_total, values: _x20 0x40 }
      - { series: 'leasehold_work_failures_total{kind="once-runs"}', values: _x20 0x40 }
      - { series: 'leasehold_occurrences_total{outcome="failed"}', values: _x20 0x40 }
      - { series: 'leasehold_occurrences_total{outcome="skipped"}', values: _x20 0x40 }
      - { series: leasehold_late_runs_total, values: _x20 0x40 }
      - { series: leasehold_late_renewals_total, values: _x20 0x40 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 22m, exp_samples: [] }
  # Leaders fail in turn: in one job after a minute each, and in another job after ten minutes.
  - interval: 30s
    input_series:
      - { series: 'leasehold_work_failures_total{job="fast",instance="a"}', values: 0x3 1x7 2x7 3x7 4x7 }
      - { series: 'leasehold_work_failures_total{job="fast",instance="b"}', values: 0x5 1x7 2x7 3x7 4x7 }
      - { series: 'leasehold_work_failures_total{job="fast",instance="c"}', values: 0x7 1x7 2x7 3x7 4x7 }
      - { series: 'leasehold_work_failures_total{job="fast",instance="d"}', values: 0x9 1x7 2x7 3x7 4x7 }
      - { series: 'leasehold_work_failures_total{job="slow",instance="a"}', values: 0x19 1x39 2x39 3x39 }
      - { series: 'leasehold_work_failures_total{job="slow",instance="b"}', values: 0x39 1x39 2x39 3x39 }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertstate="firing",job="fast"})', eval_time: 10m, exp_samples: [{ value: 1 }] }
      - { expr: 'count(ALERTS{alertstate="firing",job="slow"})', eval_time: 60m, exp_samples: [{ value: 1 }] }
  # An alert names its job, and only this job.
  - interval: 1m
    input_series:
      - { series: 'leasehold_occurrences_total{schedule="report",outcome="failed"}', values: 0x20 1x10 }
      - { series: 'leasehold_occurrences_total{schedule="cleanup",outcome="failed"}', values: 0x30 }
    alert_rule_test:
      - alertname: LeaseholdScheduleFailed
        eval_time: 25m
        exp_alerts:
          - exp_labels: { schedule: report, outcome: failed, severity: warning }
            exp_annotations:
              summary: The scheduled job report failed, and this occurrence will not be retried. Run leasehold schedule ls.
