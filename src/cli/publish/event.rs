//! The events of input lines. With `--input-format json`, a line is what `subscribe --json` prints.

use std::borrow::Cow;

use data_encoding::BASE64;
use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::Event;
use crate::entry::{KEY_ATTRIBUTE, POSITION_ATTRIBUTE};

/// Other attributes need space too.
const KEY_BYTES_MAX: usize = crate::base::limits::ATTRIBUTES_BYTES_MAX / 2;

/// An event of the input.
pub struct InputEvent<'a> {
    pub topic: Cow<'a, str>,
    pub body: Cow<'a, [u8]>,
    pub attributes: Vec<(String, Vec<u8>)>,
    pub priority: u8,
    pub timestamp_unix_ns: Option<u64>,
}

/// One object. An unknown field is an error, because its contents would be lost.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    topic: Option<String>,
    body: Option<String>,
    body_base64: Option<String>,
    #[serde(default)]
    attributes: Vec<(String, Value)>,
    #[serde(default)]
    priority: u8,
    timestamp_unix_ns: Option<u64>,
    // Where the event was. It gets another place.
    #[serde(default, rename = "offset")]
    _offset: IgnoredAny,
    #[serde(default, rename = "index")]
    _index: IgnoredAny,
    #[serde(default, rename = "producer")]
    _producer: IgnoredAny,
    #[serde(default, rename = "sequence")]
    _sequence: IgnoredAny,
    #[serde(default, rename = "written_unix_ns")]
    _written_unix_ns: IgnoredAny,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Value {
    Text(String),
    Base64(String),
}

/// Whether a line is what `subscribe --json` prints.
pub fn is_printed_event(line: &[u8]) -> bool {
    line.starts_with(b"{\"offset\":") && InputEvent::parse("", line).is_ok()
}

impl<'a> InputEvent<'a> {
    pub const fn plain(topic: &'a str, line: &'a [u8]) -> Self {
        Self {
            topic: Cow::Borrowed(topic),
            body: Cow::Borrowed(line),
            attributes: Vec::new(),
            priority: 0,
            timestamp_unix_ns: None,
        }
    }

    /// Reads an object. `topic` replaces its topic, unless it is empty. The error says what is wrong with the line.
    pub fn parse(topic: &'a str, line: &[u8]) -> Result<Self, String> {
        let line: Line = serde_json::from_slice(line).map_err(|error| explain(&error))?;
        let topic = match topic {
            "" => Cow::Owned(line.topic.ok_or("it has no `topic`, and there is no --topic")?),
            topic => Cow::Borrowed(topic),
        };
        let body = match (line.body, line.body_base64) {
            (Some(text), None) => text.into_bytes(),
            (None, Some(text)) => decode("body_base64", &text)?,
            _ => return Err("it needs either `body` or `body_base64`".to_owned()),
        };
        let mut attributes = Vec::new();
        for (name, value) in line.attributes {
            let value = match value {
                Value::Text(text) => text.into_bytes(),
                Value::Base64(text) => decode(&name, &text)?,
            };
            // It belongs to the consumer that has published the original.
            if name != POSITION_ATTRIBUTE {
                attributes.push((name, value));
            }
        }
        Ok(Self {
            topic,
            body: Cow::Owned(body),
            attributes,
            priority: line.priority,
            timestamp_unix_ns: line.timestamp_unix_ns,
        })
    }

    /// Sets the attribute `key` to this field of the body. The text "7" and the number 7 are the same key.
    pub fn with_key(mut self, field: Option<&str>) -> Result<Self, String> {
        let Some(field) = field else { return Ok(self) };
        let mut object: serde_json::Map<String, serde_json::Value> = serde_json::from_slice(&self.body)
            .map_err(|error| format!("--key needs a JSON object: {}", explain(&error)))?;
        let key = match object.remove(field) {
            Some(serde_json::Value::String(text)) => text,
            Some(serde_json::Value::Number(number)) if !number.is_f64() => number.to_string(),
            _ => {
                return Err(format!(
                    "--key needs a text or an integer in the field `{}`",
                    field.escape_debug()
                ));
            }
        };
        if key.len() > KEY_BYTES_MAX {
            let field = field.escape_debug();
            return Err(format!(
                "the field `{field}` has {} bytes; choose a shorter one for --key",
                key.len()
            ));
        }
        self.attributes.retain(|(name, _)| name != KEY_ATTRIBUTE);
        self.attributes.push((KEY_ATTRIBUTE.to_owned(), key.into_bytes()));
        Ok(self)
    }

    /// `attributes` are those of [`attributes`](Self::attributes).
    pub fn to_event<'e>(&'e self, attributes: &'e [(&'e str, &'e [u8])]) -> Event<'e> {
        Event {
            topic: &self.topic,
            body: &self.body,
            attributes,
            priority: self.priority,
            timestamp_unix_ns: self.timestamp_unix_ns,
        }
    }

    pub fn attributes(&self) -> Vec<(&str, &[u8])> {
        self.attributes.iter().map(|(name, value)| (name.as_str(), value.as_slice())).collect()
    }
}

fn decode(name: &str, text: &str) -> Result<Vec<u8>, String> {
    BASE64.decode(text.as_bytes()).map_err(|error| format!("`{name}` is not valid Base64: {error}"))
}

/// The parser sees one line, so its line number is always 1.
fn explain(error: &serde_json::Error) -> String {
    error.to_string().replace(" at line 1 column ", " at column ")
}

#[cfg(test)]
mod tests {
    use super::InputEvent;

    #[test]
    fn bad_lines_are_explained() {
        for (line, reason) in [
            ("", "EOF while parsing a value"),
            ("hello", "expected value at column 1"),
            ("[1]", "invalid type"),
            (r#"{"topic":"t","body":"a"} x"#, "trailing characters at column 26"),
            (r#"{"topic":"t"}"#, "either `body` or `body_base64`"),
            (r#"{"topic":"t","body":"a","body_base64":""}"#, "either `body` or `body_base64`"),
            (r#"{"topic":"t","body_base64":"a"}"#, "`body_base64` is not valid Base64"),
            (r#"{"topic":"t","body":"a","atributes":[]}"#, "unknown field `atributes`"),
            (r#"{"topic":"t","body":"a","attributes":[["k","v"]]}"#, "at column"),
            (r#"{"topic":"t","body":"a","attributes":[["k",{"base64":"%"}]]}"#, "`k` is not valid Base64"),
            (r#"{"body":"a"}"#, "no `topic`"),
        ] {
            let error = InputEvent::parse("", line.as_bytes()).err().unwrap();
            assert!(error.contains(reason), "{line}: {error}");
        }
    }
}
