//! Finds one field of a JSON object, for `--key` and `--id`. It builds no values, so a line needs little memory beyond its own.

use std::borrow::Cow;
use std::fmt;

use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

/// An `f64` has 53 significant bits. From this value on, a number with a decimal point may have lost digits.
const EXACT_MAX: f64 = (1_u64 << 53) as f64;

/// The encoded value of the field with this name. If there is none, the name is a path, such as `_id.$oid`.
///
/// # Errors
/// The bytes are no JSON object.
pub fn find_field<'a>(object: &'a [u8], name: &str) -> serde_json::Result<Option<&'a [u8]>> {
    let mut parser = serde_json::Deserializer::from_slice(object);
    let value = parser.deserialize_map(FieldNamed(name))?;
    parser.end().map(|()| value)
}

struct FieldNamed<'n>(&'n str);

/// Only a name with an escape needs a copy.
#[derive(Deserialize)]
struct Key<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'de> Visitor<'de> for FieldNamed<'_> {
    type Value = Option<&'de [u8]>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Self::Value, A::Error> {
        let mut exact = None;
        let mut nested = None;
        while let Some((Key(key), value)) = object.next_entry::<_, &RawValue>()? {
            let value = value.get().as_bytes();
            let rest = self.0.strip_prefix(&*key);
            if rest == Some("") {
                exact = Some(value);
            } else if let Some(path) = rest.and_then(|rest| rest.strip_prefix('.')) {
                // If the value is no object, the path doesn't match, but the line is still valid.
                nested = find_field(value, path).ok().flatten().or(nested);
            }
        }
        Ok(exact.or(nested))
    }
}

/// The text of a string or an integer. The text "7" and the numbers 7 and 7.0 are the same.
pub fn to_text(value: &[u8]) -> Option<String> {
    // The value of a list or an object can need a hundred times its size.
    if matches!(value, [b'[' | b'{', ..]) {
        return None;
    }
    match serde_json::from_slice(value).ok()? {
        serde_json::Value::String(text) => Some(text),
        serde_json::Value::Number(number) if !number.is_f64() => Some(number.to_string()),
        serde_json::Value::Number(_) => {
            let written = str::from_utf8(value).ok()?;
            let number =
                written.parse::<f64>().ok().filter(|it| it.fract() == 0.0 && it.abs() < EXACT_MAX)?;
            // Parsing rounds a fraction such as 1.00000000000000000001 to an integer. Comparing the digits refuses such a number.
            let text = (number as i64).to_string();
            (significant_digits(&text) == significant_digits(written)).then_some(text)
        }
        _ => None,
    }
}

fn significant_digits(number: &str) -> String {
    let digits =
        number.chars().take_while(|letter| !matches!(letter, 'e' | 'E')).filter(char::is_ascii_digit);
    digits.collect::<String>().trim_matches('0').to_owned()
}

#[cfg(test)]
mod tests {
    use super::{find_field, to_text};

    fn read(line: &[u8], name: &str) -> Option<String> {
        find_field(line, name).unwrap().and_then(to_text)
    }

    #[test]
    fn paths_count_without_an_exact_name() {
        for (line, name, expected) in [
            (r#"{"_id": {"$oid": "a1"}}"#, "_id.$oid", Some("a1")),
            (r#"{"a.b": 1, "a": {"b": 2}}"#, "a.b", Some("1")),
            (r#"{"a.b": null, "a": {"b": 2}}"#, "a.b", None),
            (r#"{"a": 1, "a.b": {"c": {"d": "}"}}}"#, "a.b.c.d", Some("}")),
            (r#"{"a": {"id": 1}, "b": [{"id": 2}], "c": "\"id\": 3"}"#, "id", None),
            (r#" { "\u0069d" : 1 , "id" : "\u00fc" } "#, "id", Some("ü")),
            (r#"{"\u0069d":1}"#, "id", Some("1")),
            ("{}", "id", None),
        ] {
            assert_eq!(read(line.as_bytes(), name).as_deref(), expected, "{line}");
        }
    }

    #[test]
    fn only_exact_integers_are_accepted() {
        for (number, expected) in [
            ("1.0", Some("1")),
            ("-120.00", Some("-120")),
            ("1.5E7", Some("15000000")),
            ("-0.0", Some("0")),
            ("9007199254740991.0", Some("9007199254740991")),
            ("18446744073709551615", Some("18446744073709551615")),
            ("9007199254740992.0", None),
            ("18446744073709551616", None),
            ("1.5", None),
            ("1.00000000000000000001", None),
            ("1e-999", None),
            ("NaN", None),
            (r#""\ud83d""#, None),
        ] {
            assert_eq!(to_text(number.as_bytes()).as_deref(), expected, "{number}");
        }
    }

    #[test]
    fn each_line_is_one_whole_object() {
        let line = b"{\"a\": [1e999, \"\\ud83d\"], \"id\": 7 }\r";
        assert_eq!(read(line, "id").as_deref(), Some("7"));
        // A line that is still being written.
        (0..line.len() - 1).for_each(|end| assert!(find_field(&line[..end], "id").is_err(), "{end}"));
        for (line, column) in [(r#"{"id":1}{"id":2}"#, 9), (r#"{"id":1,"a":NaN}"#, 13), ("{id:1}", 2)] {
            assert_eq!(find_field(line.as_bytes(), "id").unwrap_err().column(), column, "{line}");
        }
    }
}
