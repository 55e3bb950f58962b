//! Tests of streams with TLS.

#[path = "../../../tests/certificates/mod.rs"]
mod certificates;

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use mio::Poll;
use mio::net::TcpListener;
use rcgen::date_time_ymd;
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::cipher_suite;
use rustls::{CipherSuiteCommon, NamedGroup, SupportedCipherSuite, Tls13CipherSuite};

use self::certificates::Authority;
use super::Credentials;
use crate::base::net::{Net, NetStream};
use crate::base::tls::{ANY_NODE, TlsError};
use crate::net::credentials::{provider, read_files};
use crate::net::tests::assert_unsignalled;
use crate::net::{
    CredentialFiles, InBuffer, MioNet, MioStream, OutQueue, ReadUntil, SharedCredentials, bind_listener,
};

const LIMIT: Duration = Duration::from_secs(20);

fn read(file: PathBuf) -> Credentials {
    Credentials::read(&file.into()).unwrap()
}

fn net(credentials: Option<Credentials>) -> MioNet {
    let registry = Poll::new().unwrap().registry().try_clone().unwrap();
    let mut net = MioNet::new(registry, 0);
    net.set_credentials(credentials.map(SharedCredentials::new));
    net
}

fn listen() -> (TcpListener, SocketAddr) {
    let listener = bind_listener((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

/// Repeats a call that would block.
fn retry<T>(mut call: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let started = Instant::now();
    loop {
        match call() {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock && started.elapsed() < LIMIT => {
                std::thread::yield_now();
            }
            outcome => return outcome,
        }
    }
}

/// Connects two streams. The accepting end has read nothing, except for its handshake.
fn connect(server: Credentials, client: Credentials) -> (MioStream, MioStream) {
    let (mut listener, address) = listen();
    let mut client = net(Some(client)).connect(address, Some(ANY_NODE)).unwrap();
    let (mut server, _) = retry(|| net(Some(server.clone())).accept(&mut listener)).unwrap();
    let started = Instant::now();
    while !client.poll_connected().unwrap() || server.certificate().is_none() {
        assert_eq!(server.read(&mut [0]).unwrap_err().kind(), io::ErrorKind::WouldBlock);
        assert!(started.elapsed() < LIMIT);
    }
    (server, client)
}

/// Streams of a node and a client.
fn pair() -> (MioStream, MioStream) {
    let authority = Authority::new();
    let dir = tempfile::tempdir().unwrap();
    connect(read(authority.node(dir.path(), 1)), read(authority.client(dir.path(), "billing")))
}

#[test]
fn both_ends_know_each_other() {
    let (server, client) = pair();
    let node = client.certificate().unwrap();
    let billing = server.certificate().unwrap();
    assert_eq!(node.names, ["node-1.tercet.internal", ANY_NODE]);
    assert_eq!(billing.names, ["billing.client.tercet.internal"]);
    assert_eq!(billing.fingerprint.len(), "sha256:".len() + 64);
}

#[test]
fn write_to_closed_stream_sends_no_signal() {
    let (server, mut client) = pair();
    drop(server);
    assert_unsignalled(|| client.write(b"x"));
}

#[test]
fn slow_key_exchange_is_not_offered() {
    let names: Vec<_> = provider().kx_groups.iter().map(|group| group.name()).collect();
    assert_eq!(names, [NamedGroup::X25519, NamedGroup::secp256r1]);
}

#[test]
fn bytes_arrive_in_order_while_keys_are_renewed() {
    fn limited(suite: SupportedCipherSuite) -> SupportedCipherSuite {
        let suite = suite.tls13().unwrap();
        let common = CipherSuiteCommon {
            suite: suite.common.suite,
            hash_provider: suite.common.hash_provider,
            confidentiality_limit: 1000,
        };
        let hkdf_provider = suite.hkdf_provider;
        let aead_alg = suite.aead_alg;
        SupportedCipherSuite::Tls13(Box::leak(Box::new(Tls13CipherSuite {
            common,
            hkdf_provider,
            aead_alg,
            quic: None,
        })))
    }
    let suites = vec![limited(cipher_suite::TLS13_AES_128_GCM_SHA256)];
    let provider = Arc::new(CryptoProvider { cipher_suites: suites, ..(*provider()).clone() });
    let authority = Authority::new();
    let dir = tempfile::tempdir().unwrap();
    let read = |file: PathBuf| {
        let files = file.into();
        Credentials::parse(&files, read_files(&files).unwrap(), &provider).unwrap()
    };
    // Like the streams between nodes: only one end writes.
    let (mut server, mut client) =
        connect(read(authority.node(dir.path(), 1)), read(authority.node(dir.path(), 2)));
    let mut queue: OutQueue<Vec<u8>> = OutQueue::new();
    let mut inbox = InBuffer::new(1000, 1 << 20);
    let mut sent = 0u32;
    let mut received = 0u32;
    let started = Instant::now();
    while received < 3_000_000 {
        for _ in 0..100 {
            // Small and large records.
            let count = if sent.is_multiple_of(7) { 5000 } else { 3 };
            queue.push_with(|out| (sent..sent + count).for_each(|n| out.extend(n.to_le_bytes())));
            sent += count;
            queue.flush(&mut client).unwrap();
        }
        for until in [ReadUntil::ShortRead, ReadUntil::WouldBlock] {
            let outcome = inbox.read_from(&mut server, 300_000, until).unwrap();
            assert!(!outcome.closed && started.elapsed() < 3 * LIMIT);
            let (numbers, _) = inbox.unread().as_chunks::<4>();
            let count = numbers.len();
            for number in numbers {
                assert_eq!(*number, received.to_le_bytes());
                received += 1;
            }
            inbox.consume(count * 4);
        }
        // The sender reads too, to notice the end of the stream.
        assert_eq!(client.read(&mut [0; 10]).unwrap_err().kind(), io::ErrorKind::WouldBlock);
    }
}

#[test]
fn read_is_short_only_when_the_socket_is_empty() {
    for size in [100, 1000, 5000, 10_000] {
        let (mut server, mut client) = pair();
        // Loopback delivers at once. More small packets would not fit in the receive buffer of the system.
        for number in 0..40 {
            assert_eq!(client.write(&[number; 1000]).unwrap(), 1000);
        }
        let mut out = vec![0; size];
        let mut all = Vec::new();
        while all.len() < 40_000 {
            assert_eq!(server.read(&mut out).unwrap(), size, "after {} bytes", all.len());
            all.extend_from_slice(&out);
        }
        assert!(all.chunks(1000).zip(0..40).all(|(bytes, number)| bytes == [number; 1000]));
        assert_eq!(server.read(&mut out).unwrap_err().kind(), io::ErrorKind::WouldBlock);
    }
}

#[test]
fn write_reports_only_what_the_socket_has() {
    let (mut server, mut client) = pair();
    let block = vec![7; 1 << 20];
    let mut reported = 0;
    while let Ok(count) = client.write(&block) {
        reported += count;
    }
    assert!(reported > 0);
    let mut received = 0;
    let mut out = vec![0; 1 << 16];
    while received < reported {
        received += retry(|| server.read(&mut out)).unwrap();
    }
    // The block that was not reported continues where it stopped.
    let rest = retry(|| client.write(&block)).unwrap();
    while received < reported + rest {
        received += retry(|| server.read(&mut out)).unwrap();
    }
    assert_eq!(received, reported + rest);
    client.shutdown();
    assert_eq!(retry(|| server.read(&mut out)).unwrap(), 0);
}

/// The errors of both ends.
fn refused(server: &Credentials, client: &Credentials, name: &str) -> (Option<TlsError>, Option<TlsError>) {
    let (mut listener, address) = listen();
    let mut client = net(Some(client.clone())).connect(address, Some(name)).unwrap();
    let (mut server, _) = retry(|| net(Some(server.clone())).accept(&mut listener)).unwrap();
    let mut of_server = None;
    let mut of_client = None;
    let mut is_connected = false;
    let started = Instant::now();
    while (of_server.is_none() || of_client.is_none()) && started.elapsed() < LIMIT {
        let error =
            |outcome: io::Result<usize>| outcome.err().and_then(|error| TlsError::of(&error).cloned());
        of_server = of_server.or_else(|| error(server.read(&mut [0])));
        if is_connected {
            of_client = of_client.or_else(|| error(client.read(&mut [0])));
        } else {
            match client.poll_connected() {
                Ok(connected) => is_connected = connected,
                Err(error) => of_client = TlsError::of(&error).cloned(),
            }
        }
    }
    (of_server, of_client)
}

#[test]
fn both_ends_learn_why_a_certificate_is_refused() {
    let authority = Authority::new();
    let other = Authority::new();
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let node = read(authority.node(dir, 1));
    let billing = read(authority.client(dir, "billing"));
    let expired =
        read(authority.issue_until(dir, "old.pem", &["old.client.tercet.internal", ANY_NODE], 2020));
    let year = Duration::from_secs(365 * 24 * 3600);
    assert!(!expired.is_valid() && !expired.validity().is_now());
    assert!(node.is_valid() && node.validity().end > SystemTime::now() + 70 * year);

    assert_eq!(
        refused(&node, &expired, ANY_NODE),
        (Some(TlsError::Expired), Some(TlsError::RefusedAsExpired))
    );
    assert_eq!(
        refused(&expired, &billing, ANY_NODE),
        (Some(TlsError::RefusedAsExpired), Some(TlsError::Expired))
    );
    let stranger = read(other.client(dir, "stranger"));
    let file = dir.join("stranger.pem").display().to_string();
    assert_eq!(refused(&node, &stranger, ANY_NODE).1, Some(TlsError::OtherCa { file }));
    // Knows the node's CA, but belongs to another one.
    let pem = |file: &Path| std::fs::read_to_string(file).unwrap();
    let both = dir.join("both.pem");
    std::fs::write(&both, pem(&dir.join("stranger.pem")) + &authority.pem).unwrap();
    let file = dir.join("node-1.pem").display().to_string();
    assert_eq!(
        refused(&node, &read(both), ANY_NODE),
        (Some(TlsError::OtherCa { file }), Some(TlsError::RefusedCa))
    );
    let expected = "node-2.tercet.internal".to_owned();
    assert_eq!(refused(&node, &node, &expected).1, Some(TlsError::OtherName { expected }));
}

#[test]
fn ca_counts_after_a_file_without_final_newline() {
    let authority = Authority::new();
    let other = Authority::new();
    let dir = tempfile::tempdir().unwrap();
    let file = authority.node(dir.path(), 1);
    let whole = std::fs::read_to_string(&file).unwrap();
    let read_joined = |end: &str| {
        std::fs::write(&file, whole.trim_end().to_owned() + end + &other.pem).unwrap();
        read(file.clone())
    };
    assert!(read_joined("").has_authorities_of(&read_joined("\n")));
    let client = read(other.client(dir.path(), "billing"));
    assert!(read_joined("").trusts(client.certificate()));
}

#[test]
fn certificate_ends_with_its_intermediate_ca() {
    let root = Authority::new();
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("root.pem");
    std::fs::write(&path, &root.pem).unwrap();
    for end in [2090, 2020] {
        let file = root.intermediate_until(end).node(dir.path(), 1);
        let sent = Credentials::read(&CredentialFiles::new(file.clone(), None, Some(path.clone()))).unwrap();
        assert_eq!(sent.validity().end, date_time_ymd(end, 1, 1));
        assert_eq!(sent.is_valid(), end == 2090);
        // Those who have the intermediate CA in their files don't look at its end.
        let known = read(file);
        assert_eq!(known.validity().end, date_time_ymd(2100, 1, 1));
        assert!(known.is_valid());
    }
}

#[test]
fn each_end_notices_that_the_other_does_not_use_tls() {
    let authority = Authority::new();
    let dir = tempfile::tempdir().unwrap();
    let node = read(authority.node(dir.path(), 1));
    let (mut listener, address) = listen();
    // The length of a hello can look like the start of a TLS record.
    for hello in [&[0x16, 3, 0, 0, 1][..], b"GET / HTTP/1.1"] {
        let mut client = net(None).connect(address, None).unwrap();
        let (mut server, _) = retry(|| net(Some(node.clone())).accept(&mut listener)).unwrap();
        let mut out = [0; 20];
        for place in 0..hello.len() {
            retry(|| client.write(&hello[place..=place])).unwrap();
        }
        let mut received = 0;
        while received < hello.len() {
            received += retry(|| server.read(&mut out[received..])).unwrap();
        }
        assert_eq!(&out[..received], hello);
        assert_eq!(server.certificate(), None);
        assert_eq!(server.write(b"reply").unwrap(), 5);
        assert_eq!(retry(|| client.read(&mut out)).unwrap(), 5);
    }
    let mut client = net(Some(node)).connect(address, Some(ANY_NODE)).unwrap();
    let (mut server, _) = retry(|| net(None).accept(&mut listener)).unwrap();
    assert!(!client.poll_connected().unwrap());
    retry(|| server.write(&[80, 0, 0, 0, 1, 2, 3, 4])).unwrap();
    let error = retry(|| match client.poll_connected() {
        Ok(false) => Err(io::ErrorKind::WouldBlock.into()),
        outcome => outcome,
    });
    assert_eq!(TlsError::of(&error.unwrap_err()), Some(&TlsError::NotTls));
}

#[test]
fn unusable_files_are_explained() {
    let authority = Authority::new();
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let pem = |node| std::fs::read_to_string(authority.node(dir, node)).unwrap();
    let first = pem(1);
    let second = pem(2);
    let section = |pem: &str, number: usize| -> String {
        let starts: Vec<usize> = pem.match_indices("-----BEGIN").map(|(at, _)| at).collect();
        let end = starts.get(number + 1).copied().unwrap_or(pem.len());
        pem[starts[number]..end].to_owned()
    };
    let file = dir.join("bad.pem");
    let error = |text: &str| {
        std::fs::write(&file, text).unwrap();
        let text = Credentials::read(&file.clone().into()).unwrap_err().to_string();
        text.replace(&file.display().to_string(), "bad.pem")
    };
    assert_eq!(error(""), "cannot use bad.pem: it has no private key in the format PEM, as UTF-8 text");
    assert_eq!(
        error(&section(&first, 0)),
        "cannot use bad.pem: it has no private key in the format PEM, as UTF-8 text"
    );
    let without_ca = section(&first, 0) + &section(&first, 1);
    assert_eq!(
        error(&without_ca),
        "cannot use bad.pem: it has no certificate of a CA; add it, or name its file with --tls-ca or tls_ca"
    );
    let mixed = section(&first, 0) + &section(&second, 1) + &section(&first, 2);
    assert_eq!(error(&mixed), "cannot use bad.pem: its private key belongs to no certificate in bad.pem");
    let key = |label: &str, text: &str| {
        section(&first, 0)
            + &format!("-----BEGIN {label}-----\n{text}AAAA\n-----END {label}-----\n")
            + &section(&first, 2)
    };
    let pkcs8 = key("ENCRYPTED PRIVATE KEY", "");
    let old_format = key("EC PRIVATE KEY", "Proc-Type: 4,ENCRYPTED\nDEK-Info: AES-256-CBC,00\n\n");
    for encrypted in [pkcs8, old_format] {
        assert!(error(&encrypted).starts_with("cannot use bad.pem: its private key has a password; "));
    }
    let unknown = error(&key("PRIVATE KEY", ""));
    assert!(unknown.starts_with("cannot use bad.pem: its private key does not work here; use "), "{unknown}");
    let damaged = first.replacen("-----\n", "-----\nAAAA", 1);
    assert_eq!(error(&damaged), "cannot use bad.pem: it is incomplete or damaged; copy it again");
    std::fs::write(&file, format!("\u{feff}{first}")).unwrap();
    assert!(read(file.clone()).certificate().is_of_a_node());
    let two_nodes = first.clone() + &second;
    let foreign = "is neither that of the key nor that of a CA; remove it";
    assert_eq!(error(&two_nodes), format!("cannot use bad.pem: its certificate number 3 {foreign}"));
    // Even if it has expired.
    let old = authority.issue_until(dir, "old.pem", &[ANY_NODE], 2020);
    let files = CredentialFiles::new(dir.join("node-1.pem"), None, Some(old));
    let text = Credentials::read(&files).unwrap_err().to_string();
    assert!(text.ends_with(&format!("old.pem: its certificate number 1 {foreign}")), "{text}");
    assert_eq!(error(&" ".repeat(5 << 20)), "cannot use bad.pem: it has over 4 MiB; check the path");
    let missing = Credentials::read(&dir.join("none.pem").into()).unwrap_err().to_string();
    assert!(missing.ends_with("none.pem: No such file or directory (os error 2)"), "{missing}");
}
