use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::reader::READ_BYTES;
use super::{Exchange, HttpServer, Limits};

const LIMITS: Limits = Limits {
    // More than a test opens: a closed connection counts until its thread has ended.
    connections_max: 64,
    head_bytes_max: 1024,
    timeout: Duration::from_secs(10),
    idle_timeout: Some(Duration::from_secs(10)),
};

/// Answers with the body of the request: `/stream` in parts, `/ignore` without reading it.
fn echo(exchange: &mut Exchange) -> std::io::Result<()> {
    let mut body = Vec::new();
    if exchange.request.path != "/ignore" {
        exchange.body().read_to_end(&mut body)?;
    }
    if exchange.request.path != "/stream" {
        return exchange.answer("200 OK", "text/plain", &body);
    }
    let mut stream = exchange.start_stream("text/plain")?;
    for part in body.chunks(2) {
        stream.write_all(part)?;
        stream.flush()?;
    }
    stream.finish()
}

fn start(limits: Limits) -> (HttpServer, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    drop(listener);
    (HttpServer::start(address, limits, echo).unwrap(), address)
}

/// Sends bytes, and returns the answers until the server closes the connection.
fn send(address: SocketAddr, bytes: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.write_all(bytes.as_bytes()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

#[test]
fn requests_of_a_connection_are_answered_in_order() {
    let (_server, address) = start(LIMITS);
    let requests = "POST / HTTP/1.1\r\nContent-Length: 3\r\n\r\none\
                    POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n2;a=b\r\ntw\r\n1\r\no\r\n0\r\nTrailer: x\r\n\r\n\
                    POST /stream HTTP/1.1\r\nContent-Length: 5\r\nConnection: close\r\n\r\nthree";
    let answer = send(address, requests);
    let parts: Vec<&str> = answer.split("\r\n\r\n").collect();
    assert!(parts[1].starts_with("one") && parts[2].starts_with("two"), "{answer}");
    assert!(
        answer.ends_with("\r\n\r\n00000002\r\nth\r\n00000002\r\nre\r\n00000001\r\ne\r\n0\r\n\r\n"),
        "{answer}"
    );
    let answer = send(address, "POST /stream HTTP/1.0\r\nContent-Length: 4\r\n\r\nfour");
    assert!(answer.ends_with("\r\n\r\nfour") && !answer.contains("Transfer-Encoding"), "{answer}");
}

#[test]
fn requests_with_a_doubtful_length_are_refused() {
    let (_server, address) = start(LIMITS);
    for (headers, reason) in [
        ("Content-Length: 1\r\nTransfer-Encoding: chunked", "two lengths"),
        ("Content-Length: 1\r\nContent-Length: 1", "two lengths"),
        ("Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked", "two lengths"),
        ("Content-Length: 1, 1", "bad Content-Length"),
        ("Content-Length: +1", "bad Content-Length"),
        ("Content-Length:", "bad Content-Length"),
        ("Content-Length: 99999999999999999999", "bad Content-Length"),
        ("Transfer-Encoding: gzip, chunked", "bad Transfer-Encoding"),
        ("Content-Length : 1", "not valid HTTP"),
    ] {
        let answer = send(address, &format!("POST / HTTP/1.1\r\n{headers}\r\n\r\nGET / HTTP/1.1\r\n\r\n"));
        assert!(answer.starts_with("HTTP/1.1 400 ") && answer.contains(reason), "{headers}: {answer}");
        assert_eq!(answer.matches("HTTP/1.1").count(), 1, "{headers}: the rest is no request");
    }
    // The connection closes without an answer.
    for chunks in
        ["x\r\n", "+1\r\na\r\n0\r\n\r\n", "1\r\nab\r\n0\r\n\r\n", "1\na\r\n0\r\n\r\n", "-1\r\n", "\r\n"]
    {
        let request = format!("POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n{chunks}");
        assert_eq!(send(address, &request), "", "{chunks:?}");
    }
}

#[test]
fn client_is_asked_for_its_body_only_if_it_is_read() {
    let (_server, address) = start(LIMITS);
    let head = "HTTP/1.1\r\nExpect: 100-continue\r\nContent-Length: 2\r\n\r\n";
    let mut stream = TcpStream::connect(address).unwrap();
    write!(stream, "POST / {head}").unwrap();
    let mut answer = [0; 25];
    stream.read_exact(&mut answer).unwrap();
    assert_eq!(&answer, b"HTTP/1.1 100 Continue\r\n\r\n");
    stream.write_all(b"ok").unwrap();
    stream.read_exact(&mut answer[..15]).unwrap();
    assert_eq!(&answer[..15], b"HTTP/1.1 200 OK");
    let answer = send(address, &format!("POST /ignore {head}"));
    assert!(
        answer.starts_with("HTTP/1.1 200 OK") && answer.contains("\r\nConnection: close\r\n"),
        "{answer}"
    );
}

#[test]
fn only_idle_connections_close_for_new_ones() {
    let limits = Limits { connections_max: 4, ..LIMITS };
    let (server, address) = start(limits);
    let connect = |text: &str| {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.write_all(text.as_bytes()).unwrap();
        stream
    };
    let mut busy: Vec<TcpStream> = (0..limits.connections_max - 1)
        .map(|_| {
            let mut stream = connect("POST / HTTP/1.1\r\nExpect: 100-continue\r\nContent-Length: 1\r\n\r\n");
            stream.read_exact(&mut [0; 25]).unwrap();
            stream
        })
        .collect();
    for _ in 0..3 {
        let mut stream = connect("GET / HTTP/1.1\r\n\r\n");
        stream.read_exact(&mut [0; 15]).unwrap();
        std::mem::forget(stream);
        let deadline = Instant::now() + LIMITS.timeout;
        while server.port.open.lock().iter().all(|open| open.has_request.load(Ordering::SeqCst)) {
            assert!(Instant::now() < deadline, "the connection does not become idle");
            std::thread::sleep(Duration::from_millis(1));
        }
    }
    for stream in &mut busy {
        stream.write_all(b"x").unwrap();
        stream.read_exact(&mut [0; 15]).unwrap();
    }
    server.finish(Instant::now() + LIMITS.timeout);
    assert!(TcpStream::connect(address).is_err());
}

#[test]
fn silent_clients_are_disconnected() {
    let short = Duration::from_millis(50);
    let (_server, address) = start(Limits { timeout: short, idle_timeout: Some(short), ..LIMITS });
    assert_eq!(send(address, ""), "");
    assert_eq!(send(address, "GET / HTTP/1.1\r\n"), "");
    assert_eq!(send(address, "POST / HTTP/1.1\r\nContent-Length: 1\r\n\r\n"), "");
}

#[test]
fn complete_head_has_a_limit_too() {
    let (_server, address) = start(LIMITS);
    let limit = LIMITS.head_bytes_max;
    for (bytes, status) in [(limit, b"HTTP/1.1 200"), (limit + READ_BYTES, b"HTTP/1.1 400")] {
        let head = format!("{:a<1$}\r\n\r\n", "GET / HTTP/1.1\r\nCookie: ", bytes - 4);
        let mut stream = TcpStream::connect(address).unwrap();
        stream.write_all(head.as_bytes()).unwrap();
        let mut answer = [0; 12];
        stream.read_exact(&mut answer).unwrap();
        assert_eq!(&answer, status);
    }
}
