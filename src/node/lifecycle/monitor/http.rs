//! The HTTP port: `/livez`, `/readyz` and `/metrics`. It has its own threads, so it never delays an event.
//!
//! Requests only read the [`Monitor`], and change nothing in the node.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tercet_core::http::{Exchange, HttpServer, Limits, Request};

use super::{Monitor, render, render_text};
use crate::lifecycle::NodeFailure;

const LIMITS: Limits = Limits {
    connections_max: 32,
    head_bytes_max: 8 << 10,
    timeout: Duration::from_secs(2),
    idle_timeout: None,
};
const OPEN_METRICS_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
const TEXT_METRICS_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";
const TEXT_TYPE: &str = "text/plain; charset=utf-8";

pub fn start(listen: SocketAddr, monitor: Monitor) -> Result<HttpServer, NodeFailure> {
    HttpServer::start(listen, LIMITS, move |exchange| answer(exchange, &monitor))
        .map_err(NodeFailure::HttpBind)
}

fn answer(exchange: &mut Exchange, monitor: &Monitor) -> io::Result<()> {
    if !matches!(exchange.request.method.as_str(), "GET" | "HEAD") {
        // HTTP requires this header.
        exchange.add_header("Allow", "GET, HEAD");
        return exchange.answer("405 Method Not Allowed", TEXT_TYPE, b"use GET\n");
    }
    let response = route(&exchange.request, monitor);
    exchange.answer(response.status, response.content_type, response.body.as_bytes())
}

/// Many collectors read only the older text format, and say so.
fn wants_text_metrics(request: &Request) -> bool {
    request.accepts("text/plain") && !request.accepts("application/openmetrics-text")
}

struct Response {
    status: &'static str,
    content_type: &'static str,
    body: String,
}

fn route(request: &Request, monitor: &Monitor) -> Response {
    let ok = |content_type, body| Response { status: "200 OK", content_type, body };
    let error = |status, body| Response { status, content_type: TEXT_TYPE, body };
    match request.path.as_str() {
        "/livez" if monitor.is_alive() => ok(TEXT_TYPE, "ok\n".to_owned()),
        "/livez" => error("503 Service Unavailable", "a thread hangs; restart the node\n".to_owned()),
        "/readyz" => match monitor.check_ready() {
            Ok(()) => ok(TEXT_TYPE, "ok\n".to_owned()),
            Err(reason) => error("503 Service Unavailable", format!("{reason}\n")),
        },
        "/metrics" if wants_text_metrics(request) => ok(TEXT_METRICS_TYPE, render_text(monitor)),
        "/metrics" => ok(OPEN_METRICS_TYPE, render(monitor)),
        _ => error("404 Not Found", "try /livez, /readyz or /metrics\n".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpStream;

    use super::{LIMITS, Monitor, start};

    /// The answers to these requests, each on a connection of its own.
    fn answers(requests: &[&str]) -> Vec<String> {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        drop(listener);
        let _server = start(address, Monitor::new()).unwrap();
        // Idle connections don't block others.
        let _idle: Vec<TcpStream> =
            (0..3 * LIMITS.connections_max).map(|_| TcpStream::connect(address).unwrap()).collect();
        let answer = |request: &&str| {
            let mut stream = TcpStream::connect(address).unwrap();
            stream.write_all(request.as_bytes()).unwrap();
            let mut answer = String::new();
            stream.read_to_string(&mut answer).unwrap();
            answer
        };
        requests.iter().map(answer).collect()
    }

    #[test]
    fn requests_get_the_documented_answers() {
        let endless = format!("GET /livez HTTP/1.1\r\nHost: {}", "a".repeat(LIMITS.head_bytes_max));
        let cases = [
            ("GET /livez HTTP/1.1\r\n\r\n", "200 OK"),
            ("GET /readyz?verbose HTTP/1.1\r\n\r\n", "503 Service Unavailable"),
            ("GET / HTTP/1.1\r\n\r\n", "404 Not Found"),
            ("POST /livez HTTP/1.1\r\n\r\n", "405 Method Not Allowed"),
            ("\u{16}\u{3}\u{1}", "400 Bad Request"),
            (&endless, "400 Bad Request"),
        ];
        let answers = answers(&cases.map(|(request, _)| request));
        for ((request, status), answer) in cases.iter().zip(&answers) {
            assert!(answer.starts_with(&format!("HTTP/1.1 {status}\r\n")), "{request}: {answer}");
        }
        assert!(answers[3].contains("\r\nAllow: GET, HEAD\r\n"), "{}", answers[3]);
    }

    #[test]
    fn metrics_have_the_format_that_the_client_accepts() {
        const OPEN: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
        const TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";
        let cases = [
            ("", OPEN),
            ("Accept: */*\r\n", OPEN),
            ("accept: Text/Plain;version=0.0.4\r\n", TEXT),
            ("Accept: text/plain;version=0.0.4;q=1,*/*;q=0.1\r\n", TEXT),
            ("Accept: application/vnd.google.protobuf\r\nAccept: text/plain\r\n", TEXT),
            ("Accept: application/openmetrics-text;version=1.0.0;q=0.5,text/plain;q=0.3\r\n", OPEN),
        ];
        let requests = cases.map(|(accept, _)| format!("GET /metrics HTTP/1.1\r\n{accept}\r\n"));
        let answers = answers(&requests.each_ref().map(String::as_str));
        for ((accept, expected), answer) in cases.iter().zip(answers) {
            assert!(answer.contains(&format!("\r\nContent-Type: {expected}\r\n")), "{accept}: {answer}");
            assert_eq!(answer.ends_with("# EOF\n"), *expected == OPEN, "{accept}");
        }
    }

    #[test]
    fn head_gets_no_body() {
        let answer = answers(&["HEAD /livez HTTP/1.1\r\n\r\n"]).remove(0);
        assert!(answer.contains("Content-Length: 3\r\n") && answer.ends_with("\r\n\r\n"), "{answer}");
    }
}
