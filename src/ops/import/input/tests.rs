use std::io::{self, Read};
use std::sync::mpsc::channel;

use tercet_core::base::limits::EVENT_BODY_BYTES_MAX;

use super::{Input, InputEnd, Next, Rules};

/// Returns one piece per read.
struct Pieces(Vec<Vec<u8>>);

impl Read for Pieces {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let Some(piece) = self.0.first_mut() else { return Ok(0) };
        let count = piece.len().min(into.len());
        into[..count].copy_from_slice(&piece[..count]);
        piece.drain(..count);
        if piece.is_empty() {
            self.0.remove(0);
        }
        Ok(count)
    }
}

/// Collects all lines. Like the publisher, it waits for a wake-up when no line is available.
fn collect(source: impl Read + Send + 'static) -> (Vec<Vec<u8>>, InputEnd) {
    collect_with(Rules::default(), source)
}

fn collect_with(rules: Rules, source: impl Read + Send + 'static) -> (Vec<Vec<u8>>, InputEnd) {
    let (woken, wakes) = channel();
    let mut input = Input::spawn_with(source, rules, move || woken.send(()).unwrap_or_default());
    let mut lines = Vec::new();
    loop {
        match input.peek() {
            Next::Line(line) => lines.push(line.to_vec()),
            Next::Pending => {
                wakes.recv().unwrap();
                continue;
            }
            Next::End(ending) => return (lines, ending.clone()),
        }
        input.advance();
    }
}

fn pieces(texts: &[&str]) -> Pieces {
    Pieces(texts.iter().map(|text| text.as_bytes().to_vec()).collect())
}

#[test]
fn lines_are_split_across_reads() {
    let cases: [(&[&str], &[&str]); 8] = [
        (&["a\nb\n"], &["a", "b"]),
        (&["a\nb"], &["a", "b"]),
        (&["a", "b", "\n", "c\r\n"], &["ab", "c\r"]),
        (&["\u{feff}", "a", "\r", "\n\u{feff}b\rc\n"], &["a\r", "b\rc"]),
        (&["\n\nx\n\n"], &["", "", "x", ""]),
        (&[""], &[]),
        (&["\n"], &[""]),
        (&["é\u{1}", "\t \n"], &["é\u{1}\t "]),
    ];
    for (input, expected) in cases {
        let (lines, ending) = collect(pieces(input));
        let expected: Vec<Vec<u8>> = expected.iter().map(|line| line.as_bytes().to_vec()).collect();
        assert_eq!(lines, expected, "{input:?}");
        assert_eq!(ending, InputEnd::Complete);
    }
}

#[test]
fn last_line_without_newline_can_be_left_out() {
    for (input, is_complete) in
        [(&["a\nb"][..], false), (&["a\n", "b"], false), (&["a\n"], true), (&["a", "\n"], true)]
    {
        let (lines, ending) = collect_with(Rules { needs_newline: true, ..Rules::default() }, pieces(input));
        assert_eq!(lines, [b"a".to_vec()], "{input:?}");
        assert_eq!(ending == InputEnd::Complete, is_complete, "{input:?}");
    }
}

#[test]
fn many_lines_arrive_in_order() {
    let text: String = (0..100_000).map(|n| format!("{n}\n")).collect();
    let (lines, ending) = collect(io::Cursor::new(text.clone().into_bytes()));
    assert_eq!(lines.len(), 100_000);
    let mut joined = lines.join(&b'\n');
    joined.push(b'\n');
    assert_eq!(joined, text.as_bytes());
    assert_eq!(ending, InputEnd::Complete);
}

#[test]
fn too_long_line_ends_the_input() {
    let largest = vec![b'x'; EVENT_BODY_BYTES_MAX];
    let mut fits = largest.clone();
    fits.extend_from_slice(b"\nlast");
    let (lines, ending) = collect(io::Cursor::new(fits));
    assert_eq!((lines.len(), lines[0].len(), ending), (2, EVENT_BODY_BYTES_MAX, InputEnd::Complete));

    for tail in ["\nafter\n", ""] {
        let mut over = b"first\nsecond\n".to_vec();
        over.extend_from_slice(&largest);
        over.extend_from_slice(b"x");
        over.extend_from_slice(tail.as_bytes());
        let (lines, ending) = collect(io::Cursor::new(over));
        assert_eq!(lines, [b"first".to_vec(), b"second".to_vec()]);
        assert_eq!(ending, InputEnd::TooLong { line: 3 });
    }
}

#[test]
fn endless_line_ends_the_input() {
    let (lines, ending) = collect(io::repeat(b'x'));
    assert_eq!((lines.len(), ending), (0, InputEnd::TooLong { line: 1 }));
}

#[test]
fn read_error_follows_complete_lines() {
    struct Broken(bool);
    impl Read for Broken {
        fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
            if std::mem::replace(&mut self.0, true) {
                return Err(io::Error::other("read failed"));
            }
            into[..4].copy_from_slice(b"a\nbc");
            Ok(4)
        }
    }
    let (lines, ending) = collect(Broken(false));
    assert_eq!(lines, [b"a".to_vec()]);
    assert_eq!(ending, InputEnd::Unreadable("read failed".to_owned()));
}

#[test]
fn text_is_checked_across_reads() {
    let pieces = b"\xe2\x82\xac\nb\ncaf\xe9\nd\n".iter().map(|byte| vec![*byte]).collect();
    let (lines, ending) = collect(Pieces(pieces));
    assert_eq!(lines, ["€".as_bytes(), b"b"]);
    assert_eq!(ending.to_string(), "line 3 is not UTF-8 text without NUL bytes");
}
