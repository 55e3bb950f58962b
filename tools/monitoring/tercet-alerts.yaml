# Alert rules for Prometheus. They expect that the scrape job is called `tercet`:
#
#   scrape_configs:
#     - job_name: tercet
#       static_configs:
#         - targets: ["tercet-1:9201", "tercet-2:9201", "tercet-3:9201"]
#
# docs/playbooks/monitor.md shows the job for Kubernetes.
#
# Restarts of one node after the other cause no alert. `tercet-lab monitor --alerts` tests each rule.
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
        expr: tercet_clients >= 0.9 * tercet_clients_max or increase(tercet_refused_connections_total{reason="too_many"}[5m]) > 0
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
        # It is behind, lacks its state, has stopped, or its name is refused.
        expr: tercet_service_condition >= 5
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The service on {{ $labels.instance }} does not work; `tercet status` says why"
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
