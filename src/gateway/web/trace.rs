//! The headers `traceparent` and `tracestate`, which become attributes of a request's events.
//!
//! W3C Trace Context says that a receiver ignores a header that is not valid. So a broken tracer never fails a request.

use tercet_core::entry::Trace;
use tercet_core::http::Request;

/// The length of a `traceparent` in version 00. Later versions can add fields.
const PARENT_BYTES: usize = 55;
/// The standard asks for at least 512.
const HEADER_BYTES_MAX: usize = 2048;

fn is_valid_parent(text: &str) -> bool {
    let is_hex = |field: &str, digits| {
        field.len() == digits && field.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
    };
    let is_id = |field: &str, digits| is_hex(field, digits) && field.bytes().any(|byte| byte != b'0');
    let [version, trace_id, span_id, flags, ..] = Vec::from_iter(text.split('-'))[..] else { return false };
    let bytes_max = if version == "00" { PARENT_BYTES } else { HEADER_BYTES_MAX };
    let has_ids = is_id(trace_id, 32) && is_id(span_id, 16);
    is_hex(version, 2) && version != "ff" && has_ids && is_hex(flags, 2) && text.len() <= bytes_max
}

pub fn read_trace(request: &Request) -> Option<Trace> {
    let mut parents = request.headers("traceparent");
    let parent = parents.next().filter(|parent| is_valid_parent(parent) && parents.next().is_none())?;
    let state = Vec::from_iter(request.headers("tracestate").filter(|part| !part.is_empty())).join(",");
    let has_state = (1..=HEADER_BYTES_MAX).contains(&state.len());
    Some(Trace { parent: parent.into(), state: has_state.then(|| state.into_bytes()) })
}

#[cfg(test)]
mod tests {
    use super::is_valid_parent;

    #[test]
    fn parent_follows_the_standard() {
        let valid = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
        assert!(is_valid_parent(valid) && is_valid_parent(&format!("01{}-more", &valid[2..])));
        for invalid in [
            format!("{valid}-more"),
            valid.to_uppercase(),
            valid.replacen("00", "ff", 1),
            valid.replace("00f067aa0ba902b7", "0000000000000000"),
            valid[..54].to_owned(),
            String::new(),
        ] {
            assert!(!is_valid_parent(&invalid), "{invalid}");
        }
    }
}
