//! The table of a node's counters.
//!
//! An agent writes a counter, the status carries it by name, and commands, health checks and `/metrics` read it. A reader that looked for
//! the name itself would take a wrong name for zero. So only this table has the names, and both sides use fields that are made from it:
//!
//! - Each group becomes a struct of counters for its one writer (`src/node/agent/counters.rs`). A row that nothing writes doesn't compile.
//! - Each row with a type becomes a field of `NodeMetrics` or `PeerMetrics` (`status.rs`), for the readers.
//!
//! A row is `field: type = "name on the wire",`. A counter that no code reads needs no type; `tercet status --json` shows it too. A node of
//! another release may answer, so the names never change. Only the rings name their own counters, which begin with `ring_stalls_`.

/// Passes the table to the macro `$define`: first the counters of the node, then those that it has for each peer. The name of a peer's
/// counter ends in a dot and the peer's id.
#[macro_export]
macro_rules! counter_table {
    ($define:ident) => {
        $define! { NodeMetrics:
            ConductorCounters {
                accepted = "conductor_accepted",
                // All refused connections. Some reasons have their own counters.
                refused = "conductor_refused",
                too_many: u64 = "conductor_too_many",
                // The limit of client connections.
                clients_max: u64 = "clients_max",
                timed_out: u64 = "conductor_timed_out",
                // Connections that did not start with a hello.
                malformed: u64 = "conductor_malformed",
                dials = "conductor_dials",
                // All accepted clients that have moved into shared memory.
                shared_memory = "conductor_shared_memory",
                process_nonce: u64 = "process_nonce",
            }

            DispatcherCounters {
                clients_accepted = "dispatcher_clients_accepted",
                clients_refused = "dispatcher_clients_refused",
                // Clients closed because they did not read their answers.
                clients_too_slow: u64 = "dispatcher_clients_too_slow",
                publish_frames = "dispatcher_publish_frames",
            }

            BatcherCounters {
                // Batches sealed as leader, and the events in them.
                batches_sealed = "batcher_batches_sealed",
                events_sealed = "batcher_events_sealed",
                // Those that were sealed while an entry was in flight, because only the network delayed the commits.
                batches_sealed_early = "batcher_batches_sealed_early",
                // Acknowledgements and replies that this node has sent before its leader could.
                events_answered_as_follower = "batcher_events_answered_as_follower",
                entries_applied = "batcher_entries_applied",
                events_committed: u64 = "batcher_events_committed",
                bytes_committed: u64 = "batcher_bytes_committed",
                leader_changes: u64 = "batcher_leader_changes",
                // Events refused: with a gap before them, of an older epoch, of an unknown producer, or too large.
                refused_gap: u64 = "batcher_refused_gap",
                refused_epoch: u64 = "batcher_refused_epoch",
                refused_producer: u64 = "batcher_refused_producer",
                refused_event: u64 = "batcher_refused_event",
                refused_rows: u64 = "batcher_refused_rows",
                // Events whose new ids had no space, and events whose ids belong to other events.
                refused_ids = "batcher_refused_ids",
                reused_ids: u64 = "batcher_reused_ids",
                conflicts = "batcher_conflicts",
                conditions_asked_again = "batcher_conditions_asked_again",
                rows_expired = "batcher_rows_expired",
                timers_late_ms: u64 = "timers_late_ms",
                elections_won = "batcher_elections_won",
                leaderships_lost = "batcher_leaderships_lost",
                // Messages dropped because a peer sender's ring was full.
                peer_messages_dropped = "batcher_peer_messages_dropped",
                // Duplicate events. Of some the original was appended but not committed, of others still in the open batch.
                duplicates: u64 = "batcher_duplicates",
                duplicates_of_appended = "batcher_duplicates_of_appended",
                duplicates_of_gathering = "batcher_duplicates_of_gathering",
                // Events that were not stored, because their ids were known.
                duplicate_ids: u64 = "batcher_duplicate_ids",
                // Dead letters of consumers, stored as leader.
                dead_letters: u64 = "dead_letters",
                // Times this node restarted its election timers because it was late itself.
                self_suspicions = "batcher_self_suspicions",
                // Peers found to be down: connections closed, reconnect refused.
                peers_gone = "batcher_peers_gone",
                // Elections that replaced a leader that was alive, without transfers and closed connections.
                false_elections = "batcher_false_elections",
                // The timeout for a silent leader if the node has increased it, or 0.
                raised_detection_ms: u64 = "batcher_raised_detection_ms",
                // Times the disk finished nothing for `disk_stall_limit`.
                disk_stalls: u64 = "batcher_disk_stalls",
                transfers_begun = "batcher_transfers_begun",
                member_changes = "batcher_member_changes",
                // Messages refused because another incarnation of the peer is accepted.
                peer_messages_refused = "batcher_peer_messages_refused",
                // Producers that were deleted because a new name needed their place.
                producers_forgotten = "batcher_producers_forgotten",
                trims = "batcher_trims",
                // Checkpoints passed to the log writer.
                checkpoints = "batcher_checkpoints",
                // Checkpoints sent to peers, those of them for a peer that was too slow, installed here, and reached by this node's log since.
                checkpoints_sent = "batcher_checkpoints_sent",
                checkpoints_without_log = "batcher_checkpoints_without_log",
                checkpoints_installed = "batcher_checkpoints_installed",
                checkpoints_reached = "batcher_checkpoints_reached",
                // This node may have lost entries that it acknowledged.
                is_recovering: bool = "batcher_in_doubt",
                // Voters of a new cluster that this node has not contacted yet.
                voters_unmet: u64 = "batcher_voters_unmet",
                // The data directory was rolled back.
                is_rolled_back: bool = "batcher_rolled_back",
                // Voters that this node waits for although they belong to another cluster.
                other_cluster: u64 = "batcher_other_cluster",
                // The cluster version in force.
                cluster_version: u64 = "cluster_version",
                // The random half of the cluster's id, or 0 before this node has committed it.
                cluster_id_low: u64 = "cluster_id_low",
                // Peers that refuse this node; 0 while there is a leader.
                refused_by: u64 = "batcher_refused_by",
                // The value of `refused_by` if all those peers refuse this node as no member; otherwise 0.
                unknown_to: u64 = "batcher_unknown_to",
                is_copy: bool = "batcher_is_copy",
            }

            // Copies of the batcher's state.
            GaugeCounters {
                // `None`: the batcher doesn't run.
                term: Option<u64> = "term",
                // 0 while there is no leader.
                leader_id: u64 = "leader_id",
                is_leader: bool = "is_leader",
                leaderless_ms: u64 = "leaderless_ms",
                // The election timeout, without jitter.
                election_timeout_us: u64 = "election_timeout_us",
                commit_index: u64 = "commit_index",
                // Committed entries that this node lacks, as far as its leader has told.
                missing_entries: u64 = "missing_entries",
                is_caught_up: bool = "is_caught_up",
                // The disk finishes no writes, or refuses them.
                is_disk_stalled: bool = "is_disk_stalled",
                producers: u64 = "producers",
                producers_active: u64 = "producers_active",
                // Those that are deleted when a new name needs their place: active ones, and expired ones.
                producers_unused: u64 = "producers_unused",
                producers_unneeded: u64 = "producers_unneeded",
                producers_max: u64 = "producers_max",
                // 0: no limit.
                producers_names_max: u64 = "producers_names_max",
                // Remembered ids of events, and the age of the newest one that this process has forgotten, or 0.
                ids: u64 = "ids",
                ids_max: u64 = "ids_max",
                ids_remembered_ms: u64 = "ids_remembered_ms",
                // Of the fullest reserve, or of the space for the topics without a rule.
                ids_used_percent: u64 = "ids_used_percent",
                clients: u64 = "clients",
                clients_previous_protocol: u64 = "clients_previous_protocol",
                clients_shared_memory: u64 = "clients_shared_memory",
                // As leader: the longest time behind and the most attempts of a consumer.
                consumer_behind_ms: u64 = "consumer_behind_ms",
                consumer_attempts: u64 = "consumer_attempts",
                // As leader: consumers that fail again and again, or whose unread events were deleted. Those in the metrics count.
                consumers_failing: u64 = "consumers_failing",
                consumers_deleted_unread: u64 = "consumers_deleted_unread",
                // How often the gauges were updated: a sign of life.
                gauge_updates: u64 = "gauge_updates",
            }

            RetentionCounters {
                // This node's settings, which `status` compares between nodes. Not set: the largest number.
                retention_bytes: u64 = "retention_bytes",
                retention_age_ns: u64 = "retention_age_ns",
                retention_slack_age_ns: u64 = "retention_slack_age_ns",
                archive_rules: u64 = "archive_rules",
                erasures: u64 = "erasures",
                archive_first_offset: u64 = "archive_first_offset",
                archive_files = "archive_files",
                archive_bytes: u64 = "archive_bytes",
                archive_missing: u64 = "archive_missing",
                archive_is_failing: bool = "archive_is_failing",
                // The `DiskErrorKind` for which the archive can't be written, or 0.
                archive_failure: u64 = "archive_failure",
                // The rule for `*` is the one that a restore has added, and the age that it had before.
                has_restore_rule: bool = "has_restore_rule",
                restore_rule_age_before_ns: u64 = "restore_rule_age_before_ns",
                // The offsets that all jumps have skipped.
                offsets_skipped: u64 = "offsets_skipped",
                // The first offset that the newest jump has skipped, and the offset after that jump.
                jump_first_offset: u64 = "jump_first_offset",
                jump_next_offset: u64 = "jump_next_offset",
                // The leader takes no events, because the disks are full.
                events_wait_for_space: bool = "events_wait_for_space",
            }

            StandbyCounters {
                is_standby: bool = "is_standby",
                // The data directory of this standby node can't be restored now.
                is_unrestorable: bool = "is_unrestorable",
            }

            // The service of the program that contains the node. `ServiceCounters` explains these rows and those of the tables.
            ProgramCounters {
                service_condition: u64 = "service_condition",
                service_offset: u64 = "service_offset",
                service_is_starting: bool = "service_is_starting",
                service_saved_at: u64 = "service_saved_at",
                service_saved_offset: u64 = "service_saved_offset",
                service_saved_bytes: u64 = "service_saved_bytes",
                service_has_later_state: bool = "service_has_later_state",
                service_saving_ms: u64 = "service_saving_ms",
                service_outputs_waiting_ms: u64 = "service_outputs_waiting_ms",
                service_states_saved = "service_states_saved",
                service_parts_sent_again = "service_parts_sent_again",
                service_transfers = "service_transfers",
                service_agreement: u64 = "service_agreement",
                service_was_outvoted: bool = "service_was_outvoted",
                service_slowest_ms: u64 = "service_slowest_ms",
                service_slowest_offset: u64 = "service_slowest_offset",
                service_cannot_save: bool = "service_cannot_save",
                service_restarts: u64 = "service_restarts",
                service_comparisons = "service_comparisons",
            }

            TablesCounters {
                tables_condition: u64 = "tables_condition",
                tables_offset: u64 = "tables_offset",
                tables_is_starting: bool = "tables_is_starting",
                tables_saved_offset: u64 = "tables_saved_offset",
                tables_saved_bytes = "tables_saved_bytes",
                tables_saving_ms = "tables_saving_ms",
                tables_states_saved = "tables_states_saved",
                tables_parts_sent_again = "tables_parts_sent_again",
                tables_transfers = "tables_transfers",
                tables_rows: u64 = "tables_rows",
                tables_bytes: u64 = "tables_bytes",
                tables_bytes_max: u64 = "tables_bytes_max",
                timers: u64 = "timers",
            }

            LogWriterCounters {
                // Calls of fdatasync for the log, and how long they took in total.
                flushes: u64 = "log_writer_flushes",
                flush_us: u64 = "log_writer_flush_us",
                // Size of all segments.
                log_bytes: u64 = "log_writer_log_bytes",
                segment_bytes: u64 = "log_writer_segment_bytes",
                // Files that can become the next segments.
                spare_segments: u64 = "log_writer_spare_segments",
                // Bytes of entries written.
                bytes_written = "log_writer_bytes_written",
                // Writes of the hard state, and how long their flushes took in total.
                hard_state_writes: u64 = "log_writer_hard_state_writes",
                hard_state_us: u64 = "log_writer_hard_state_us",
                // Times the disk was full when the log needed a segment.
                disk_full = "log_writer_disk_full",
                // The `DiskErrorKind` for which the log cannot grow, or 0.
                log_refusal: u64 = "log_writer_refusal",
                // That reason is the limit of the file size, and not a full disk.
                log_is_size_limit: bool = "log_writer_is_size_limit",
                // Entries wait because of it.
                log_is_waiting: bool = "log_writer_is_waiting",
                checkpoints = "log_writer_checkpoints",
                // Writes of the thread `node`. With `disk`, each has a single entry.
                inline_writes = "log_writer_single_entries",
                // Those of them that have only copied entries into the mapped tail.
                tail_copies = "log_writer_tail_copies",
            }

            // Only a node whose threads have the mode `shared` has these.
            SharedModeCounters {
                takeovers = "log_writer_takeovers",
            }

            DeliveryCounters {
                subscriptions = "delivery_subscriptions",
                entries_delivered = "delivery_entries_delivered",
                // Reads of the log for subscribers behind the window.
                cold_reads = "delivery_cold_reads",
                subscribers_refused = "delivery_subscribers_refused",
            }

            ReaderCounters {
                lists_written = "reader_lists_written",
                lists_copied = "reader_lists_copied",
                lists_damaged = "reader_lists_damaged",
                deleted_lists_skipped = "reader_deleted_lists_skipped",
                key_filters_written = "reader_key_filters_written",
                key_filters_damaged = "reader_key_filters_damaged",
                // How often a search by key has skipped parts.
                key_skips = "reader_key_skips",
                archive_reads = "reader_archive_reads",
                archive_damage = "reader_archive_damage",
            }

            // Only a node that repairs its log has these. It lacks most other groups, which readers then see as zero.
            RepairCounters {
                entries_lost: u64 = "mending_entries_lost",
                // Entries repaired with other nodes' copies.
                entries_repaired: u64 = "mending_entries_mended",
                questions = "mending_questions",
                answers = "mending_answers",
            }

            // The supervisor measures these.
            HostCounters {
                disk_free_bytes: u64 = "disk_free_bytes",
                disk_size_bytes: u64 = "disk_size_bytes",
                // The size of the segments, the archive, and all files beside them.
                data_bytes = "data_bytes",
                // The mean time of recent flushes. It includes votes, because they are flushed also without a leader. 0: there was no flush.
                flush_mean_us: u64 = "flush_mean_us",
                // Client connections refused in the last seconds.
                refused_lately: u64 = "refused_lately",
                // Damaged entries that this process has replaced before the last start of its threads.
                repaired_before_start: u64 = "repaired_entries",
            }

            SecurityCounters {
                is_open_to_all: bool = "is_open_to_all",
                allows_plaintext: bool = "allows_plaintext",
                certificate_end: u64 = "certificate_end",
                certificate_renewal: u64 = "certificate_renewal",
                // A `ClientRefusal`, or 0.
                client_refusal: u64 = "client_refusal",
                clients_checksum: u64 = "clients_checksum",
                authorities_checksum: u64 = "authorities_checksum",
            }
        }

        $define! { PeerMetrics:
            PeerCounters {
                is_member: bool = "peer_is_member",
                is_connected: bool = "peer_is_connected",
                // The `DialError` of the last dial, or 0.
                dial_error: u64 = "peer_dial_error",
                // As leader: entries that are not stable on the peer.
                lag_entries: u64 = "peer_lag_entries",
                // By how much the peer's wall clock is ahead of this node's.
                clock_offset_us: Option<i64> = "peer_clock_offset_us",
            }

            // Only a peer that has been a standby node since this node's start has these.
            StandbyPeerCounters {
                is_standby: bool = "peer_is_standby",
                // The standby node has reported how far it is. Only the leader sets this row and the next ones.
                is_standby_known: bool = "standby_is_known",
                can_be_restored: bool = "standby_can_be_restored",
                events_behind: u64 = "standby_events_behind",
                behind_us: u64 = "standby_behind_us",
            }

            PeerSenderCounters {
                bytes_sent = "peer_sender_bytes_sent",
                frames_sent = "peer_sender_frames_sent",
                // Commands dropped because no stream was open. Raft sends them again.
                frames_dropped = "peer_sender_frames_dropped",
            }

            AckReceiverCounters {
                bytes_received = "ack_receiver_bytes_received",
                frames_received = "ack_receiver_frames_received",
                frames_refused = "ack_receiver_frames_refused",
            }
        }
    };
}

pub use counter_table;
