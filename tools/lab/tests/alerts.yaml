# Unit tests of tools/monitoring/tercet-alerts.yaml, for `promtool test rules`.
rule_files: [../../monitoring/tercet-alerts.yaml]
evaluation_interval: 15s
tests:
  - name: the service has a large state
    interval: 15s
    input_series:
      - { series: 'tercet_disk_free_bytes{job="tercet", instance="a"}', values: 3100x4 2900x20 }
      - { series: 'tercet_service_saved_bytes{job="tercet", instance="a"}', values: 1000x24 }
    alert_rule_test:
      - { eval_time: 2m, alertname: TercetNoSpaceForServiceState, exp_alerts: [] }
      - eval_time: 3m
        alertname: TercetNoSpaceForServiceState
        exp_alerts:
          - exp_labels: { job: tercet, instance: a, severity: critical }
            exp_annotations:
              summary: a will soon lack the space to save the service's state
              playbook: docs/playbooks/disk-full.md
  - name: Prometheus finds no node
    interval: 15s
    input_series: []
    alert_rule_test:
      - eval_time: 2m
        alertname: TercetNoLeader
        exp_alerts:
          - exp_labels: { job: tercet, severity: critical }
            exp_annotations:
              summary: The cluster has no leader and accepts no events, or Prometheus finds no job `tercet`
              playbook: docs/playbooks/no-leader.md
  - name: a node repaired an entry before the first scrape
    interval: 15s
    input_series:
      - { series: 'up{job="tercet", instance="a"}', values: 1x20 }
      - { series: 'tercet_has_leader{job="tercet", instance="a"}', values: 1x20 }
      - { series: 'tercet_repaired_entries_total{job="tercet", instance="a"}', values: 1x20 }
    alert_rule_test:
      - eval_time: 4m
        alertname: TercetNoLeader
        exp_alerts: []
      - eval_time: 4m
        alertname: TercetDamagedData
        exp_alerts:
          - exp_labels: { job: tercet, instance: a, severity: warning }
            exp_annotations:
              summary: a has repaired damaged log entries; check its disk
              playbook: docs/playbooks/corruption-reported.md
  - name: the leader changes while a consumer is behind, and a nightly job is too
    interval: 15s
    input_series:
      - { series: 'tercet_consumer_behind_seconds{job="tercet", instance="a", consumer="mailer"}', values: 1000+15x8 stale }
      - { series: 'tercet_consumer_behind_seconds{job="tercet", instance="b", consumer="mailer"}', values: _x12 1180+15x20 }
      - { series: 'tercet_consumer_behind_seconds{job="tercet", instance="a", consumer="nightly-report"}', values: 90000x40 }
    alert_rule_test:
      - eval_time: 1m
        alertname: TercetConsumerBehind
        exp_alerts:
          - exp_labels: { job: tercet, consumer: mailer, severity: warning }
            exp_annotations:
              summary: Consumer mailer is 17m 40s behind
              playbook: docs/playbooks/dead-letters.md
      - eval_time: 2m45s
        alertname: TercetConsumerBehind
        exp_alerts:
          - exp_labels: { job: tercet, consumer: mailer, severity: warning }
            exp_annotations:
              summary: Consumer mailer is 18m 40s behind
              playbook: docs/playbooks/dead-letters.md
  - name: one service is behind after its start, and another one has stopped
    interval: 15s
    input_series:
      - { series: 'tercet_service_condition{job="tercet", instance="a"}', values: 2 5x4 3x20 }
      - { series: 'tercet_service_condition{job="tercet", instance="b"}', values: 3 7x24 }
    alert_rule_test:
      - eval_time: 3m
        alertname: TercetServiceNotWorking
        exp_alerts:
          - exp_labels: { job: tercet, instance: b, severity: warning }
            exp_annotations:
              summary: The service on b does not work; `tercet status` says why
              playbook: docs/playbooks/service-does-not-work.md
  - name: ids are almost full, and last for 2 s on the node that has forgotten some
    interval: 15s
    input_series:
      - { series: 'tercet_ids_used_ratio{job="tercet", instance="a"}', values: 0.8x24 }
      - { series: 'tercet_ids_remembered_seconds{job="tercet", instance="a"}', values: 2x24 }
      - { series: 'tercet_ids_remembered_seconds{job="tercet", instance="b"}', values: 0x24 }
    alert_rule_test:
      - eval_time: 3m
        alertname: TercetIdsAlmostFull
        exp_alerts:
          - exp_labels: { job: tercet, severity: warning }
            exp_annotations:
              summary: The ids of events use 80% of their space
              playbook: docs/playbooks/ids-are-full.md
      - eval_time: 3m
        alertname: TercetIdsLastBriefly
        exp_alerts:
          - exp_labels: { job: tercet, severity: warning }
            exp_annotations:
              summary: In a busy topic, ids last only 2s
              playbook: docs/playbooks/ids-are-full.md

  - name: the tables of one node are almost full, and those of another have stopped
    interval: 15s
    input_series:
      - { series: 'tercet_tables_bytes{job="tercet", instance="a"}', values: 8192x24 }
      - { series: 'tercet_tables_limit_bytes{job="tercet", instance="a"}', values: 10240x24 }
      - { series: 'tercet_tables_bytes{job="tercet", instance="b"}', values: 8191x24 }
      - { series: 'tercet_tables_limit_bytes{job="tercet", instance="b"}', values: 10240x24 }
      - { series: 'tercet_tables_bytes{job="tercet", instance="c"}', values: 0x24 }
      - { series: 'tercet_tables_limit_bytes{job="tercet", instance="c"}', values: 0x24 }
      - { series: 'tercet_tables_condition{job="tercet", instance="a"}', values: 2 5x4 3x20 }
      - { series: 'tercet_tables_condition{job="tercet", instance="b"}', values: 3 7x24 }
      - { series: 'tercet_disk_free_bytes{job="tercet", instance="a"}', values: 24575x24 }
      - { series: 'tercet_disk_free_bytes{job="tercet", instance="b"}', values: 24575x24 }
    alert_rule_test:
      - eval_time: 3m
        alertname: TercetNoSpaceForTables
        exp_alerts:
          - exp_labels: { job: tercet, instance: a, severity: critical }
            exp_annotations:
              summary: a will soon lack the space to save the tables
              playbook: docs/playbooks/disk-full.md
      - eval_time: 3m
        alertname: TercetTablesAlmostFull
        exp_alerts:
          - exp_labels: { job: tercet, instance: a, severity: warning }
            exp_annotations:
              summary: The tables on a have 8kiB, at least 80 % of their limit
              playbook: docs/playbooks/tables-are-full.md
      - eval_time: 3m
        alertname: TercetTablesNotWorking
        exp_alerts:
          - exp_labels: { job: tercet, instance: b, severity: warning }
            exp_annotations:
              summary: The tables on b do not work; `tercet status` says why
              playbook: docs/playbooks/tables-are-full.md
  - name: a consumer gives up an event, and then the leader dies
    interval: 15s
    input_series:
      - { series: 'tercet_dead_letters_total{job="tercet", instance="a"}', values: 0x8 1x2 stale }
      - { series: 'tercet_dead_letters_total{job="tercet", instance="b"}', values: 7x100 }
    alert_rule_test:
      - eval_time: 2m
        alertname: TercetDeadLetters
        exp_alerts: []
      - eval_time: 10m
        alertname: TercetDeadLetters
        exp_alerts:
          - exp_labels: { job: tercet, severity: warning }
            exp_annotations:
              summary: Consumers have given up events, which are dead letters now
              playbook: docs/playbooks/dead-letters.md
      - eval_time: 20m
        alertname: TercetDeadLetters
        exp_alerts: []
  - name: a certificate expires
    interval: 15s
    input_series:
      - { series: 'tercet_certificate_renewal_time_seconds{job="tercet", instance="a"}', values: 180x40 }
      - { series: 'tercet_certificate_end_time_seconds{job="tercet", instance="a"}', values: 240x40 }
      - { series: 'tercet_refuses_clients{job="tercet", instance="a"}', values: 0x16 1x24 }
      # Without certificates.
      - { series: 'tercet_certificate_renewal_time_seconds{job="tercet", instance="c"}', values: 0x40 }
      - { series: 'tercet_certificate_end_time_seconds{job="tercet", instance="c"}', values: 0x40 }
    alert_rule_test:
      - eval_time: 3m
        alertname: TercetCertificateExpires
        exp_alerts: []
      - eval_time: 3m15s
        alertname: TercetCertificateExpires
        exp_alerts:
          - exp_labels: { job: tercet, instance: a, severity: warning }
            exp_annotations:
              summary: The certificate of a should have been renewed at 1970-01-01 00:03:00 +0000 UTC
              playbook: docs/playbooks/certificates.md
      - eval_time: 4m
        alertname: TercetNodeRefusesClients
        exp_alerts: []
      - eval_time: 5m15s
        alertname: TercetNodeRefusesClients
        exp_alerts:
          - exp_labels: { job: tercet, instance: a, severity: critical }
            exp_annotations:
              summary: a refuses new clients; /readyz says why
              playbook: docs/playbooks/certificates.md
  - name: a broken line to a standby node is one alert, also while the leader changes
    interval: 15s
    input_series:
      - { series: 'tercet_is_leader{job="tercet", instance="a"}', values: 1x4 0x30 }
      - { series: 'tercet_is_leader{job="tercet", instance="b"}', values: 0x4 1x30 }
      - { series: 'tercet_peer_is_standby{job="tercet", instance="a", peer="4"}', values: 1x35 }
      - { series: 'tercet_peer_is_standby{job="tercet", instance="b", peer="4"}', values: 1x35 }
      - { series: 'tercet_peer_connected{job="tercet", instance="a", peer="4"}', values: 0x35 }
      - { series: 'tercet_peer_connected{job="tercet", instance="b", peer="4"}', values: 0x35 }
      - { series: 'tercet_peer_lag_entries{job="tercet", instance="b", peer="4"}', values: 5000x35 }
      - { series: 'tercet_standby_behind_seconds{job="tercet", instance="b", peer="4"}', values: _x4 60+15x30 }
      - { series: 'tercet_is_standby{job="tercet", instance="far"}', values: 1x35 }
      - { series: 'tercet_ready{job="tercet", instance="far"}', values: 0x35 }
      - { series: 'tercet_peer_connected{job="tercet", instance="far", peer="1"}', values: 0x35 }
    alert_rule_test:
      - eval_time: 2m15s
        alertname: TercetStandbyBehind
        exp_alerts:
          - exp_labels: { job: tercet, peer: "4", severity: warning }
            exp_annotations:
              summary: "Standby node 4 is disconnected, over 10 s behind, or can't be restored; `tercet status` says which"
              playbook: docs/playbooks/second-site.md
      - { eval_time: 8m, alertname: TercetNodesCannotConnect, exp_alerts: [] }
      - { eval_time: 8m, alertname: TercetFollowerBehind, exp_alerts: [] }
      - { eval_time: 8m, alertname: TercetNodeNotReady, exp_alerts: [] }
  - name: late timers are one alert, also while the leader changes
    interval: 15s
    input_series:
      - { series: 'tercet_timers_late_seconds{job="tercet", instance="a"}', values: 9 9 20 20 0x8 }
      - { series: 'tercet_timers_late_seconds{job="tercet", instance="b"}', values: 0x3 30x8 }
    alert_rule_test:
      - { eval_time: 1m15s, alertname: TercetTimersLate, exp_alerts: [] }
      - eval_time: 1m30s
        alertname: TercetTimersLate
        exp_alerts:
          - exp_labels: { job: tercet, severity: warning }
            exp_annotations:
              summary: Timers are 30s late
              playbook: docs/playbooks/timers-are-late.md
  - name: a gap in an archive is an alert unless the node fills it
    interval: 1m
    input_series:
      - { series: 'tercet_archive_missing_offsets{job="tercet", instance="a"}', values: 900-100x9 0x10 }
      - { series: 'tercet_archive_missing_offsets{job="tercet", instance="b"}', values: 70x20 }
    alert_rule_test:
      - eval_time: 16m
        alertname: TercetArchiveHasGaps
        exp_alerts:
          - exp_labels: { job: tercet, instance: b, severity: warning }
            exp_annotations:
              summary: The archive of b lacks events of kept topics
              playbook: docs/playbooks/archive-has-gaps.md
  - name: two nodes lead, first for a moment and then for long
    interval: 15s
    input_series:
      - { series: 'tercet_is_leader{job="tercet", instance="a"}', values: 1x30 }
      - { series: 'tercet_is_leader{job="tercet", instance="b"}', values: 1 1 0x9 1x18 }
    alert_rule_test:
      - { eval_time: 4m, alertname: TercetSeveralLeaders, exp_alerts: [] }
      - eval_time: 5m
        alertname: TercetSeveralLeaders
        exp_alerts:
          - exp_labels: { job: tercet, severity: critical }
            exp_annotations:
              summary: Several nodes lead, so they form separate clusters; `tercet status` says what to do
              playbook: docs/playbooks/node-lost-its-disk.md
  - name: a node has no certificates, and is neither local nor starting
    interval: 1m
    input_series:
      - { series: 'tercet_certificate_end_time_seconds{job="tercet", instance="a"}', values: 0x20 }
      - { series: 'tercet_ready{job="tercet", instance="a"}', values: 1x20 }
      - { series: 'tercet_certificate_end_time_seconds{job="tercet", instance="b"}', values: 9000x20 }
      - { series: 'tercet_ready{job="tercet", instance="b"}', values: 1x20 }
      - { series: 'tercet_certificate_end_time_seconds{job="tercet", instance="c"}', values: 0x20 }
      - { series: 'tercet_ready{job="tercet", instance="c"}', values: 0x20 }
      - { series: 'tercet_certificate_end_time_seconds{job="tercet", instance="127.0.0.1:9201"}', values: 0x20 }
      - { series: 'tercet_ready{job="tercet", instance="127.0.0.1:9201"}', values: 1x20 }
    alert_rule_test:
      - { eval_time: 14m, alertname: TercetNoCertificates, exp_alerts: [] }
      - eval_time: 16m
        alertname: TercetNoCertificates
        exp_alerts:
          - exp_labels: { job: tercet, instance: a, severity: warning }
            exp_annotations:
              summary: a has no certificates, so anyone who reaches it can read and change everything
              playbook: docs/playbooks/certificates.md
  - name: one node has 80 % of its clients, and another one is starting
    interval: 15s
    input_series:
      - { series: 'tercet_clients{job="tercet", instance="a"}', values: 80x8 }
      - { series: 'tercet_clients_max{job="tercet", instance="a"}', values: 100x8 }
      - { series: 'tercet_clients{job="tercet", instance="b"}', values: 0x8 }
      - { series: 'tercet_clients_max{job="tercet", instance="b"}', values: 0x8 }
    alert_rule_test:
      - eval_time: 2m
        alertname: TercetTooManyClients
        exp_alerts:
          - exp_labels: { job: tercet, instance: a, severity: warning }
            exp_annotations:
              summary: a refuses client connections, or soon does
              playbook: docs/playbooks/too-many-clients.md
  - name: one service waits briefly, one waits for long, and one is refused
    interval: 15s
    input_series:
      - { series: 'tercet_service_condition{job="tercet", instance="a"}', values: 1x2 3x12 }
      - { series: 'tercet_service_condition{job="tercet", instance="b"}', values: 1x15 }
      - { series: 'tercet_service_condition{job="tercet", instance="c"}', values: 8x15 }
    alert_rule_test:
      - { eval_time: 45s, alertname: TercetServiceCannotBegin, exp_alerts: [] }
      - eval_time: 1m15s
        alertname: TercetServiceCannotBegin
        exp_alerts:
          - exp_labels: { job: tercet, instance: b, severity: warning }
            exp_annotations:
              summary: The service on b can't begin; `tercet status` says why
              playbook: docs/playbooks/service-does-not-work.md
          - exp_labels: { job: tercet, instance: c, severity: warning }
            exp_annotations:
              summary: The service on c can't begin; `tercet status` says why
              playbook: docs/playbooks/service-does-not-work.md
      - { eval_time: 3m, alertname: TercetServiceNotWorking, exp_alerts: [] }
  - name: a node runs no service, first like all others and then alone
    interval: 1m
    input_series:
      - { series: 'tercet_service_condition{job="tercet", instance="a"}', values: 0x20 }
      - { series: 'tercet_ready{job="tercet", instance="a"}', values: 1x20 }
      - { series: 'tercet_service_condition{job="tercet", instance="b"}', values: 0x9 3x10 }
      - { series: 'tercet_ready{job="tercet", instance="b"}', values: 1x20 }
      - { series: 'tercet_service_condition{job="tercet", instance="c"}', values: 0x20 }
      - { series: 'tercet_ready{job="tercet", instance="c"}', values: 0x20 }
    alert_rule_test:
      - { eval_time: 9m, alertname: TercetServiceMissing, exp_alerts: [] }
      - eval_time: 16m
        alertname: TercetServiceMissing
        exp_alerts:
          - exp_labels: { job: tercet, instance: a, severity: warning }
            exp_annotations:
              summary: a doesn't run the cluster's service
              playbook: docs/playbooks/service-does-not-work.md
  - name: no node runs the service that has a snapshot
    interval: 1m
    input_series:
      - { series: 'tercet_service_condition{job="tercet", instance="a"}', values: 0x6 }
      - { series: 'tercet_ready{job="tercet", instance="a"}', values: 1x6 }
      - { series: 'tercet_service_saved_bytes{job="tercet", instance="a"}', values: 100x6 }
    alert_rule_test:
      - eval_time: 6m
        alertname: TercetServiceMissing
        exp_alerts:
          - exp_labels: { job: tercet, instance: a, severity: warning }
            exp_annotations:
              summary: a doesn't run the cluster's service
              playbook: docs/playbooks/service-does-not-work.md
  - name: the states can't be compared, and then they differ
    interval: 15s
    input_series:
      - { series: 'tercet_service_agreement{job="tercet", instance="a"}', values: 2x11 3x8 }
      - { series: 'tercet_service_agreement{job="tercet", instance="b"}', values: 1x11 3x8 }
    alert_rule_test:
      - { eval_time: 2m, alertname: TercetServiceStatesDiffer, exp_alerts: [] }
      - eval_time: 4m
        alertname: TercetServiceStatesDiffer
        exp_alerts:
          - exp_labels: { job: tercet, severity: critical }
            exp_annotations:
              summary: No majority has the same state of the service, so no snapshot counts and the log grows
              playbook: docs/playbooks/service-does-not-work.md
  - name: one outvoted service has loaded a snapshot, and another one still waits
    interval: 15s
    input_series:
      - { series: 'tercet_service_outvoted{job="tercet", instance="a"}', values: 1x12 }
      - { series: 'tercet_service_condition{job="tercet", instance="a"}', values: 9 3x11 }
      - { series: 'tercet_service_outvoted{job="tercet", instance="b"}', values: 1x4 0x7 }
      - { series: 'tercet_service_condition{job="tercet", instance="b"}', values: 9x12 }
      - { series: 'tercet_service_outvoted{job="tercet", instance="c"}', values: 0x12 }
      - { series: 'tercet_service_condition{job="tercet", instance="c"}', values: 3x12 }
    alert_rule_test:
      - eval_time: 2m
        alertname: TercetServiceOutvoted
        exp_alerts:
          - exp_labels: { job: tercet, instance: a, severity: warning }
            exp_annotations:
              summary: "The service on a was outvoted: a majority had another state"
              playbook: docs/playbooks/service-does-not-work.md
          - exp_labels: { job: tercet, instance: b, severity: warning }
            exp_annotations:
              summary: "The service on b was outvoted: a majority had another state"
              playbook: docs/playbooks/service-does-not-work.md
      - { eval_time: 3m, alertname: TercetServiceNotWorking, exp_alerts: [] }
  - name: a busy service stops saving after two hours, and saves again later
    interval: 5m
    input_series:
      - { series: 'tercet_service_condition{job="tercet", instance="a"}', values: 3x45 }
      - { series: 'tercet_committed_bytes_total{job="tercet", instance="a"}', values: 0+50000000x45 }
      - { series: 'tercet_service_saved_bytes{job="tercet", instance="a"}', values: 1000000x45 }
      - { series: 'tercet_service_saved_offset{job="tercet", instance="a"}', values: 0+10x24 240x17 500x2 }
    alert_rule_test:
      - { eval_time: 2h, alertname: TercetServiceSnapshotOverdue, exp_alerts: [] }
      - eval_time: 3h20m
        alertname: TercetServiceSnapshotOverdue
        exp_alerts:
          - exp_labels: { job: tercet, severity: warning }
            exp_annotations:
              summary: A snapshot of the service is overdue, because `save` fails or takes long; `tercet status` says where
              playbook: docs/playbooks/service-does-not-work.md
      - { eval_time: 3h35m, alertname: TercetServiceSnapshotOverdue, exp_alerts: [] }
  - name: a snapshot is overdue only after hours under little load
    interval: 5m
    input_series:
      - { series: 'tercet_service_condition{job="tercet", instance="a"}', values: 3x45 }
      - { series: 'tercet_committed_bytes_total{job="tercet", instance="a"}', values: 0+5000000x45 }
      - { series: 'tercet_service_saved_bytes{job="tercet", instance="a"}', values: 1000000x45 }
      - { series: 'tercet_service_saved_offset{job="tercet", instance="a"}', values: 10x45 }
    alert_rule_test:
      - { eval_time: 2h, alertname: TercetServiceSnapshotOverdue, exp_alerts: [] }
      - eval_time: 3h
        alertname: TercetServiceSnapshotOverdue
        exp_alerts:
          - exp_labels: { job: tercet, severity: warning }
            exp_annotations:
              summary: A snapshot of the service is overdue, because `save` fails or takes long; `tercet status` says where
              playbook: docs/playbooks/service-does-not-work.md
  - name: one service pauses briefly, and another one for long
    interval: 1m
    input_series:
      - { series: 'tercet_service_condition{job="tercet", instance="a"}', values: 4x3 3x3 }
      - { series: 'tercet_service_condition{job="tercet", instance="b"}', values: 4x7 }
    alert_rule_test:
      - { eval_time: 4m, alertname: TercetServiceOutputsWait, exp_alerts: [] }
      - eval_time: 6m
        alertname: TercetServiceOutputsWait
        exp_alerts:
          - exp_labels: { job: tercet, instance: b, severity: warning }
            exp_annotations:
              summary: The service on b is paused until the leader has written its outputs
              playbook: docs/playbooks/service-does-not-work.md
  - name: one service is slow once, and another one all the time
    interval: 1m
    input_series:
      - { series: 'tercet_service_slowest_entry_seconds{job="tercet", instance="a"}', values: 0.25 0.1x6 }
      - { series: 'tercet_service_slowest_entry_seconds{job="tercet", instance="b"}', values: 0.25x7 }
    alert_rule_test:
      - { eval_time: 4m, alertname: TercetServiceSlow, exp_alerts: [] }
      - eval_time: 6m
        alertname: TercetServiceSlow
        exp_alerts:
          - exp_labels: { job: tercet, instance: b, severity: warning }
            exp_annotations:
              summary: The service on b needs up to 250ms for one log entry
              playbook: docs/playbooks/service-does-not-work.md
