//! Carries texts in a node's status, which has only counters with short names.
//!
//! A text is split into the names of several counters: `name.0.first part`, `name.1.second part`, and so on.
//!
//! The node splits the name of its service, and problems of the service, the tables or security. `ops/health` joins the parts again.

const PART_BYTES: usize = 40;

/// Returns the counters that carry this text. Their value 1 has no meaning.
pub fn split_text(name: &str, text: &str) -> Vec<(String, u64)> {
    let mut parts = Vec::new();
    let mut rest = text;
    while !rest.is_empty() {
        let (part, later) = rest.split_at(rest.floor_char_boundary(PART_BYTES));
        parts.push((format!("{name}.{}.{part}", parts.len()), 1));
        rest = later;
    }
    parts
}

/// Empty if the counters have no such text.
pub fn join_text(name: &str, counters: &[(String, u64)]) -> String {
    let parts =
        counters.iter().filter_map(|(key, _)| key.strip_prefix(name)?.strip_prefix('.')?.split_once('.'));
    parts.map(|(_, part)| part).collect()
}
