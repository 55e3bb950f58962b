//! Decoders of Kafka's protocol: requests, and batches with each codec.

use std::io::Write;

use tercet::kafka::wire::{Api, Batch, BatchWriter, Header, Reader, Record, Request};

use crate::alloc::with_memory_limit;

const EXPANDED_BYTES_MAX: usize = 1 << 20;
/// The decoder of lz4 has buffers for three blocks of up to 8 MiB.
const BATCH_MEMORY_MAX: usize = 32 << 20;
const RECORDS_AT: usize = 61;

pub fn request(bytes: &[u8]) {
    with_memory_limit("a request of Kafka", 64 * bytes.len() + 1024, || {
        let mut reader = Reader::new(bytes);
        if let Ok(header) = Header::decode(&mut reader) {
            let _ = Request::decode(&header, &mut reader);
        }
    });
}

fn encode<'a>(records: impl Iterator<Item = Record<'a>>) -> Vec<u8> {
    let mut writer = BatchWriter::default();
    records.zip(0..).for_each(|(record, offset)| writer.push(offset, &record));
    writer.finish()
}

/// Corrects the length and the checksum.
fn seal(mut batch: Vec<u8>) -> Vec<u8> {
    if batch.len() >= RECORDS_AT {
        let length = batch.len() as u32 - 12;
        let checksum = crc32c::crc32c(&batch[21..]);
        batch[8..12].copy_from_slice(&length.to_be_bytes());
        batch[17..21].copy_from_slice(&checksum.to_be_bytes());
    }
    batch
}

pub fn batch(bytes: &[u8]) {
    for bytes in [bytes, &seal(bytes.to_vec())] {
        let decode = || Batch::decode(bytes).and_then(|batch| batch.records(0, EXPANDED_BYTES_MAX));
        let Ok(records) = with_memory_limit("a batch of Kafka", BATCH_MEMORY_MAX, decode) else { continue };
        let encoded = encode(records.iter().map(Result::unwrap));
        let again = Batch::decode(&encoded).unwrap().records(0, 0).unwrap();
        assert!(again.iter().eq(records.iter()), "accepted records come back unchanged");
    }
}

/// The newest version of each request.
pub fn request_seeds() -> Vec<(String, Vec<u8>)> {
    let mut seeds = Vec::new();
    for api in Api::ALL {
        let header =
            Header { key: *api as i16, version: *api.versions().end(), correlation_id: 1, client_id: "a" };
        // The body with the most ones that still is valid, so that it has items.
        let mut bytes = [&header.begin_request().finish().concat()[4..], &[0; 96]].concat();
        for at in bytes.len() - 96..bytes.len() {
            bytes[at] = 1;
            let mut reader = Reader::new(&bytes);
            let is_valid =
                Header::decode(&mut reader).is_ok() && Request::decode(&header, &mut reader).is_ok();
            bytes[at] = is_valid.into();
        }
        seeds.push((format!("{api:?}"), bytes));
    }
    seeds
}

pub fn batch_seeds() -> Vec<(String, Vec<u8>)> {
    let headers = vec![("a", Some(&b"1"[..])), ("key", None)];
    let full = Record {
        timestamp_unix_ns: Some(1 << 60),
        key: Some(b"key"),
        value: Some(&[7; 200]),
        headers,
        partition: 0,
    };
    let plain = encode([full.clone(), Record::default(), full].into_iter());
    let (header, records) = plain.split_at(RECORDS_AT);
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(records).unwrap();
    let mut lz4 = lz4_flex::frame::FrameEncoder::new(Vec::new());
    lz4.write_all(records).unwrap();
    let snappy = snap::raw::Encoder::new().compress_vec(records).unwrap();
    let frames =
        [b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01", &(snappy.len() as u32).to_be_bytes()[..], &snappy].concat();
    let zstd = ruzstd::encoding::compress_to_vec(records, ruzstd::encoding::CompressionLevel::Fastest);
    let all = [
        ("plain", 0, records.to_vec()),
        ("gzip", 1, gzip.finish().unwrap()),
        ("snappy", 2, snappy),
        ("snappy-frames", 2, frames),
        ("lz4", 3, lz4.finish().unwrap()),
        ("zstd", 4, zstd),
    ];
    let seed = |(name, codec, records): (&str, u8, Vec<u8>)| {
        (name.to_owned(), seal([&header[..22], &[codec], &header[23..], &records].concat()))
    };
    all.map(seed).into()
}
