//! Finds one field of a JSON object, for `--key` and `--id`. Other fields needn't be valid: exports contain `NaN`, half a surrogate
//! pair, or bytes that are no UTF-8. A JSON library refuses such a line, so this only finds where each value ends.

/// An `f64` has 53 significant bits. From this value on, a number with a decimal point may have lost digits.
const EXACT_MAX: f64 = (1_u64 << 53) as f64;

/// The encoded value of the field with this name. If there is none, the name is a path, such as `_id.$oid`.
///
/// # Errors
/// The bytes are no object. Returns the column at which that shows, from 1.
pub fn find_field<'a>(object: &'a [u8], name: &str) -> Result<Option<&'a [u8]>, usize> {
    let mut exact = None;
    let mut nested = None;
    let mut scanner = Scanner { bytes: object, at: 0 };
    let scanned = scanner.visit_fields(|key, value| {
        // Only a name with an escape needs decoding. Other names just lose their quotes.
        let key = match key.contains(&b'\\') {
            true => serde_json::from_slice::<String>(key).ok().map(|key| key.into_bytes().into()),
            false => Some(std::borrow::Cow::Borrowed(&key[1..key.len() - 1])),
        };
        match key.and_then(|key| name.as_bytes().strip_prefix(&*key)) {
            Some([]) => exact = Some(value),
            Some(rest @ [b'.', ..]) => {
                // The key is the first part of the path. If its value is no object, the path doesn't match, but the line is still valid.
                nested = find_field(value, &name[name.len() - rest.len() + 1..]).ok().flatten().or(nested);
            }
            _ => {}
        }
    });
    scanned.map(|()| exact.or(nested)).ok_or(scanner.at + 1)
}

/// The text of a string or an integer. The text "7" and the numbers 7 and 7.0 are the same.
pub fn to_text(value: &[u8]) -> Option<String> {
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

struct Scanner<'a> {
    bytes: &'a [u8],
    /// The index of the next unread byte. After a failure, it gives the column of the error.
    at: usize,
}

impl<'a> Scanner<'a> {
    /// Passes each name, with its quotes, and its value to `visit`. `None`: the bytes are no object.
    fn visit_fields(&mut self, mut visit: impl FnMut(&'a [u8], &'a [u8])) -> Option<()> {
        self.take(b'{')?;
        if self.take(b'}').is_none() {
            loop {
                self.peek().filter(|byte| *byte == b'"')?;
                let key = self.take_value()?;
                self.take(b':')?;
                visit(key, self.take_value()?);
                if self.take(b',').is_none() {
                    break;
                }
            }
            self.take(b'}')?;
        }
        self.peek().is_none().then_some(())
    }

    /// Skips whitespace, and returns the next byte without consuming it.
    fn peek(&mut self) -> Option<u8> {
        self.at += self.bytes[self.at..].iter().take_while(|byte| byte.is_ascii_whitespace()).count();
        self.bytes.get(self.at).copied()
    }

    fn take(&mut self, wanted: u8) -> Option<()> {
        if self.peek()? != wanted {
            return None;
        }
        self.at += 1;
        Some(())
    }

    /// Consumes one value and returns its bytes. It matches only quotes and brackets, and doesn't validate the contents.
    fn take_value(&mut self) -> Option<&'a [u8]> {
        let first = self.peek().filter(|byte| !b",:]}".contains(byte))?;
        let start = self.at;
        let mut depth = 0_usize;
        let mut is_quoted = false;
        loop {
            let byte = *self.bytes.get(self.at)?;
            match byte {
                // The escaped byte is skipped, so that `\"` doesn't end the string.
                b'\\' if is_quoted && self.at + 1 < self.bytes.len() => self.at += 1,
                b'"' => is_quoted = !is_quoted,
                _ if is_quoted => {}
                b'{' | b'[' => depth += 1,
                b'}' | b']' | b',' if depth == 0 => return Some(self.bytes[start..self.at].trim_ascii_end()),
                b'}' | b']' => depth -= 1,
                _ => {}
            }
            self.at += 1;
            // A string, an object or an array ends with its closing byte. Other values end before a separator.
            if depth == 0 && !is_quoted && b"\"{[".contains(&first) {
                return Some(&self.bytes[start..self.at]);
            }
        }
    }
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
    fn other_fields_need_not_be_valid() {
        let line =
            b"{\"a\": NaN, \"\\ud83d\": [-Infinity, \"\\ud83d \xfc\\\\\"], \"id\": 7 , \"b\": 1e999}\r";
        assert_eq!(read(line, "id").as_deref(), Some("7"));
        // A line that is still being written.
        (0..line.len() - 1).for_each(|end| assert!(find_field(&line[..end], "id").is_err(), "{end}"));
        for (line, column) in [("[1]", 1), (r#"{"id":1}{"id":2}"#, 9), (r#"{"id":}"#, 7), ("{id:1}", 2)] {
            assert_eq!(find_field(line.as_bytes(), "id"), Err(column), "{line}");
        }
    }
}
