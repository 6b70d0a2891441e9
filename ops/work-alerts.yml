# Prometheus alerts for queues, schedules, jobs, locks, the outbox and sagas, on any engine.
# Scrape `althing console`, and each process with --listen-metrics. A finding has its own severity.
groups:
  - name: althing-work
    rules:
      - alert: AlthingQueueFails
        expr: max_over_time(althing_health_finding{problem=~"queue_failing|dead_messages|failures_deleted|unknown_task"}[1m])
        for: 3m
        annotations:
          summary: "Attempts in the queue {{ $labels.name }} fail"
          runbook: docs/runbook/work.md#althingqueuefails
      - alert: AlthingNoWorker
        expr: max_over_time(althing_health_finding{problem=~"no_worker"}[1m])
        for: 2m
        annotations:
          summary: "Messages wait in {{ $labels.name }}, and no worker runs"
          runbook: docs/runbook/work.md#althingnoworker
      - alert: AlthingBacklog
        expr: max_over_time(althing_health_finding{problem=~"backlog|queue_paused|expiring|starved"}[1m])
        for: 10m
        annotations:
          summary: "Messages wait long in {{ $labels.name }}"
          runbook: docs/runbook/work.md#althingbacklog
      - alert: AlthingLongAttempt
        expr: max_over_time(althing_health_finding{problem=~"long_attempt|long_tick"}[1m])
        for: 2m
        annotations:
          summary: "An attempt of {{ $labels.name }} does not end"
          runbook: docs/runbook/work.md#althinglongattempt
      - alert: AlthingScheduleFails
        expr: max_over_time(althing_health_finding{problem=~"tick_failed|tick_overdue|no_scheduler"}[1m])
        for: 2m
        annotations:
          summary: "The schedule {{ $labels.name }} fails or does not run"
          runbook: docs/runbook/work.md#althingschedulefails
      - alert: AlthingJobFails
        expr: max_over_time(althing_health_finding{problem=~"job_failed|job_halted|missing_results|job_blocked|job_stalled"}[1m])
        for: 5m
        annotations:
          summary: "The job {{ $labels.name }} has failed or cannot go on"
          runbook: docs/runbook/work.md#althingjobfails
      - alert: AlthingLongWait
        expr: max_over_time(althing_health_finding{problem=~"long_wait"}[1m])
        for: 5m
        annotations:
          summary: "A process waits long for the lock {{ $labels.name }}"
          runbook: docs/runbook/work.md#althinglongwait
      - alert: AlthingRelayStalls
        expr: max_over_time(althing_health_finding{problem=~"relay_stalled|refused_rows"}[1m])
        for: 2m
        annotations:
          summary: "Rows of the outbox do not reach {{ $labels.name }}"
          runbook: docs/runbook/work.md#althingrelaystalls
      - alert: AlthingSagaStuck
        expr: max_over_time(althing_health_finding{problem=~"no_coordinator|coordinator_paused|coordinator_stalled|saga_failing|long_saga|open_api"}[1m])
        for: 5m
        annotations:
          summary: "Sagas do not end {{ $labels.name }}"
          runbook: docs/runbook/work.md#althingsagastuck
      - alert: AlthingInDoubt
        expr: max_over_time(althing_health_finding{problem=~"in_doubt"}[1m])
        for: 2m
        annotations:
          summary: "A prepared transaction holds locks in {{ $labels.name }}"
          runbook: docs/runbook/work.md#althingindoubt
      - alert: AlthingNoSource
        expr: max_over_time(althing_health_finding{problem=~"no_source"}[1m])
        for: 5m
        annotations:
          summary: "No peer has all of the share {{ $labels.name }}"
          runbook: docs/runbook/work.md#althingnosource
      - alert: AlthingEngineUnfit
        expr: max_over_time(althing_health_finding{problem=~"writes_blocked|worker_errors|unsafe_setting"}[1m])
        for: 2m
        annotations:
          summary: "The engine takes no writes, or is unsafe: {{ $labels.name }}"
          runbook: docs/runbook/work.md#althingengineunfit
      - alert: AlthingClusterUnwell
        expr: max_over_time(althing_health_finding{problem=~"no_leader|no_space|corrupt|node_down|low_space|node_behind"}[1m])
        for: 5m
        annotations:
          summary: "The cluster needs attention: {{ $labels.problem }} {{ $labels.name }}"
          runbook: docs/runbook/work.md#althingclusterunwell
      - alert: AlthingUnreadable
        expr: max_over_time(althing_health_finding{problem=~"unreadable|incomplete"}[1m])
        for: 2m
        annotations:
          summary: "The console cannot check {{ $labels.name }}"
          runbook: docs/runbook/work.md#althingunreadable
      - alert: AlthingNoReport
        expr: absent(althing_health_findings) or (up == 0 and on (job, instance) max_over_time(althing_health_findings[1d]))
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus gets no health report"
          runbook: docs/runbook/work.md#althingnoreport
      - alert: AlthingNotReady
        expr: (althing_process_ready == 0 unless althing_process_stopping == 1) or (up == 0 and on (job, instance) max_over_time(althing_process_ready[1d]))
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot do its work"
          runbook: docs/runbook/work.md#althingnotready
      - alert: AlthingAttemptsFail
        # Each wait of a saga ends an attempt of its turn.
        expr: sum by (job, name) (rate(althing_worker_attempts{outcome=~"failed|panicked|time_limit", name!="althing.saga-turns/default"}[10m])) > sum by (job, name) (rate(althing_worker_attempts{outcome="done"}[10m]))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Most attempts of {{ $labels.name }} fail"
          runbook: docs/runbook/work.md#althingattemptsfail
