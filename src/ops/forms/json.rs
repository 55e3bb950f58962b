//! Writes a JSON value as exactly one line, so that scripts can split the output at line ends.

use std::io::{self, Write};

use serde::Serialize;
use serde_json::ser::{Formatter, Serializer};

/// Writes a value and a newline.
pub fn write_json_line(out: &mut impl Write, value: &impl Serialize) -> io::Result<()> {
    value.serialize(&mut Serializer::with_formatter(&mut *out, OneLine))?;
    out.write_all(b"\n")
}

pub fn to_json_line(value: &serde_json::Value) -> Vec<u8> {
    let mut line = Vec::new();
    // Writing to memory cannot fail.
    let _ = write_json_line(&mut line, value);
    line
}

/// Also escapes the three characters that JSON allows in a text, but at which Python and others end a line.
struct OneLine;

impl Formatter for OneLine {
    fn write_string_fragment<W: Write + ?Sized>(&mut self, out: &mut W, text: &str) -> io::Result<()> {
        let mut start = 0;
        if !text.is_ascii() {
            for (at, letter) in text.char_indices() {
                if matches!(letter, '\u{85}' | '\u{2028}' | '\u{2029}') {
                    write!(out, "{}\\u{:04x}", &text[start..at], u32::from(letter))?;
                    start = at + letter.len_utf8();
                }
            }
        }
        out.write_all(&text.as_bytes()[start..])
    }
}
