//! Bad requests and batches store nothing, and disturb no other connection.

use std::io::Write;

use tercet::base::limits::EVENT_BODY_BYTES_MAX;
use tercet::kafka::wire::Api;

use super::raw::{batch, changed, request};
use super::{Gateway, bodies};
use crate::cluster::TestCluster;

#[test]
fn bad_requests_close_only_their_connection() {
    let cluster = TestCluster::start(1);
    let gateway = Gateway::start(&cluster);
    let mut other = gateway.connect();
    let mut unknown = request(Api::Metadata, 0, |w| w);
    unknown[5] = 99;
    let fetch_12 = "client 'raw' at 127.0.0.1 sent Fetch 12, but only 4 to 11 are offered; if it is librdkafka 2.6.0, upgrade it";
    let cases = [
        ((2_u32 << 30).to_be_bytes().to_vec(), "sent a request of 2147483648 bytes, but the limit is 16MiB"),
        (b"GET / HTTP/1.1\r\n\r\n".to_vec(), "it looks like HTTP"),
        (request(Api::Metadata, 1, |w| w.i32(i32::MAX)), "a length or count reaches beyond the end"),
        (request(Api::Metadata, 1, |w| w.array(0..100_000, |w, _| w.string(""))), "it has more than 65536"),
        (unknown, "a request with the key 99, which is not offered"),
        (request(Api::Fetch, 12, |w| w), fetch_12),
    ];
    for (offset, (bytes, line)) in (1..).zip(cases) {
        let mut client = gateway.connect();
        client.send(&bytes);
        assert!(client.is_closed(), "{line}");
        gateway.wait_log(line);
        assert_eq!(other.produce("t", &batch(&["good"])), Ok(offset));
    }
    assert_eq!(other.ask(&request(Api::ApiVersions, 4, |w| w)), Err(35));
}

/// Batches of 100 MB, with each codec.
fn bombs() -> [Vec<u8>; 4] {
    let zeros = vec![0; 1_000_000];
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(&zeros).expect("memory");
    let mut lz4 = lz4_flex::frame::FrameEncoder::new(Vec::new());
    (0..100).for_each(|_| lz4.write_all(&zeros).expect("memory"));
    let compressed = [
        gzip.finish().expect("memory").repeat(100),
        snap::raw::Encoder::new().compress_vec(&zeros.repeat(100)).expect("memory"),
        lz4.finish().expect("memory"),
        ruzstd::encoding::compress_to_vec(&zeros[..], ruzstd::encoding::CompressionLevel::Fastest)
            .repeat(100),
    ];
    let mut codec = 0;
    compressed.map(|records| {
        codec += 1;
        changed([&batch(&["a"])[..61], &records].concat(), 22, &[codec])
    })
}

#[test]
fn bad_batches_store_nothing() {
    let cluster = TestCluster::start(1);
    let gateway = Gateway::start(&cluster);
    let mut client = gateway.connect();
    let two = batch(&["a", "b"]);
    let mut damaged = two.clone();
    damaged[67] ^= 1;
    let largest = "x".repeat(EVENT_BODY_BYTES_MAX);
    for (topic, batch, code) in [
        ("t", damaged, 2),
        ("t", changed(changed(two.clone(), 57, &3_i32.to_be_bytes()), 23, &2_i32.to_be_bytes()), 87),
        ("t", changed(two.clone(), 16, &[1]), 87),
        ("t", changed(two.clone(), 22, &[0x10]), 87),
        ("t", changed(two.clone(), 27, &i64::MAX.to_be_bytes()), 32),
        ("t", batch(&["a", &format!("{largest}x")]), 10),
        ("t*", two.clone(), 17),
    ] {
        assert_eq!(client.produce(topic, &batch), Err(code));
    }
    client.send(&request(Api::Produce, 0, |w| w.i16(1).i32(0).i32(1).string("t").i32(1).i32(1).bytes(&two)));
    assert_eq!(client.produced(), Err(3), "partition 1");
    for bomb in bombs() {
        assert_eq!(client.produce("t", &bomb), Err(10), "codec {}", bomb[22]);
    }
    println!("peak: {} MiB", gateway.peak_mib());
    assert!(gateway.peak_mib() < 128, "{} MiB", gateway.peak_mib());
    assert_eq!(client.produce("t", &batch(&[&largest])), Ok(1));
    assert!(bodies(&cluster, "") == [&*largest] && client.read("t", 1, 1) == [(1, largest)]);
}
