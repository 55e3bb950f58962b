//! Decides when a file that left the log may be written again. Tested by `tools/lab/tests/threads`.
//!
//! A reader can still hold a removed segment, and recycling would overwrite the bytes that it reads. So `segments.rs` releases a file only
//! after this check, which changes nothing.

use tercet_core::base::sync::Arc;

/// Whether nobody else holds `shared`, so all reads through it have finished.
///
/// `strong_count` cannot replace this: it is a relaxed load, so it does not order later writes after those reads (rule
/// 9).
pub fn is_unshared<T>(shared: &mut Arc<T>) -> bool {
    Arc::get_mut(shared).is_some()
}
