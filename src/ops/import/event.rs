//! Turns a line of the input into an event, for `publish`, `table import` and `web`. It only parses, and sends nothing.
//!
//! A line is a plain body, an event as `subscribe --json` prints it (`--input-format json`), or a row as `table export` prints it.
//! [`Fields`] has the options that add a key, an id or a due time.

use std::borrow::Cow;
use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

use data_encoding::BASE64;
use serde::de::{self, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use tercet_client::{Cluster, Due, DueTime, Event, Timing};
use tercet_core::base::limits::{self, ATTRIBUTES_COUNT_MAX, ID_BYTES_MAX};
use tercet_core::base::text::shown;
use tercet_core::entry::{
    CORRECTION_ATTRIBUTE, DEAD_LETTER_ATTRIBUTE, ID_ATTRIBUTE, INPUT_ATTRIBUTE, KEY_ATTRIBUTE,
    POSITION_ATTRIBUTE, ROW_ATTRIBUTE, RowChange, Trace, check_key, is_time_attribute, target_topic,
};

use super::field::{find_field, to_text};
use super::republished;

/// The longest key of an event that is no row. Half of the space remains for other attributes.
pub const KEY_BYTES_MAX: usize = limits::ATTRIBUTES_BYTES_MAX / 2;
/// The copy of a stored event has the original's id under this name, which is as long as that of an id. As an id, it would drop an event
/// that was rightly stored twice, and a long history would fill the table of ids.
const COPIED_ID_ATTRIBUTE: &str = "copied.id";

/// The options that turn a line into an event.
#[derive(Default)]
pub struct Fields {
    /// The name of the JSON field in each body that has the key.
    pub key: Option<String>,
    /// The name of the JSON field in each body that has the id.
    pub id: Option<String>,
    /// The beginning of each id: see [`id_prefix`].
    pub id_prefix: String,
    /// Each event puts a row with its key.
    pub are_rows: bool,
    /// Each line is a row as `table export` prints it.
    pub are_exported: bool,
    /// Exported timers get no ids, so they are set even if an earlier import has set them.
    pub repeats_timers: bool,
    /// The id of a copied event stays an id.
    pub keeps_ids: bool,
    /// The exported rows may change the state of a consumer.
    pub is_forced: bool,
    /// A line without a valid key is only counted.
    pub skips_bad_keys: bool,
    /// When each row expires, or when each other event is due.
    pub due: Option<Due>,
    /// The trace of each event that has none of its own.
    pub trace: Option<Trace>,
}

impl Fields {
    /// Whether each line must be a JSON object.
    pub const fn are_used(&self) -> bool {
        self.key.is_some() || self.id.is_some() || self.are_exported
    }

    pub fn id_prefix_of_timers(&self) -> Option<&str> {
        (!self.repeats_timers).then_some(&self.id_prefix)
    }
}

/// The prefix of the ids of a client. A client with a certificate may only use ids that begin with its name.
pub fn id_prefix(cluster: &Cluster) -> String {
    cluster.certificate_name.as_ref().map_or_else(String::new, |name| format!("{name}/"))
}

/// Why a line has no valid key or id.
pub struct FieldError {
    /// `key` or `id`.
    pub flag: &'static str,
    pub reason: String,
}

/// An event of the input.
pub struct InputEvent<'a> {
    pub topic: Cow<'a, str>,
    pub body: Cow<'a, [u8]>,
    pub attributes: Vec<(String, Vec<u8>)>,
    pub priority: u8,
    pub timestamp_unix_ns: Option<u64>,
    /// The expiry of an exported row, or the timer of an exported event.
    pub due: Option<Due>,
    /// The expiry that the original of a copied row had.
    pub copied_expiry: Option<DueTime>,
    /// The offset that an exported timer had, or zero.
    pub exported_offset: u64,
    /// The line has the offset of a stored event.
    is_copy: bool,
    pub copy_warnings: Vec<&'static str>,
}

/// An event as `subscribe --json` prints it. An unknown field is an error, because its contents would be lost.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    topic: Option<String>,
    body: Option<String>,
    body_base64: Option<String>,
    #[serde(default, deserialize_with = "read_attributes")]
    attributes: Vec<(String, Value)>,
    #[serde(default)]
    priority: u8,
    timestamp_unix_ns: Option<u64>,
    /// The delay of an expiring row counts from this time.
    written_unix_ns: Option<u64>,
    // These fields say where the original was stored. The copy gets its own values.
    offset: Option<IgnoredAny>,
    #[serde(default, rename = "index")]
    _index: IgnoredAny,
    #[serde(default, rename = "producer")]
    _producer: IgnoredAny,
    #[serde(default, rename = "sequence")]
    _sequence: IgnoredAny,
}

/// A row as `table export` prints it.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RowLine {
    key: Option<String>,
    key_base64: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
    expires_in_ms: Option<u64>,
    expires_at_unix_ms: Option<u64>,
    /// The other parts of the delayed event. Only the row of a timer has this field.
    event: Option<DelayedLine>,
    /// The offset of the exported row. The imported row gets a new offset, so only timers use this: for their id and their order.
    offset: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DelayedLine {
    #[serde(deserialize_with = "read_attributes")]
    attributes: Vec<(String, Value)>,
    priority: u8,
    timestamp_unix_ns: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Value {
    Text(String),
    Base64(String),
}

/// Parses the attributes, and fails as soon as there are too many. Otherwise a long line could need ten times its size in memory.
pub fn read_attributes<'de, D: Deserializer<'de>>(list: D) -> Result<Vec<(String, Value)>, D::Error> {
    struct Limited;
    impl<'de> Visitor<'de> for Limited {
        type Value = Vec<(String, Value)>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an object with texts, or a list of names and values")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self::Value, A::Error> {
            let mut attributes = Vec::new();
            while let Some(attribute) = list.next_element()? {
                add_attribute(&mut attributes, attribute)?;
            }
            Ok(attributes)
        }

        fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Self::Value, A::Error> {
            let mut attributes = Vec::new();
            while let Some((name, text)) = object.next_entry()? {
                add_attribute(&mut attributes, (name, Value::Text(text)))?;
            }
            Ok(attributes)
        }
    }
    list.deserialize_any(Limited)
}

fn add_attribute<E: de::Error>(attributes: &mut Vec<(String, Value)>, new: (String, Value)) -> Result<(), E> {
    // One more attribute is allowed, because a consumer's position is not copied.
    if attributes.len() > ATTRIBUTES_COUNT_MAX {
        return Err(E::custom(format!("more than {ATTRIBUTES_COUNT_MAX} attributes")));
    }
    attributes.push(new);
    Ok(())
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
            due: None,
            copied_expiry: None,
            exported_offset: 0,
            is_copy: false,
            copy_warnings: Vec::new(),
        }
    }

    /// Parses a line of `subscribe --json`. A `topic` that is not empty replaces the line's topic. The error says what is wrong.
    pub fn parse(topic: &'a str, line: &[u8]) -> Result<Self, String> {
        let line: Line = serde_json::from_slice(line).map_err(|error| explain(&error))?;
        let topic = match topic {
            "" => Cow::Owned(line.topic.ok_or("it has no `topic`, and there is no --topic")?),
            topic => Cow::Borrowed(topic),
        };
        let body = choose_bytes("body", line.body, line.body_base64)?;
        let mut attributes = decode_attributes(line.attributes)?;
        // Only the user of this import can force a write.
        attributes.retain(|(name, _)| name != CORRECTION_ATTRIBUTE);
        // A letter has the id of its event, which is unique only in the event's topic.
        if republished::is_dead_letter(&topic, &attributes) {
            attributes.retain(|(name, _)| name != ID_ATTRIBUTE);
        }
        let row = RowChange::find(&topic, attributes.iter().map(|(name, value)| (&**name, &**value)), &body);
        // If the copy fired, the copy of its delayed event could follow. If it didn't, it would disarm the timer with its name.
        if let Some(target) = target_topic(&topic).filter(|_| row.is_some_and(|row| row.value.is_some())) {
            return Err(format!(
                "it sets a timer, which can't be copied as an event; leave out the lines of '{topic}', and set each timer that is still \
                 needed with `tercet publish --topic '{target}' --at TIME --name KEY`"
            ));
        }
        let copied_expiry =
            row.and_then(|row| DueTime::of_copy(&row)).map(|expiry| match (expiry, line.written_unix_ns) {
                (DueTime::After(delay), Some(written)) => {
                    DueTime::At(UNIX_EPOCH + Duration::from_nanos(written) + delay)
                }
                _ => expiry,
            });
        if copied_expiry.is_some() {
            attributes.retain(|(name, _)| !is_time_attribute(name));
        }
        Ok(Self {
            copied_expiry,
            copy_warnings: republished::list_warnings(&topic, &attributes),
            topic,
            body: Cow::Owned(body),
            attributes,
            priority: line.priority,
            timestamp_unix_ns: line.timestamp_unix_ns,
            due: None,
            exported_offset: 0,
            is_copy: line.offset.is_some(),
        })
    }

    /// Turns an exported row into a put, or an exported timer into a delayed event. Without `id_prefix`, a timer gets no id. The inner
    /// error is for an invalid key, which the user may choose to skip.
    pub fn parse_row(
        table: &'a str,
        line: &[u8],
        id_prefix: Option<&str>,
    ) -> Result<Result<Self, String>, String> {
        let line: RowLine = serde_json::from_slice(line).map_err(|error| explain(&error))?;
        let body = Cow::Owned(choose_bytes("value", line.value, line.value_base64)?);
        if line.expires_in_ms.is_some() && line.expires_at_unix_ms.is_some() {
            return Err("it has both `expires_in_ms` and `expires_at_unix_ms`".to_owned());
        }
        let after = line.expires_in_ms.map(|ms| DueTime::After(Duration::from_millis(ms)));
        let at = line.expires_at_unix_ms.map(|ms| DueTime::At(UNIX_EPOCH + Duration::from_millis(ms)));
        let time = after.or(at);

        let key = match choose_bytes("key", line.key, line.key_base64) {
            Ok(key) if check_key(&key).is_ok() => key,
            Ok(key) => {
                return Ok(Err(format!("it has {} bytes; use 1 to {}", key.len(), limits::KEY_BYTES_MAX)));
            }
            Err(reason) => return Ok(Err(reason)),
        };

        let mut event = Self { body, due: time.map(Due::from), ..Self::plain(table, &[]) };
        // The timers of a topic are rows of the table `tercet.later.TOPIC`, from which `target_topic` takes the topic.
        match (line.event, target_topic(table).zip(time)) {
            (None, _) if target_topic(table).is_some() => {
                return Err("it has no `event`, so it is no exported timer".to_owned());
            }
            (None, _) => {
                event.attributes.push((KEY_ATTRIBUTE.to_owned(), key));
                event.mark_as_put();
            }
            (Some(DelayedLine { attributes, priority, timestamp_unix_ns }), Some((topic, time))) => {
                event.topic = topic.into();
                event.priority = priority;
                event.exported_offset = line.offset.unwrap_or(0);
                event.timestamp_unix_ns = Some(timestamp_unix_ns);
                event.attributes = decode_attributes(attributes)?;
                // With an id, a repeated import doesn't set a timer again that has fired meanwhile.
                if let Some(prefix) = id_prefix {
                    let offset = event.exported_offset;
                    let name = crc32fast::hash(&key);
                    event.set(ID_ATTRIBUTE, format!("{prefix}timer/{offset}-{timestamp_unix_ns}-{name:x}"));
                    // A later export has the same timer with less time left.
                    event.set(INPUT_ATTRIBUTE, format!("{:x}", tercet_core::entry::sum_input(&event.body)));
                }
                event.due = Some(Due::from(time).named(key));
            }
            (Some(_), None) => {
                return Err("it is a timer, so it needs a time, the table tercet.later.TOPIC, and --timers"
                    .to_owned());
            }
        }
        Ok(Ok(event))
    }

    /// When the event expires or is due. An exported line's own time wins over the options. That time has a name only for a timer.
    pub fn timing<'e>(&'e self, fields: &'e Fields) -> Timing<'e> {
        match (&self.due, &fields.due) {
            (Some(Due { time, name: None }), _) => Timing::ExpiringUnchecked(*time),
            (None, Some(due)) if fields.are_rows => Timing::Expiring(due.time),
            (Some(due), _) | (None, Some(due)) => Timing::Later(due),
            (None, None) => self.copied_expiry.map_or(Timing::Now, Timing::ExpiringUnchecked),
        }
    }

    /// Makes the event a put into the table that its topic names. Also removes the attribute that marks it as a retried dead letter.
    fn mark_as_put(&mut self) {
        // The attribute's value is `put TABLE`. It depends on neither the key nor the value of the row, so both are empty here.
        let label = RowChange::new(&self.topic, &[], Some(&[])).label();
        self.attributes.retain(|(name, _)| name != DEAD_LETTER_ATTRIBUTE);
        self.set(ROW_ATTRIBUTE, label);
    }

    /// With `is_forced`, the row may change the state of a consumer.
    pub(super) fn forced(mut self, is_forced: bool) -> Self {
        if is_forced {
            self.set(CORRECTION_ATTRIBUTE, String::new());
        }
        self
    }

    /// Sets attributes to fields of the body. The error names the attribute, and says what is wrong.
    pub fn with_fields(mut self, fields: &Fields) -> Result<Self, FieldError> {
        if self.is_copy && !fields.keeps_ids {
            self.turn_id_into_data();
        }
        if let Some(field) = &fields.key {
            let bytes_max = if fields.are_rows { limits::KEY_BYTES_MAX } else { KEY_BYTES_MAX };
            let key = self
                .read_field("key", field, bytes_max)
                .map_err(|reason| FieldError { flag: "key", reason })?;
            if fields.are_rows {
                if key.is_empty() {
                    let reason = format!("the field `{}` is empty", shown(field));
                    return Err(FieldError { flag: "key", reason });
                }
                self.mark_as_put();
            }
            self.set(KEY_ATTRIBUTE, key);
        }
        if let Some(field) = &fields.id {
            let bytes_max = ID_BYTES_MAX.saturating_sub(fields.id_prefix.len());
            let id = self
                .read_field("id", field, bytes_max)
                .map_err(|reason| FieldError { flag: "id", reason })?;
            if id.is_empty() {
                let reason = format!("the field `{}` is empty", shown(field));
                return Err(FieldError { flag: "id", reason });
            }
            self.set(ID_ATTRIBUTE, fields.id_prefix.clone() + &id);
        }
        Ok(self)
    }

    fn turn_id_into_data(&mut self) {
        if self.attributes.iter().any(|(name, _)| name == ID_ATTRIBUTE) {
            self.attributes.retain(|(name, _)| name != COPIED_ID_ATTRIBUTE);
            let ids = self.attributes.iter_mut().filter(|(name, _)| name == ID_ATTRIBUTE);
            ids.for_each(|(name, _)| COPIED_ID_ATTRIBUTE.clone_into(name));
        }
    }

    fn read_field(&self, flag: &str, field: &str, bytes_max: usize) -> Result<String, String> {
        let value = find_field(&self.body, field)
            .map_err(|error| format!("--{flag} needs a JSON object: {}", explain(&error)))?;
        let field = shown(field);
        let Some(text) = value.and_then(to_text) else {
            let hint = match value.and_then(<[u8]>::first) {
                Some(b'{') => format!(", not an object; name one of its fields, as in `{field}.NAME`"),
                _ => String::new(),
            };
            return Err(format!("--{flag} needs a text or a 64-bit integer in the field `{field}`{hint}"));
        };
        if text.len() > bytes_max {
            return Err(format!(
                "the field `{field}` has {} bytes, the limit is {bytes_max}; choose a shorter one for --{flag}",
                text.len()
            ));
        }
        Ok(text)
    }

    fn set(&mut self, attribute: &str, value: String) {
        self.attributes.retain(|(name, _)| name != attribute);
        self.attributes.push((attribute.to_owned(), value.into_bytes()));
    }

    /// Pass the result of [`attributes`](Self::attributes): an [`Event`] only borrows that list, so the caller must own it.
    pub fn to_event<'e>(&'e self, attributes: &'e [(&'e str, &'e [u8])]) -> Event<'e> {
        Event {
            topic: &self.topic,
            body: &self.body,
            attributes,
            key: None,
            id: None,
            priority: self.priority,
            timestamp_unix_ns: self.timestamp_unix_ns,
        }
    }

    pub fn attributes(&self) -> Vec<(&str, &[u8])> {
        self.attributes.iter().map(|(name, value)| (name.as_str(), value.as_slice())).collect()
    }
}

pub fn decode_attributes(given: Vec<(String, Value)>) -> Result<Vec<(String, Vec<u8>)>, String> {
    let mut attributes = Vec::new();
    for (name, value) in given {
        let value = match value {
            Value::Text(text) => text.into_bytes(),
            Value::Base64(text) => decode(&name, &text)?,
        };
        // The position belongs to the consumer that has published the original.
        if name != POSITION_ATTRIBUTE {
            attributes.push((name, value));
        }
    }
    Ok(attributes)
}

/// The bytes of a field that has either a text or Base64.
pub fn choose_bytes(name: &str, text: Option<String>, base64: Option<String>) -> Result<Vec<u8>, String> {
    match (text, base64) {
        (Some(text), None) => Ok(text.into_bytes()),
        (None, Some(text)) => decode(&format!("{name}_base64"), &text),
        _ => Err(format!("it needs either `{name}` or `{name}_base64`")),
    }
}

fn decode(name: &str, text: &str) -> Result<Vec<u8>, String> {
    BASE64.decode(text.as_bytes()).map_err(|error| format!("`{}` is not valid Base64: {error}", shown(name)))
}

/// Removes the line number from the message. The parser sees only one line, so that number is always 1.
fn explain(error: &serde_json::Error) -> String {
    explain_json_error(error).replace(" at line 1 column ", " at column ")
}

/// The parser's message. It quotes a wrong name or value in full, before it says what it has expected.
pub fn explain_json_error(error: &serde_json::Error) -> String {
    let message = error.to_string();
    match message.rsplit_once(", expected ") {
        Some((found, expected)) => format!("{}, expected {expected}", shown(found)),
        None => message,
    }
}

#[cfg(test)]
mod tests {
    use super::InputEvent;

    #[test]
    fn bad_lines_are_explained() {
        let many = format!(r#"{{"attributes":[{}"#, r#"["k",{"text":""}],"#.repeat(70));
        for (line, reason) in [
            (many.as_str(), "more than 64 attributes"),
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
