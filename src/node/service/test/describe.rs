//! Describes events and their differences in one line.

use tercet_core::entry::{DEAD_LETTER_SUFFIX, EventView, LETTER_ERROR_ATTRIBUTE};

const SHOWN_BYTES_MAX: usize = 200;

pub(super) fn describe_event(topic: &str, body: &[u8], offset: u64) -> String {
    format!("the event {} of '{topic}' at offset {offset}", quote(body))
}

pub(super) fn contrast_outputs(found: Option<EventView<'_>>, expected: Option<EventView<'_>>) -> String {
    match (found, expected) {
        (Some(found), Some(expected)) if found.topic == expected.topic => {
            format!("{} in '{}'", contrast_fields(&found, &expected), found.topic)
        }
        (found, expected) => format!("{} instead of {}", describe_output(found), describe_output(expected)),
    }
}

fn error_of<'a>(output: &EventView<'a>) -> Option<&'a [u8]> {
    output.attributes.get(LETTER_ERROR_ATTRIBUTE).filter(|_| output.topic.ends_with(DEAD_LETTER_SUFFIX))
}

fn describe_output(output: Option<EventView<'_>>) -> String {
    let Some(output) = output else { return "nothing".to_owned() };
    match error_of(&output) {
        Some(error) => format!("the error {}", quote(error)),
        None => format!("{} in '{}'", quote(output.body), output.topic),
    }
}

/// The first field in which two outputs differ.
fn contrast_fields(found: &EventView<'_>, expected: &EventView<'_>) -> String {
    let list_attributes = |output: &EventView<'_>| {
        let pairs = output.attributes.iter().map(|(name, value)| [name.as_bytes(), b"=", value].concat());
        pairs.collect::<Vec<_>>().join(&b' ')
    };
    if let Some((found, expected)) = error_of(found).zip(error_of(expected))
        && found != expected
    {
        format!("the error {}", contrast(found, expected))
    } else if found.body != expected.body {
        format!("the body {}", contrast(found.body, expected.body))
    } else if found.timestamp_unix_ns != expected.timestamp_unix_ns {
        format!("the timestamp {} instead of {}", found.timestamp_unix_ns, expected.timestamp_unix_ns)
    } else if found.priority != expected.priority {
        format!("the priority {} instead of {}", found.priority, expected.priority)
    } else {
        format!("the attributes {}", contrast(&list_attributes(found), &list_attributes(expected)))
    }
}

/// Shows long values from shortly before their first difference.
pub(super) fn contrast(found: &[u8], expected: &[u8]) -> String {
    let equal = found.iter().zip(expected).take_while(|(found, expected)| found == expected).count();
    let start = equal.saturating_sub(SHOWN_BYTES_MAX / 2);
    let cut = if start > 0 { "…" } else { "" };
    format!("{cut}{} instead of {cut}{}", quote(&found[start..]), quote(&expected[start..]))
}

pub(super) fn quote(bytes: &[u8]) -> String {
    let cut = if bytes.len() > SHOWN_BYTES_MAX { "…" } else { "" };
    format!("'{}'{cut}", bytes[..bytes.len().min(SHOWN_BYTES_MAX)].escape_ascii())
}
