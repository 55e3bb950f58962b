//! Single HTTP requests.

use std::io::{Read, Write};
use std::net::SocketAddr;

use super::LIMIT;

/// Status code and body of the answer to an HTTP request.
pub fn http_get(server: SocketAddr, path: &str) -> std::io::Result<(u16, String)> {
    http_request(server, &format!("GET {path}"), "", "")
}

/// `target` has the method and the path. Each line of `headers` ends with CR and LF.
pub fn http_request(
    server: SocketAddr,
    target: &str,
    headers: &str,
    body: &str,
) -> std::io::Result<(u16, String)> {
    let mut stream = std::net::TcpStream::connect(server)?;
    stream.set_read_timeout(Some(LIMIT))?;
    let length = body.len();
    let request = format!(
        "{target} HTTP/1.1\r\nHost: {server}\r\nConnection: close\r\nContent-Length: {length}\r\n{headers}\r\n{body}"
    );
    stream.write_all(request.as_bytes())?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    let (head, body) = answer.split_once("\r\n\r\n").expect("the end of the headers");
    let status = head.split(' ').nth(1).and_then(|code| code.parse().ok()).expect("a status code");
    Ok((status, body.to_owned()))
}
