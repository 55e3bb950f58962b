//! The names of the counters that several modules use. Those that commands read are in `base/status.rs`, with their types.

pub use crate::base::status::names::*;
pub use crate::base::status::peer_names::*;

pub const CLIENTS_PREVIOUS_PROTOCOL: &str = "clients_previous_protocol";
pub const SEGMENT_BYTES: &str = "log_writer_segment_bytes";
pub const SPARE_SEGMENTS: &str = "log_writer_spare_segments";
pub const REFUSED_IDS: &str = "batcher_refused_ids";
pub const REUSED_IDS: &str = "batcher_reused_ids";
pub const REFUSED_ROWS: &str = "batcher_refused_rows";
pub const TIMERS: &str = "timers";
pub const ENTRIES_DELIVERED: &str = "delivery_entries_delivered";
pub const ARCHIVE_READS: &str = "reader_archive_reads";
pub const ARCHIVE_RULES: &str = "archive_rules";
pub const ARCHIVE_FIRST_OFFSET: &str = "archive_first_offset";
pub const ARCHIVE_BYTES: &str = "archive_bytes";
