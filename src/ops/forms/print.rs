//! Formats events for `subscribe` and `web`: only the body, or one line of JSON.

use std::io::{self, Write};

use data_encoding::BASE64;
use serde::Serialize;
use serde_json::{Value, json};
use tercet_client::StoredEvent;

use crate::forms::json::write_json_line;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Printer {
    Raw,
    Json,
    /// JSON with at most this many bytes of each body.
    Shortened(usize),
}

/// The output of `--json`. Exactly one of the two body fields is set.
#[derive(Serialize)]
struct Line<'a> {
    offset: u64,
    index: u64,
    topic: &'a str,
    producer: &'a str,
    sequence: u64,
    timestamp_unix_ns: u64,
    written_unix_ns: u64,
    #[serde(skip_serializing_if = "is_zero")]
    priority: u8,
    #[serde(skip_serializing_if = "Option::is_none")]
    body: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    body_base64: Option<String>,
    /// The whole length of a shortened body.
    #[serde(skip_serializing_if = "Option::is_none")]
    body_bytes: Option<usize>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    attributes: Vec<(&'a str, Value)>,
}

/// The default priority is left out of the JSON, because most programs don't use priorities.
#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
const fn is_zero(priority: &u8) -> bool {
    *priority == 0
}

/// The attributes as a list of pairs. Names can repeat, so a JSON object would lose some.
pub fn attributes_json<'a>(attributes: impl Iterator<Item = (&'a str, &'a [u8])>) -> Vec<(&'a str, Value)> {
    let each = |value: &[u8]| match std::str::from_utf8(value) {
        Ok(text) => json!({ "text": text }),
        Err(_) => json!({ "base64": BASE64.encode(value) }),
    };
    attributes.map(|(name, value)| (name, each(value))).collect()
}

impl Printer {
    pub fn print(self, out: &mut impl Write, event: &StoredEvent<'_>) -> io::Result<()> {
        match self {
            Self::Raw => out.write_all(event.body).and_then(|()| out.write_all(b"\n")),
            Self::Json | Self::Shortened(_) => {
                let limit = if let Self::Shortened(limit) = self { limit } else { usize::MAX };
                let body = std::str::from_utf8(event.body).ok();
                let body = body.map(|text| &text[..text.floor_char_boundary(limit)]);
                let bytes = &event.body[..event.body.len().min(limit)];
                let line = Line {
                    offset: event.offset,
                    index: event.index,
                    topic: event.topic,
                    producer: event.producer,
                    sequence: event.sequence,
                    timestamp_unix_ns: event.timestamp_unix_ns,
                    written_unix_ns: event.written_unix_ns,
                    priority: event.priority,
                    body,
                    body_base64: body.is_none().then(|| BASE64.encode(bytes)),
                    body_bytes: (event.body.len() > limit).then_some(event.body.len()),
                    attributes: attributes_json(event.attributes()),
                };
                write_json_line(out, &line)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use tercet_client::StoredEvent;
    use tercet_core::base::ids::Sequence;
    use tercet_core::entry::{EventParts, encode_event, next_checked};

    use super::Printer;

    fn printed(printer: Printer, body: &[u8]) -> Vec<u8> {
        print_with(printer, &[], body)
    }

    fn print_with(printer: Printer, attributes: &[(&str, &[u8])], body: &[u8]) -> Vec<u8> {
        let sequence = Sequence(9);
        let topic = "quakes";
        let timestamp_unix_ns = 1_700_000_000_000_000_001;
        let parts = EventParts { sequence, timestamp_unix_ns, priority: 0, topic, attributes, body };
        let mut encoded = Vec::new();
        encode_event(&mut encoded, &parts).unwrap();
        let event = StoredEvent::from_view(
            &next_checked(&encoded).unwrap().0,
            "usgs",
            7,
            3,
            1_700_000_000_000_000_002,
        );
        let mut out = Vec::new();
        printer.print(&mut out, &event).unwrap();
        out
    }

    #[test]
    fn raw_output_is_body_and_newline() {
        assert_eq!(printed(Printer::Raw, b"a\r"), b"a\r\n");
        assert_eq!(printed(Printer::Raw, b""), b"\n");
        assert_eq!(printed(Printer::Raw, &[0, 255]), [0, 255, b'\n']);
    }

    #[test]
    fn json_has_exactly_the_documented_fields() {
        let mut expected = json!({
            "offset": 7, "index": 3, "topic": "quakes", "producer": "usgs", "sequence": 9,
            "timestamp_unix_ns": 1_700_000_000_000_000_001_u64,
            "written_unix_ns": 1_700_000_000_000_000_002_u64, "body": "\"é\n",
        });
        let read = |bytes: Vec<u8>| serde_json::from_slice::<Value>(&bytes).unwrap();
        let line = printed(Printer::Json, "\"é\n".as_bytes());
        assert_eq!(line.iter().filter(|byte| **byte == b'\n').count(), 1, "one object, one line");
        assert_eq!(read(line), expected);
        expected.as_object_mut().unwrap().remove("body");
        expected["body_base64"] = json!("/wA=");
        assert_eq!(read(printed(Printer::Json, &[255, 0])), expected);
        let attributes: [(&str, &[u8]); 2] = [("tercet.error", b"no stock"), ("key", &[255, 0])];
        expected["attributes"] =
            json!([["tercet.error", { "text": "no stock" }], ["key", { "base64": "/wA=" }]]);
        assert_eq!(read(print_with(Printer::Json, &attributes, &[255, 0])), expected);
    }
}
