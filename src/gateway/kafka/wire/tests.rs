use std::io::Write;

use proptest::collection::vec;
use proptest::option;
use proptest::prelude::{Strategy, any};
use proptest::sample::select;
use tercet_core::base::limits::{ATTRIBUTES_BYTES_MAX, ATTRIBUTES_COUNT_MAX};
use tercet_core::entry::ID_ATTRIBUTE;

use super::compression::decompress;
use super::fields::{ITEMS_MAX, put_varint, varint_bytes};
use super::{
    Api, Batch, BatchWriter, Code, Header, Malformed, REQUEST_BYTES_MAX, Reader, Record, Request,
    RequestError, Writer, response,
};
use crate::seeded::seeded;

fn encode(record: &Record<'_>) -> Vec<u8> {
    let mut writer = BatchWriter::default();
    writer.push(1, record);
    writer.finish()
}

fn check(record: &Record<'_>) -> Result<(), Code> {
    Batch::decode(&encode(record))
        .and_then(|batch| batch.records(0, REQUEST_BYTES_MAX).map(drop))
        .map_err(|it| it.code)
}

fn bytes() -> impl Strategy<Value = Option<Vec<u8>>> {
    option::of(vec(any::<u8>(), 0..3))
}

const NAMES: &[&str] =
    &["a", "", "key", "tercet.id", "kafka.null", "kafka.null.a", "kafka.header.", "kafka.header.key"];

proptest::proptest! {
    #![proptest_config(seeded())]

    #[test]
    fn varints_come_back(value: i64, shift in 0..64) {
        let value = value >> shift;
        let mut out = Vec::new();
        put_varint(&mut out, value);
        assert_eq!((Reader::new(&out).varint(), out.len()), (Ok(value), varint_bytes(value)));
    }

    #[test]
    fn records_survive_batch_and_event(
        key in bytes(), value in bytes(), headers in vec((select(NAMES), bytes()), 0..5), ms in 0..1_u64 << 44,
    ) {
        let headers = headers.iter().map(|(name, value)| (*name, value.as_deref())).collect();
        let record = Record { partition: 0, timestamp_unix_ns: Some(ms * 1_000_000), key: key.as_deref(), value: value.as_deref(), headers };
        let encoded = encode(&record);
        let records = Batch::decode(&encoded).unwrap().records(0, REQUEST_BYTES_MAX).unwrap();
        assert_eq!(records.iter().collect::<Vec<_>>(), [Ok(record.clone())]);
        let attributes: Vec<_> = record.attributes().collect();
        assert_eq!(record.has_attributes(), !attributes.is_empty());
        assert!(attributes.iter().all(|(name, _)| name != ID_ATTRIBUTE));
        let attributes = attributes.iter().map(|(name, value)| (&**name, *value));
        assert_eq!(Record::of_event(ms * 1_000_000, record.value.unwrap_or_default(), attributes), record);
    }
}

#[test]
fn any_event_has_a_record() {
    let attributes = [("key", &b"1"[..]), ("key", b"2"), ("kafka.null", b""), ("tercet.id", b"3")];
    let record = Record::of_event(0, b"body", attributes.into_iter());
    assert_eq!((record.key, record.value), (Some(&b"1"[..]), Some(&b"body"[..])));
    assert_eq!(
        record.headers,
        attributes[1..].iter().map(|(name, value)| (*name, Some(*value))).collect::<Vec<_>>()
    );
}

#[test]
fn records_must_fit_into_events() {
    let with_headers = |name, count| Record {
        value: Some(b""),
        headers: vec![(name, Some(&b""[..])); count],
        ..Record::default()
    };
    assert_eq!(check(&with_headers("a", ATTRIBUTES_COUNT_MAX)), Ok(()));
    assert_eq!(
        check(&Record { key: Some(b""), ..with_headers("a", ATTRIBUTES_COUNT_MAX) }),
        Err(Code::InvalidRecord)
    );
    assert_eq!(check(&with_headers("a\n", 1)), Err(Code::InvalidRecord));
    let key = vec![0; ATTRIBUTES_BYTES_MAX - 5];
    assert_eq!(check(&Record { key: Some(&key[1..]), ..with_headers("", 0) }), Ok(()));
    assert_eq!(check(&Record { key: Some(&key), ..with_headers("", 0) }), Err(Code::InvalidRecord));
}

#[test]
fn large_gap_begins_another_batch() {
    let mut writer = BatchWriter::default();
    let far = 5 + (1 << 31);
    [5, far - 1, far].into_iter().for_each(|offset| writer.push(offset, &Record::default()));
    let bytes = writer.finish();
    let mut batches = Vec::new();
    let mut r = Reader::new(&bytes);
    while !r.rest().is_empty() {
        let base = r.i64().unwrap();
        let batch = r.bytes().unwrap();
        assert_eq!(batch[5..9], crc32c::crc32c(&batch[9..]).to_be_bytes());
        batches.push((base, Reader::new(&batch[11..]).i32().unwrap()));
    }
    assert_eq!(batches, [(5, i32::MAX), (far as i64, 0)]);
}

#[test]
fn each_codec_stops_at_the_limit() {
    let plain = b"twelve bytes".repeat(100_000);
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(&plain).unwrap();
    let mut lz4 = lz4_flex::frame::FrameEncoder::new(Vec::new());
    lz4.write_all(&plain).unwrap();
    let snappy = |bytes: &[u8]| snap::raw::Encoder::new().compress_vec(bytes).unwrap();
    let frame = |block: Vec<u8>| [&(block.len() as u32).to_be_bytes()[..], &block].concat();
    let frames = plain.chunks(32 << 10).map(snappy).flat_map(frame);
    for (codec, bytes) in [
        (1, gzip.finish().unwrap()),
        (2, snappy(&plain)),
        (2, b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01".iter().copied().chain(frames).collect()),
        (3, lz4.finish().unwrap()),
        (4, ruzstd::encoding::compress_to_vec(&plain[..], ruzstd::encoding::CompressionLevel::Fastest)),
    ] {
        let expand =
            |bytes, limit| decompress(codec, bytes, limit).map(|out| *out == *plain).map_err(|it| it.code);
        assert_eq!(expand(&bytes, plain.len()), Ok(true), "codec {codec}");
        assert_eq!(expand(&bytes, plain.len() - 1), Err(Code::MessageTooLarge), "codec {codec}");
        assert_ne!(expand(&bytes[..bytes.len() / 2], plain.len()), Ok(true), "codec {codec}");
    }
    let huge_window = b"\x28\xb5\x2f\xfd\x00\xa0\x01\x00\x00";
    assert_eq!(
        decompress(4, huge_window, REQUEST_BYTES_MAX).map_err(|it| it.code),
        Err(Code::MessageTooLarge)
    );
}

#[test]
fn counts_are_checked_before_memory_is_taken() {
    let decode = |count: i32, items: usize| {
        let header = Header { key: Api::DeleteGroups as i16, version: 0, correlation_id: 0, client_id: "" };
        let bytes = [&count.to_be_bytes()[..], &vec![0; 2 * items]].concat();
        Request::decode(&header, &mut Reader::new(&bytes)).map(drop)
    };
    assert_eq!(decode(ITEMS_MAX as i32, ITEMS_MAX), Ok(()));
    assert_eq!(
        decode(ITEMS_MAX as i32 + 1, ITEMS_MAX + 1),
        Err(RequestError::Malformed(Malformed::TooManyItems))
    );
    assert_eq!(decode(i32::MAX, 1), Err(RequestError::Malformed(Malformed::Truncated)));
    assert_eq!(decode(-2, 1), Err(RequestError::Malformed(Malformed::Negative)));
}

#[test]
fn newer_client_gets_the_versions_in_version_0() {
    let [old, new] = [0, 4].map(|version| {
        let mut w = Writer::new(version);
        response::api_versions(&mut w);
        w.finish().concat()
    });
    assert_eq!((&old[4..6], &new[4..6], &old[6..]), (&[0, 0][..], &[0, 35][..], &new[6..]));
}
