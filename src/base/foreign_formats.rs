//! Recognizes files that must be converted first, by how they begin.
//!
//! Examples are UTF-16, gzip, and CSV in place of JSON lines. A parser's error would not help the user, so each format comes with the
//! command that converts it. This file only guesses the format, and converts nothing. The readers of input lines, settings and certificates
//! use it.

use std::fmt;

/// Some programs write these bytes before UTF-8 text.
pub const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// A format that must be converted first.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ForeignFormat {
    name: &'static str,
    converter: &'static str,
}

impl fmt::Display for ForeignFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "it is {}; convert it with `{}`", self.name, self.converter)
    }
}

pub(super) const fn format(name: &'static str, converter: &'static str) -> ForeignFormat {
    ForeignFormat { name, converter }
}

/// The first bytes of some formats. UTF-32 comes first, because its little-endian mark begins with that of UTF-16.
const SIGNATURES: [(&[u8], ForeignFormat); 7] = [
    (b"\xff\xfe\0\0", format("UTF-32", "iconv -f UTF-32 -t UTF-8")),
    (b"\0\0\xfe\xff", format("UTF-32", "iconv -f UTF-32 -t UTF-8")),
    (b"\xff\xfe", format("UTF-16", "iconv -f UTF-16 -t UTF-8")),
    (b"\xfe\xff", format("UTF-16", "iconv -f UTF-16 -t UTF-8")),
    (b"\x1f\x8b", format("compressed with gzip", "gzip -dc")),
    (b"\x28\xb5\x2f\xfd", format("compressed with zstd", "zstd -dc")),
    (b"\xfd7zXZ\0", format("compressed with xz", "xz -dc")),
];

/// Encodings without a byte order mark, with their newline. In most languages, other characters have zeros in the same places.
const WIDE_ENCODINGS: [(&[u8], ForeignFormat); 4] = [
    (b"\n\0\0\0", format("UTF-32LE", "iconv -f UTF-32LE -t UTF-8")),
    (b"\0\0\0\n", format("UTF-32BE", "iconv -f UTF-32BE -t UTF-8")),
    (b"\n\0", format("UTF-16LE", "iconv -f UTF-16LE -t UTF-8")),
    (b"\0\n", format("UTF-16BE", "iconv -f UTF-16BE -t UTF-8")),
];

const OLD_MAC: ForeignFormat = format("text whose lines end with CR alone", r"tr '\r' '\n'");

const KEYED_LINES: ForeignFormat = format(
    "a key and an object on each line, as for `kcat -K`",
    r#"jq -Rc 'capture("^(?<key>.*?)[:\t;,|=] *(?<body>[{] *[\"}].*)") // error | (.body | fromjson) as $valid | {body, attributes: [["key", {text: .key}]]}' | tercet publish --input-format json --topic TOPIC"#,
);

/// The format of a file that isn't UTF-8 text. `start` has at least its first line.
#[must_use]
pub fn detect_foreign_format(start: &[u8]) -> Option<ForeignFormat> {
    let signed = SIGNATURES.iter().find(|(signature, _)| start.starts_with(signature));
    let found = signed.or_else(|| WIDE_ENCODINGS.iter().find(|(newline, _)| is_wide(start, newline)));
    let has_only_cr = || {
        let first_cr = start.iter().position(|byte| *byte == b'\r')?;
        (first_cr + 1 < start.len() && !start.contains(&b'\n')).then_some(OLD_MAC)
    };
    found.map(|(_, format)| *format).or_else(has_only_cr)
}

/// The format of a file that should have a JSON object on each line, if it is another well-known one. `start` has at least its first
/// line.
#[must_use]
pub fn detect_format_without_objects(start: &[u8]) -> Option<ForeignFormat> {
    let text = start.strip_prefix(BYTE_ORDER_MARK).unwrap_or(start).trim_ascii_start();
    let mut lines = text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
    let first = lines.next()?;
    let has = |separator| first.contains(&separator);
    match text {
        [b'[', rest @ ..] if matches!(rest.trim_ascii_start(), [] | [b'{' | b']', ..]) => {
            Some(format("a JSON array", "jq -c '.[]'"))
        }
        _ if first == b"{" => Some(format("JSON with several lines for each object", "jq -c .")),
        // In these two cases the file looks like JSON lines with a bad line, so no conversion would help.
        [b'{' | b'[', ..] => None,
        _ if lines.any(|line| line.starts_with(b"{")) => None,
        _ if has_key_before_object(first) => Some(KEYED_LINES),
        _ if has(b'\t') => Some(format("TSV", "mlr --itsv --ojsonl cat")),
        _ if has(b';') => Some(format("CSV", "mlr --icsv --ifs ';' --ojsonl cat")),
        _ => has(b',').then_some(format("CSV", "mlr --icsv --ojsonl cat")),
    }
}

fn has_key_before_object(line: &[u8]) -> bool {
    let key = line.split(|byte| *byte == b'{').next().unwrap_or_default();
    line.ends_with(b"}")
        && key.iter().rfind(|byte| **byte != b' ').is_some_and(|separator| b":\t;,|=".contains(separator))
}

/// Whether the text seems to have the encoding of 2 or 4 bytes in which a newline is `newline`.
fn is_wide(text: &[u8], newline: &[u8]) -> bool {
    let chars = || text.chunks_exact(newline.len());

    // It is enough if every newline has this form, and no character is zero.
    let mut newlines = chars().filter(|char| char.contains(&b'\n')).peekable();
    let has_zeros_only = |char: &[u8]| char.iter().all(|byte| *byte == 0);
    if newlines.peek().is_some() && newlines.all(|char| char == newline) && !chars().any(has_zeros_only) {
        return true;
    }

    // Otherwise, over three quarters of the characters must have their zeros where `newline` has them. The first newline, if
    // there is one, must also have this form.
    let groups = text.len() / 4;
    let width = newline.len();
    let mut zeros = [0; 4];
    for (at, _) in text[..groups * 4].iter().enumerate().filter(|(_, byte)| **byte == 0) {
        zeros[at % 4] += 1;
    }
    let has_zeros = |place: usize| match newline[place % width] {
        0 => zeros[place] * 4 > groups * 3,
        _ => zeros[place] * 4 < groups,
    };
    let first_newline = text.iter().position(|byte| *byte == b'\n').map(|at| {
        let rest = &text[at - at % width..];
        &rest[..rest.len().min(width)]
    });
    (0..4).all(has_zeros) && first_newline.is_none_or(|found| newline.starts_with(found))
}

#[cfg(test)]
mod tests {
    use super::detect_foreign_format;

    fn name(start: &[u8]) -> Option<&'static str> {
        detect_foreign_format(start).map(|format| format.name)
    }

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    fn utf32(text: &str, bytes: fn(u32) -> [u8; 4]) -> Vec<u8> {
        text.chars().flat_map(|char| bytes(char.into())).collect()
    }

    #[test]
    fn wide_encodings_are_recognized() {
        for text in ["order 1\norder 2\n", "1\n", "\"größe\": 5 €\r\n", "one line without an end"] {
            assert_eq!(name(&utf16(text, u16::to_le_bytes)), Some("UTF-16LE"), "{text}");
            assert_eq!(name(&utf16(text, u16::to_be_bytes)), Some("UTF-16BE"), "{text}");
            assert_eq!(name(&utf32(text, u32::to_le_bytes)), Some("UTF-32LE"), "{text}");
            assert_eq!(name(&utf32(text, u32::to_be_bytes)), Some("UTF-32BE"), "{text}");
            let marked = format!("\u{feff}{text}");
            for bytes in [u16::to_le_bytes, u16::to_be_bytes] {
                assert_eq!(name(&utf16(&marked, bytes)), Some("UTF-16"), "{text}");
            }
            for bytes in [u32::to_le_bytes, u32::to_be_bytes] {
                assert_eq!(name(&utf32(&marked, bytes)), Some("UTF-32"), "{text}");
            }
        }
        // The read ended within the first newline.
        assert_eq!(name(b"o\0r\0d\0e\0r\0\n"), Some("UTF-16LE"));
    }

    #[test]
    fn lines_with_keys_are_no_csv() {
        let find = |line: &str| super::detect_format_without_objects(line.as_bytes());
        for line in [r#"k1:{"id":1,"n":2}"#, r#"user:7:{"id":1}"#, "k\t{\"a\":[1,2]}\r\n"] {
            assert_eq!(find(line), Some(super::KEYED_LINES), "{line}");
        }
        assert_eq!(find(r#"1,"{""id"":1}""#).unwrap().name, "CSV");
    }

    #[test]
    fn other_data_is_no_foreign_format() {
        let cases: [&[u8]; 10] = [
            b"",
            b"\n",
            b"order 1\r\norder 2\r\n",
            b"10%\r50%\r100%\ndone\n",
            b"\xef\xbb\xbfa\n",
            b"caf\xe9\n",
            b"a\0b\0c\0d\n",
            b"a\0b\0c\0d\0e\0f\0g\0h\0i\0\na\0b\0c\0d\0",
            b"line\n\0\0\0\0\0\0\0\0",
            b"\0\0\0\0\0\0\0\0\n",
        ];
        for case in cases {
            assert_eq!(name(case), None, "{case:?}");
        }
    }
}
