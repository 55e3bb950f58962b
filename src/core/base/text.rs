//! Users' text: which bytes are text, and how messages and tables show it.
//!
//! A name can have control characters that change a terminal, and megabytes that fill an answer. So each message quotes input with
//! [`shown`], and each table with [`escape`]. `shell.rs` quotes text for commands.

use std::io::{self, Write};

/// Some programs write these bytes before UTF-8 text.
pub const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";
/// A message quotes at most this much of one input.
const SHOWN_BYTES_MAX: usize = 100;

/// Why bytes are no text.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("line {line} is not UTF-8 text without NUL bytes")]
pub struct NotText {
    /// The first bad line, from 1.
    pub line: u64,
}

/// Checks that the bytes are UTF-8 without NUL bytes. UTF-16 without a byte order mark is valid UTF-8, but has NUL bytes.
///
/// # Errors
/// They are not.
pub fn as_text(bytes: &[u8]) -> Result<&str, NotText> {
    let valid_bytes = match str::from_utf8(bytes) {
        Ok(text) if !text.contains('\0') => return Ok(text),
        Ok(text) => text.len(),
        Err(error) => error.valid_up_to(),
    };
    let before = bytes[..valid_bytes].iter().take_while(|byte| **byte != 0);
    Err(NotText { line: 1 + before.filter(|byte| **byte == b'\n').count() as u64 })
}

/// The beginning of a user's text, escaped for a message.
pub fn shown(text: impl AsRef<[u8]>) -> String {
    let bytes = text.as_ref();
    if bytes.len() <= SHOWN_BYTES_MAX {
        return escape(bytes);
    }
    // The later bytes of a character have the form 10xxxxxx, and there are at most three.
    let end = (SHOWN_BYTES_MAX - 3..=SHOWN_BYTES_MAX).rfind(|at| bytes[*at] & 0xc0 != 0x80);
    escape(&bytes[..end.unwrap_or(SHOWN_BYTES_MAX)]) + "..."
}

/// See [`write_escaped`].
pub fn escape(text: impl AsRef<[u8]>) -> String {
    let mut escaped = Vec::new();
    // Writing to memory cannot fail.
    let _ = write_escaped(&mut escaped, text.as_ref());
    String::from_utf8_lossy(&escaped).into_owned()
}

/// Escapes control characters, backslashes and invalid UTF-8. So the text stays in one column of one line, and can't control a terminal.
///
/// # Errors
/// Never, because it writes to memory.
pub fn write_escaped(out: &mut Vec<u8>, bytes: &[u8]) -> io::Result<()> {
    for chunk in bytes.utf8_chunks() {
        for letter in chunk.valid().chars() {
            // U+2028 and U+2029 are Unicode's line and paragraph separators, which `is_control` doesn't cover.
            match letter.is_control() || matches!(letter, '\\' | '\u{2028}' | '\u{2029}') {
                true => write!(out, "{}", letter.escape_debug())?,
                false => out.extend_from_slice(letter.encode_utf8(&mut [0; 4]).as_bytes()),
            }
        }
        chunk.invalid().iter().try_for_each(|byte| write!(out, "\\x{byte:02x}"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{NotText, as_text, shown};

    #[test]
    fn first_bad_line_is_named() {
        assert_eq!(as_text("\u{feff}größe\r\n\n".as_bytes()), Ok("\u{feff}größe\r\n\n"));
        let cases: [(&[u8], u64); 4] =
            [(b"\xff\xfea\0", 1), (b"a\0\n\0", 1), (b"a\nb\ncaf\xe9\n", 3), (b"a\n\0\n\xe9", 2)];
        for (bytes, line) in cases {
            assert_eq!(as_text(bytes), Err(NotText { line }), "{bytes:?}");
        }
    }

    #[test]
    fn shown_text_is_short_and_harmless() {
        assert_eq!(shown("it's \u{1b}[2J\n"), r"it's \u{1b}[2J\n");
        assert_eq!(shown(b"caf\xe9"), r"caf\xe9");
        assert_eq!(shown("x".repeat(100)), "x".repeat(100));
        assert_eq!(shown("€".repeat(1 << 20)), "€".repeat(33) + "...");
    }
}
