//! The rules for topics and names. Encoders and decoders both check them.
//!
//! A wildcard of another system can be a valid topic here, so such a filter would silently miss events. [`explain_foreign_wildcard`] makes
//! the message for that mistake.

use super::error::EntryError;
use crate::base::limits::{PRODUCER_NAME_BYTES_MAX, TOPIC_BYTES_MAX};

/// Checks a topic: 1 to [`TOPIC_BYTES_MAX`] bytes, no control characters, no whitespace, no `*` (it ends a
/// subscriber's prefix filter).
pub fn validate_topic(topic: &str) -> Result<(), EntryError> {
    if is_plain(topic.as_bytes()) {
        return Ok(());
    }
    if topic.is_empty() {
        return Err(EntryError::Topic("is empty"));
    }
    if topic.len() > TOPIC_BYTES_MAX {
        return Err(EntryError::Topic("is longer than 255 bytes"));
    }
    for character in topic.chars() {
        if character == '*' {
            return Err(EntryError::Topic("contains '*'"));
        }
        if character.is_whitespace() {
            return Err(EntryError::Topic("contains whitespace"));
        }
        if character.is_control() {
            return Err(EntryError::Topic("contains a control character"));
        }
    }
    Ok(())
}

/// Says what is wrong with a topic filter in the syntax of another system. Here, `orders.>` is the name of a topic.
pub fn explain_foreign_wildcard(filter: &str) -> Option<String> {
    const GENERAL_ADVICE: &str = "Use topics, or prefixes that end in '*', each as a filter of its own";
    let explain = |mistake: &str, advice: &str| match filter.strip_suffix('*') {
        Some(prefix) => format!("{mistake}: this selects only topics that begin with '{prefix}'. {advice}"),
        None => format!("{mistake}: this selects only the topic '{filter}'. {advice}"),
    };

    let is_regular_expression = filter.starts_with('^')
        || filter.ends_with('$')
        || filter == ".*"
        || filter.contains("\\.")
        || filter.ends_with("]*");
    if is_regular_expression {
        return Some(explain("a filter is not a regular expression", GENERAL_ADVICE));
    }
    if let Some(separator) = filter.matches([',', '|']).next() {
        return Some(explain(&format!("'{separator}' doesn't separate topics"), GENERAL_ADVICE));
    }

    // The wildcards of NATS and MQTT are whole parts between dots or slashes.
    let starts = std::iter::once(0).chain(filter.match_indices(['.', '/']).map(|(at, _)| at + 1));
    let mut parts = starts.map(|at| (at, filter[at..].split(['.', '/']).next().unwrap_or_default()));
    let (at, part) = parts.find(|(_, part)| matches!(*part, ">" | "#" | "+"))?;
    let advice = format!("Use '{}*' for all topics with this prefix", &filter[..at]);
    Some(explain(&format!("'{part}' is no wildcard"), &advice))
}

/// Checks the name of a producer, cluster or attribute: 1 to [`PRODUCER_NAME_BYTES_MAX`] bytes, no control
/// characters.
pub fn validate_name(name: &str) -> Result<(), EntryError> {
    if name.is_empty() {
        return Err(EntryError::Name("is empty"));
    }
    if name.len() > PRODUCER_NAME_BYTES_MAX {
        return Err(EntryError::Name("is longer than 255 bytes"));
    }
    // Most names are printable ASCII, which needs no decoding.
    let is_printable = name.bytes().fold(true, |are_all, byte| are_all & (b' '..=b'~').contains(&byte));
    if !is_printable && name.chars().any(char::is_control) {
        return Err(EntryError::Name("contains a control character"));
    }
    Ok(())
}

pub(super) fn check_topic(bytes: &[u8]) -> Result<(), EntryError> {
    if is_plain(bytes) {
        return Ok(());
    }
    validate_topic(std::str::from_utf8(bytes).map_err(|_| EntryError::Topic("is not UTF-8"))?)
}

/// Whether this is a valid topic of printable ASCII characters, as nearly all are. Every node checks every event, so a
/// table decides about each byte.
fn is_plain(topic: &[u8]) -> bool {
    const IS_ALLOWED: [bool; 256] = {
        let mut table = [false; 256];
        let mut byte = 0;
        while byte < table.len() {
            table[byte] = (byte as u8).is_ascii_graphic() && byte as u8 != b'*';
            byte += 1;
        }
        table
    };
    (1..=TOPIC_BYTES_MAX).contains(&topic.len()) && topic.iter().all(|byte| IS_ALLOWED[usize::from(*byte)])
}

pub(super) fn check_name(bytes: &[u8]) -> Result<(), EntryError> {
    const _: () = assert!(TOPIC_BYTES_MAX <= PRODUCER_NAME_BYTES_MAX, "a plain topic is a valid name");
    if is_plain(bytes) { Ok(()) } else { decode_name(bytes).map(drop) }
}

pub(super) fn decode_name(bytes: &[u8]) -> Result<&str, EntryError> {
    let name = std::str::from_utf8(bytes).map_err(|_| EntryError::Name("is not UTF-8"))?;
    validate_name(name)?;
    Ok(name)
}

/// The text in bytes that [`check_topic`] or [`check_name`] accepted.
pub(super) fn checked_text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).unwrap_or_default()
}

/// Like `==`. Most names are short, and a call of `memcmp` would take longer than their comparison.
#[inline]
pub(super) fn is_same_name(one: &[u8], other: &[u8]) -> bool {
    one.len() == other.len()
        && match one.len() {
            // The first and the last chunk can overlap. Together they cover the whole name.
            4..=8 => {
                one.first_chunk::<4>() == other.first_chunk() && one.last_chunk::<4>() == other.last_chunk()
            }
            9..=16 => {
                one.first_chunk::<8>() == other.first_chunk() && one.last_chunk::<8>() == other.last_chunk()
            }
            _ => one == other,
        }
}

#[cfg(test)]
mod tests {
    use super::is_same_name;

    #[test]
    fn each_byte_of_a_name_counts() {
        for length in 1..20 {
            let name = vec![b'a'; length];
            assert!(is_same_name(&name, &name.clone()) && !is_same_name(&name, &name[1..]));
            for at in 0..length {
                let mut other = name.clone();
                other[at] = b'b';
                assert!(!is_same_name(&name, &other), "byte {at} of {length}");
            }
        }
    }
}
