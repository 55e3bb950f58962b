//! Prepares PEM files from other programs for the parser. Also recognizes other formats of keys and certificates, so that an
//! error can name the command that converts them.
//!
//! These functions get the bytes of a file, and change no file.

use super::foreign_formats::{BYTE_ORDER_MARK, ForeignFormat, detect_foreign_format, format};

/// Each section of a PEM file begins with these bytes.
const BEGIN: &[u8] = b"-----BEGIN ";
/// Parts of files that look like PEM.
const LABELS: [(&[u8], ForeignFormat); 4] = [
    (b"-----BEGIN OPENSSH PRIVATE KEY-----", format("a key of OpenSSH", "ssh-keygen -p -m PKCS8 -f COPY")),
    (b"-----BEGIN PKCS7-----", format("PKCS#7", "openssl pkcs7 -print_certs")),
    (b"-----BEGIN TRUSTED CERTIFICATE-----", format("a trusted certificate of OpenSSL", "openssl x509")),
    (b"LS0tLS1CRUdJTi", format("Base64 of a PEM file", "base64 -d")),
];
/// How the contents of DER files begin.
const DER_CONTENTS: [(&[u8], ForeignFormat); 4] = [
    (b"\x02\x01\x03", format("PKCS#12", "openssl pkcs12 -nodes")),
    (b"\x02", format("a DER file", "openssl pkey -inform DER")),
    (b"\x06", format("PKCS#7", "openssl pkcs7 -inform DER -print_certs")),
    (b"\x30", format("a DER file", "openssl x509 -inform DER")),
];

/// Starts a new line before each section. The parser would skip one that follows a file without a final newline, or a byte
/// order mark.
#[must_use]
pub fn separate_sections(pem: &[u8]) -> Vec<u8> {
    let mut separated = Vec::with_capacity(pem.len());
    for line in pem.split_inclusive(|byte| matches!(byte, b'\n' | b'\r')) {
        let line = line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(line);
        let begin = line.windows(BEGIN.len()).position(|part| part == BEGIN).unwrap_or(0);
        let (end, rest) = line.split_at(begin);
        let marker = end.strip_suffix(BYTE_ORDER_MARK).unwrap_or(end);
        separated.extend_from_slice(end);
        if marker.starts_with(b"-----END ") && marker.ends_with(b"-----") {
            separated.push(b'\n');
        }
        separated.extend_from_slice(rest);
    }
    separated
}

/// The format of a file that has no certificate or no key in PEM.
#[must_use]
pub fn detect_non_pem_format(bytes: &[u8]) -> Option<ForeignFormat> {
    let has = |label: &[u8]| bytes.windows(label.len()).any(|part| part == label);
    let label = LABELS.iter().find(|(label, _)| has(label));
    let der = || DER_CONTENTS.iter().find(|(start, _)| der_content(bytes).starts_with(start));
    label.or_else(der).map(|(_, format)| *format).or_else(|| detect_foreign_format(bytes))
}

/// The bytes after the header of the outer DER sequence. Empty if the file is no DER.
fn der_content(bytes: &[u8]) -> &[u8] {
    match bytes {
        // 0x30 begins a sequence. From 0x80 on, the next byte says how many bytes of length follow.
        [0x30, length @ 0x80..=0x84, rest @ ..] => rest.get(usize::from(length - 0x80)..).unwrap_or_default(),
        // A short sequence could be text, so it must begin with an integer (tag 2) of one byte.
        [0x30, 0..0x80, rest @ ..] if rest.starts_with(&[2, 1]) => rest,
        _ => &[],
    }
}

#[cfg(test)]
mod tests {
    use super::{detect_non_pem_format, separate_sections};

    #[test]
    fn each_section_starts_a_line() {
        let separate = |text: &str| String::from_utf8(separate_sections(text.as_bytes())).unwrap();
        let joined = "-----END A----------BEGIN B-----\r\nAA==\r\n-----END B-----\u{feff}-----BEGIN C-----";
        let expected =
            "-----END A-----\n-----BEGIN B-----\r\nAA==\r\n-----END B-----\u{feff}\n-----BEGIN C-----";
        assert_eq!(separate(joined), expected);
        assert_eq!(
            separate("\u{feff}-----BEGIN A-----\n\u{feff}-----BEGIN B"),
            "-----BEGIN A-----\n-----BEGIN B"
        );
        for unchanged in [
            "",
            "\n\n",
            "# -----BEGIN A-----\n#AA==\n# -----END A----------BEGIN B-----",
            "-----END A-----#-----BEGIN B-----",
            "-----END A-----  -----BEGIN B-----",
        ] {
            assert_eq!(separate(unchanged), unchanged);
        }
    }

    #[test]
    fn other_formats_are_recognized() {
        let name = |bytes: &[u8]| detect_non_pem_format(bytes).map(|format| format.to_string());
        let pem = "-----BEGIN CERTIFICATE-----\nAA==\n-----END CERTIFICATE-----\n";
        for bytes in [&b""[..], b"0", b"0 notes\n", b"\x30\x84", b"\x30\x82\x01", pem.as_bytes()] {
            assert_eq!(name(bytes), None, "{bytes:?}");
        }
        let utf16: Vec<u8> = pem.encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert!(name(&utf16).unwrap().starts_with("it is UTF-16LE; "));
    }
}
