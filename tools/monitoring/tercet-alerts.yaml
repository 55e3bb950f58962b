# Alert rules for Prometheus. They expect that the scrape job is called `tercet`:
#
#   scrape_configs:
#     - job_name: tercet
#       static_configs:
#         - targets: ["tercet-1:9201", "tercet-2:9201", "tercet-3:9201"]
#
# docs/playbooks/monitor.md shows the job for Kubernetes.
#
# Restarts of one node after the other cause no alert. `tercet-lab monitor --alerts` and tools/lab/tests/alerts.yaml test the rules.
groups:
  - name: tercet
    rules:
      - alert: TercetNoLeader
        # Also if no node runs. In Kubernetes, Prometheus then forgets the nodes.
        expr: max by (job) (tercet_has_leader) == 0 or max by (job) (up{job="tercet"}) == 0 or absent(up{job="tercet"})
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: The cluster has no leader and accepts no events, or Prometheus finds no job `tercet`
          playbook: docs/playbooks/no-leader.md

      - alert: TercetSeveralLeaders
        # A replaced leader may not know for a moment that it is replaced.
        expr: sum by (job) (tercet_is_leader) > 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: Several nodes lead, so they form separate clusters; `tercet status` says what to do
          playbook: docs/playbooks/node-lost-its-disk.md

      - alert: TercetNodeDown
        expr: up{job="tercet"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          playbook: docs/playbooks/a-node-died.md

      - alert: TercetNodeNotReady
        # A standby node has an alert of its own.
        expr: tercet_ready == 0 unless tercet_is_standby == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} runs, but is not ready; `tercet status` says why"
          playbook: docs/playbooks/no-leader.md

      - alert: TercetNodeRefusesClients
        # Open connections still work.
        expr: tercet_refuses_clients == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} refuses new clients; /readyz says why"
          playbook: docs/playbooks/certificates.md

      - alert: TercetCertificateExpires
        # A quarter of its validity is left, or 30 days.
        expr: 0 < tercet_certificate_renewal_time_seconds < time()
        labels: { severity: warning }
        annotations:
          summary: "The certificate of {{ $labels.instance }} should have been renewed at {{ $value | humanizeTimestamp }}"
          playbook: docs/playbooks/certificates.md

      - alert: TercetNoCertificates
        # A node that is scraped on a loopback address is taken for a local test. A starting node reports no certificate yet.
        expr: tercet_certificate_end_time_seconds{instance!~"localhost:.*|127\\..*"} == 0 and tercet_ready == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has no certificates, so anyone who reaches it can read and change everything"
          playbook: docs/playbooks/certificates.md

      - alert: TercetNodesCannotConnect
        # While a node is down, its peers are not the problem.
        expr: >-
          tercet_peer_connected == 0 unless on (job) (up{job="tercet"} == 0)
          unless tercet_peer_is_standby == 1 unless on (job, instance) tercet_is_standby == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot connect to node {{ $labels.peer }}"
          playbook: docs/playbooks/nodes-cannot-connect.md

      - alert: TercetFollowerBehind
        expr: tercet_peer_lag_entries > 1000 unless tercet_peer_is_standby == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.peer }} is {{ $value }} log entries behind"
          playbook: docs/playbooks/a-node-is-slow.md

      - alert: TercetStandbyBehind
        # Only the leader reports it. The alert continues if another node leads.
        expr: >-
          count by (job, peer) (tercet_standby_behind_seconds > 10 or tercet_standby_restorable == 0
          or (tercet_peer_connected == 0 and tercet_peer_is_standby == 1 and on (job, instance) tercet_is_leader == 1))
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Standby node {{ $labels.peer }} is disconnected, over 10 s behind, or can't be restored; `tercet status` says which"
          playbook: docs/playbooks/second-site.md

      - alert: TercetSlowDisk
        expr: histogram_quantile(0.5, rate(tercet_disk_flush_duration_seconds_bucket[5m])) > 0.05
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} needs {{ $value | humanizeDuration }} to flush its log"
          playbook: docs/playbooks/a-node-is-slow.md

      - alert: TercetDiskAlmostFull
        expr: tercet_disk_free_bytes < 0.1 * tercet_disk_size_bytes and tercet_disk_free_bytes < 10737418240
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of disk space left"
          playbook: docs/playbooks/disk-full.md

      - alert: TercetWrongClock
        expr: abs(tercet_peer_clock_offset_seconds) > 0.5
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The clocks of {{ $labels.instance }} and node {{ $labels.peer }} differ by {{ $value | humanizeDuration }}"
          playbook: docs/playbooks/wrong-clock.md

      - alert: TercetTooManyClients
        expr: tercet_clients >= 0.8 * (tercet_clients_max > 0) or increase(tercet_refused_connections_total{reason="too_many"}[5m]) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refuses client connections, or soon does"
          playbook: docs/playbooks/too-many-clients.md

      - alert: TercetDamagedData
        # The node counts from its start, often before the first scrape. The alert ends when the node is restarted.
        expr: tercet_repaired_entries_total > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has repaired damaged log entries; check its disk"
          playbook: docs/playbooks/corruption-reported.md

      - alert: TercetLeaderChanges
        # A restart of each node causes at most one change a node.
        expr: max by (job) (increase(tercet_leader_changes_total[15m])) > 8
        labels: { severity: warning }
        annotations:
          summary: The cluster elects a new leader again and again
          playbook: docs/playbooks/a-node-is-slow.md

      - alert: TercetDeadLetters
        # Each node counts while it leads, so the sum includes those of an earlier leader.
        expr: sum by (job) (increase(tercet_dead_letters_total[15m])) > 0
        labels: { severity: warning }
        annotations:
          summary: Consumers have given up events, which are dead letters now
          playbook: docs/playbooks/dead-letters.md

      - alert: TercetServiceNotWorking
        # The service is behind, lacks its state, or has stopped.
        expr: 5 <= tercet_service_condition <= 7
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The service on {{ $labels.instance }} does not work; `tercet status` says why"
          playbook: docs/playbooks/service-does-not-work.md

      - alert: TercetServiceCannotBegin
        # The service waits until the cluster has stored its name, or its name is refused.
        expr: tercet_service_condition == 1 or tercet_service_condition == 8
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The service on {{ $labels.instance }} can't begin; `tercet status` says why"
          playbook: docs/playbooks/service-does-not-work.md

      - alert: TercetServiceMissing
        # A starting node reports no service yet.
        expr: >-
          tercet_service_condition == 0 and tercet_ready == 1
          and on (job) (tercet_service_condition > 0 or tercet_service_saved_bytes > 0)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} doesn't run the cluster's service"
          playbook: docs/playbooks/service-does-not-work.md

      - alert: TercetServiceStatesDiffer
        expr: count by (job) (tercet_service_agreement == 3)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: No majority has the same state of the service, so no snapshot counts and the log grows
          playbook: docs/playbooks/service-does-not-work.md

      - alert: TercetServiceOutvoted
        # The first metric stays 1 for ten minutes, even if the node loads the majority's state at once.
        expr: tercet_service_outvoted == 1 or tercet_service_condition == 9
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The service on {{ $labels.instance }} was outvoted: a majority had another state"
          playbook: docs/playbooks/service-does-not-work.md

      - alert: TercetServiceSnapshotOverdue
        # No metric shows a failed or long snapshot, so this rule looks for a log that grows without a new snapshot.
        # A snapshot is due after 4 to 16 times the size of the last one, and at least 64 MiB. The rule allows 20 times, plus 128 MiB.
        # The window of a day is for clusters with little load.
        expr: >-
          count by (job) (3 <= tercet_service_condition <= 5 and (
          (increase(tercet_committed_bytes_total[1h]) > 20 * tercet_service_saved_bytes + 134217728
          and changes(tercet_service_saved_offset[1h]) == 0)
          or (increase(tercet_committed_bytes_total[1d]) > 20 * tercet_service_saved_bytes + 134217728
          and changes(tercet_service_saved_offset[1d]) == 0)))
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: A snapshot of the service is overdue, because `save` fails or takes long; `tercet status` says where
          playbook: docs/playbooks/service-does-not-work.md

      - alert: TercetServiceOutputsWait
        # The service pauses while too many of its outputs wait for the leader.
        expr: tercet_service_condition == 4
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The service on {{ $labels.instance }} is paused until the leader has written its outputs"
          playbook: docs/playbooks/service-does-not-work.md

      - alert: TercetServiceSlow
        expr: tercet_service_slowest_entry_seconds > 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The service on {{ $labels.instance }} needs up to {{ $value | humanizeDuration }} for one log entry"
          playbook: docs/playbooks/service-does-not-work.md

      - alert: TercetIdsAlmostFull
        expr: max without (instance) (tercet_ids_used_ratio) >= 0.8
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The ids of events use {{ $value | humanizePercentage }} of their space"
          playbook: docs/playbooks/ids-are-full.md

      - alert: TercetIdsLastBriefly
        # Use the longest time after which your programs repeat an event. The metric is 0 until a node forgets an id.
        expr: min without (instance) (tercet_ids_remembered_seconds > 0) < 60
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "In a busy topic, ids last only {{ $value | humanizeDuration }}"
          playbook: docs/playbooks/ids-are-full.md

      - alert: TercetTablesAlmostFull
        expr: tercet_tables_bytes >= 0.8 * (tercet_tables_limit_bytes > 0)
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The tables on {{ $labels.instance }} have {{ $value | humanize1024 }}B, at least 80 % of their limit"
          playbook: docs/playbooks/tables-are-full.md

      - alert: TercetTablesNotWorking
        expr: tercet_tables_condition >= 5
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The tables on {{ $labels.instance }} do not work; `tercet status` says why"
          playbook: docs/playbooks/tables-are-full.md

      - alert: TercetTimersLate
        # Only the leader measures it.
        expr: max without (instance) (tercet_timers_late_seconds) >= 10
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Timers are {{ $value | humanizeDuration }} late"
          playbook: docs/playbooks/timers-are-late.md

      - alert: TercetNoSpaceForTables
        expr: tercet_disk_free_bytes < 3 * tercet_tables_bytes
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} will soon lack the space to save the tables"
          playbook: docs/playbooks/disk-full.md

      - alert: TercetNoSpaceForServiceState
        # The log is trimmed only after the next save, and the state may have grown.
        expr: tercet_disk_free_bytes < 3 * tercet_service_saved_bytes
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} will soon lack the space to save the service's state"
          playbook: docs/playbooks/disk-full.md

      # Only the leader knows the consumers. So these rules use the last 5 minutes, which include those of an earlier leader.

      - alert: TercetConsumerBehind
        # Add your consumers that are always behind, for example nightly jobs: consumer!~"nightly-report|backup-.*"
        # Events of other topics count only if the leader doesn't know the consumer's filter.
        expr: >-
          (max by (job, consumer) (max_over_time(tercet_consumer_waiting_seconds{consumer!~"nightly-.*"}[5m]))
          or max by (job, consumer) (max_over_time(tercet_consumer_behind_seconds{consumer!~"nightly-.*"}[5m]))) > 900
        labels: { severity: warning }
        annotations:
          summary: "Consumer {{ $labels.consumer }} is {{ $value | humanizeDuration }} behind"
          playbook: docs/playbooks/dead-letters.md

      - alert: TercetConsumerFailing
        expr: max by (job, consumer) (max_over_time(tercet_consumer_attempts[5m])) >= 3
        labels: { severity: warning }
        annotations:
          summary: "Consumer {{ $labels.consumer }} has tried the same event {{ $value }} times"
          playbook: docs/playbooks/dead-letters.md

      - alert: TercetConsumerStopped
        expr: max by (job, consumer) (max_over_time(tercet_consumer_deleted_events[5m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "Consumer {{ $labels.consumer }} may get no more events, because retention has deleted events that it had not read"
          playbook: docs/playbooks/dead-letters.md

      - alert: TercetArchiveHasGaps
        # A new node has gaps until it has copied the archive.
        expr: tercet_archive_missing_offsets > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The archive of {{ $labels.instance }} lacks events of kept topics"
          playbook: docs/playbooks/archive-has-gaps.md
