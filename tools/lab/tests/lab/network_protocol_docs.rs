//! Decodes and encodes the hex dump of every message in `dumps/`, and compares the bytes.
//!
//! After a deliberate change of a layout, `TERCET_WRITE_DOCS=1 cargo test --test lab network_protocol_docs` writes new
//! dumps. Check the difference before you commit it.

use crate::docs;
use crate::docs::{MESSAGE_DUMPS, RELEASED_DUMPS, grouped};
use crate::message_samples::{GROUP, encode_peer, samples};
use std::assert_matches;
use std::collections::BTreeSet;
use std::fmt::Write as _;
use tercet::base::ids::Offset;
use tercet::base::limits;
use tercet::entry::Span;
use tercet::protocol::client::{
    ACK_RUNS_MAX, ADDRESS_BYTES_MAX, AdvanceOutcome, COUNTERS_MAX, ClientMessage, EventRun, FILTER_BYTES_MAX,
    PUBLISH_EVENTS_MAX, RequestErrorCode, ServerMessage,
};
use tercet::protocol::frame::{
    ERROR_TEXT_BYTES_MAX, Frame, HELLO_FRAME_BYTES_MAX, Protocol, TEXT_BYTES_MAX, kind, split_frame,
};
use tercet::protocol::peer::{APPEND_ENTRIES_MAX, decode_peer_frame};

const PAGE: &str = "internals/NETWORK_PROTOCOL.md";

fn decode_and_encode(frame: Frame<'_>) -> Vec<u8> {
    let mut out = Vec::new();
    match frame.header.kind {
        0x00..0x40 => return encode_peer(&decode_peer_frame(frame).expect("a peer's frame")),
        0x40..0x80 => {
            let message = ClientMessage::decode(frame).expect("a client's frame");
            match &message {
                ClientMessage::Publish(publish) => assert!(publish.events().all(|event| event.is_ok())),
                ClientMessage::Advance(advance) => assert!(advance.events().all(|event| event.is_ok())),
                _ => {}
            }
            message.encode(GROUP, &mut out);
        }
        _ => {
            let message = ServerMessage::decode(frame).expect("a node's frame");
            if let ServerMessage::Entries(entries) = &message {
                assert!(entries.iter().all(|entry| entry.is_ok()));
            }
            if let ServerMessage::Events(events) = &message {
                assert_eq!(EventRun::parse(events.bytes).map(|(_, bytes)| bytes), Ok(events.bytes.len()));
            }
            message.encode(GROUP, &mut out);
        }
    }
    out
}

#[test]
fn every_message_matches_its_dump() {
    if std::env::var_os("TERCET_WRITE_DOCS").is_some() {
        write_dumps();
    }
    let mut seen = BTreeSet::new();
    for (name, bytes) in docs::hex_dumps(MESSAGE_DUMPS) {
        let (frame, consumed) =
            split_frame(&bytes).unwrap_or_else(|error| panic!("{name}: {error}")).expect("a complete frame");
        assert_eq!(consumed, bytes.len(), "{name}: bytes after the frame");
        let kind_name = name.split(' ').next().unwrap_or_default();
        assert_eq!(kind::name(frame.header.kind), kind_name, "{name}: wrong kind");
        assert_eq!(decode_and_encode(frame), bytes, "{name}: different bytes");
        seen.insert(frame.header.kind);
    }
    let missing: Vec<_> = kind::ALL.iter().filter(|(kind, _)| !seen.contains(kind)).collect();
    assert!(missing.is_empty(), "{MESSAGE_DUMPS} has no dump of {missing:?}");
}

fn convert_and_back(frame: Frame<'_>) -> Vec<u8> {
    let mut out = Vec::new();
    match frame.header.kind {
        0x00..0x40 => return decode_and_encode(frame),
        0x40..0x80 => {
            let message = Protocol::Previous.decode_request(frame).expect("a client's frame");
            Protocol::Previous.encode_request(&message, GROUP, &mut out);
        }
        _ => {
            let message = Protocol::Previous.decode_reply(frame).expect("a node's frame");
            Protocol::Previous.encode_reply(&message, GROUP, &mut out);
        }
    }
    out
}

#[test]
fn previous_protocol_has_the_released_bytes() {
    let dumps = docs::hex_dumps(RELEASED_DUMPS);
    assert!(dumps.len() > 100);
    for (name, bytes) in &dumps {
        let (frame, _) = split_frame(bytes).expect("a valid frame").expect("a complete frame");
        assert_eq!(&convert_and_back(frame), bytes, "{name}");
    }
}

#[test]
fn only_the_previous_protocol_shortens_an_error() {
    let text = &"x".repeat(1000);
    for (protocol, expected) in [(Protocol::Current, 1000), (Protocol::Previous, TEXT_BYTES_MAX)] {
        let error = ServerMessage::RequestError { request_id: 5, code: RequestErrorCode::NotAllowed, text };
        let mut bytes = Vec::new();
        protocol.encode_reply(&error, GROUP, &mut bytes);
        let (frame, _) = split_frame(&bytes).expect("a valid frame").expect("a complete frame");
        assert_matches!(
            ServerMessage::decode(frame),
            Ok(ServerMessage::RequestError { text, .. }) if text.len() == expected
        );
    }
}

#[test]
fn consumer_of_the_previous_release_ends_at_a_loss() {
    let outcome =
        AdvanceOutcome::Lost { position: Offset(950), skipped: Span::new(Offset(901), Offset(5000)) };
    let mut bytes = Vec::new();
    Protocol::Previous.encode_reply(&ServerMessage::Advanced { request_id: 5, outcome }, GROUP, &mut bytes);
    let (frame, _) = split_frame(&bytes).expect("a valid frame").expect("a complete frame");
    assert_matches!(
        ServerMessage::decode(frame),
        Ok(ServerMessage::RequestError { request_id: 5, code: RequestErrorCode::NotAllowed, text }) if text.contains("offset 950")
    );
}

/// The previous release closes the connection at an unknown kind. So a new message needs a check of the protocol before it is sent.
#[test]
fn previous_release_knows_each_message() {
    // Their senders check the protocol.
    const CHECKED: [u8; 5] =
        [kind::PROMISE, kind::SERVICE_VERSION, kind::TICK_SUMS, kind::AWAIT_ANSWERS, kind::ORDER_SERVICE];
    let kind_of =
        |bytes: &[u8]| split_frame(bytes).expect("a valid frame").expect("a complete frame").0.header.kind;
    let released =
        BTreeSet::from_iter(docs::hex_dumps(RELEASED_DUMPS).iter().map(|(_, bytes)| kind_of(bytes)));
    let unknown = kind::ALL.iter().map(|(kind, _)| *kind).filter(|kind| !released.contains(kind));
    assert_eq!(Vec::from_iter(unknown), CHECKED);
}

#[test]
fn every_message_kind_is_documented() {
    let page = docs::read(PAGE);
    for (kind, name) in kind::ALL {
        let row = format!("| `{kind:#04x}` | [{name}](../../src/");
        assert!(page.contains(&row), "no row begins with '{row}'");
    }
}

#[test]
fn documented_limits_are_correct() {
    let page = docs::read(PAGE);
    let (_, table) = page.split_once("\n## Limits\n").expect("the section");
    let rows = [
        ("frame", frame_bytes()),
        ("events in one publish", grouped(PUBLISH_EVENTS_MAX)),
        ("conditions in one transaction", grouped(limits::CONDITIONS_MAX)),
        ("runs in one acknowledgement", grouped(ACK_RUNS_MAX)),
        ("entries in one append", grouped(APPEND_ENTRIES_MAX)),
        ("members, peers in one message", grouped(limits::NODES_MAX)),
        ("counters in one status reply", grouped(COUNTERS_MAX)),
        ("outputs in one `advance`", grouped(limits::WRITES_MAX)),
        ("topic filter", grouped(FILTER_BYTES_MAX)),
        ("address", grouped(ADDRESS_BYTES_MAX)),
        ("text for people", grouped(TEXT_BYTES_MAX)),
        ("text of `request_error` and `publish_error`", grouped(ERROR_TEXT_BYTES_MAX)),
    ];
    for (what, limit) in rows {
        let row = table.lines().find(|line| line.starts_with(&format!("| {what} |")));
        assert!(row.is_some_and(|row| row.contains(&limit)), "{what}: {limit} is not in {row:?}");
    }
}

fn frame_bytes() -> String {
    let frame = grouped(limits::FRAME_BYTES_MAX);
    let hello = grouped(HELLO_FRAME_BYTES_MAX);
    format!("{frame} bytes; before the handshake is done {hello}")
}

/// Writes the bytes of all samples into the page.
fn write_dumps() {
    let mut page = docs::read(MESSAGE_DUMPS);
    for (name, bytes) in samples() {
        let fence = format!("\n```hex {name}\n");
        if !page.contains(&fence) {
            page += &format!("{fence}```\n");
        }
        let start = page.find(&fence).expect("the block") + fence.len();
        let end = start + page[start - 1..].find("\n```").expect("the end of the block");
        let mut body = String::new();
        for (row, line) in bytes.chunks(16).enumerate() {
            let pairs: Vec<String> = line.iter().map(|byte| format!("{byte:02x}")).collect();
            writeln!(body, "{:04x}: {}", row * 16, pairs.join(" ")).expect("writing to a string");
        }
        page.replace_range(start..end, &body);
    }
    std::fs::write(docs::path(MESSAGE_DUMPS), page).expect("the page is writable");
}
