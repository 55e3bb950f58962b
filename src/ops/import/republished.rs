//! The ways in which the copy of a stored event differs from its original, as with `subscribe --json | publish`.
//!
//! Some attributes belong to state that a copy doesn't carry: a table, a transaction, or the record of a retry. Such an event is still
//! published, but the user gets a warning.

use tercet_core::entry::{
    DEAD_LETTER_ATTRIBUTE, DEAD_LETTER_SUFFIX, LETTER_OFFSET_ATTRIBUTE, ROW_ATTRIBUTE, WRITES_ATTRIBUTE,
};

const COPY_OF_ROWS: &str = "the input has events of a table. Their copy lacks the rows whose events retention has deleted, and it replaces \
    newer values. Under another topic it makes no rows, or with --rows no deletes. To copy a table, use `tercet table export` and \
    `tercet table import`";
const COPY_OF_TRANSACTIONS: &str = "the input has writes of transactions, which are copied one by one. If it lacks some of their writes, \
    add those yourself";
const COPY_OF_RETRIES: &str = "the input has events from `tercet consumer retry`. If this cluster also gets their originals or their dead \
    letters, its consumers can handle these events twice. With --rows, they can replace newer values. To prevent both, leave out \
    the lines with tercet.dead_letter";
const COPY_OF_LETTERS: &str = "the input has dead letters, which name offsets of their old log. `tercet consumer retry` publishes them \
    even if they were retried there, and `tercet topic erase --offset` can't match them with their events; check them yourself. \
    The copies have no ids, so only --producer makes this command safe to repeat";

/// Whether an event is a dead letter if it is published to this topic.
pub fn is_dead_letter(topic: &str, attributes: &[(String, Vec<u8>)]) -> bool {
    topic.ends_with(DEAD_LETTER_SUFFIX) && attributes.iter().any(|(name, _)| name == LETTER_OFFSET_ATTRIBUTE)
}

pub fn list_warnings(topic: &str, attributes: &[(String, Vec<u8>)]) -> Vec<&'static str> {
    // The other attributes of a letter describe its event. In another topic, they can take effect again.
    if is_dead_letter(topic, attributes) {
        return vec![COPY_OF_LETTERS];
    }
    let to_warning = |(name, _): &(String, Vec<u8>)| match name.as_str() {
        ROW_ATTRIBUTE => Some(COPY_OF_ROWS),
        DEAD_LETTER_ATTRIBUTE => Some(COPY_OF_RETRIES),
        WRITES_ATTRIBUTE => Some(COPY_OF_TRANSACTIONS),
        _ => None,
    };
    attributes.iter().filter_map(to_warning).collect()
}
