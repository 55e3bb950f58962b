//! A proxy that loses requests and answers, or answers by itself. It serves one request on each connection.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

pub enum Fault {
    None,
    LoseRequest,
    /// The server does the work, and the client gets half of the answer.
    CutAnswer,
    FlipBit,
    /// The client sees no failed condition.
    HideFailedCondition,
    /// With this status, these further header lines, and this code of S3.
    Refuse(u16, &'static str, &'static str),
}

/// Returns the proxy's URL. `choose` gets the first line of each request. The threads end with the process.
pub fn start(server: &str, choose: impl Fn(&str) -> Fault + Send + Sync + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    let shared = Arc::new((server.trim_start_matches("http://").to_owned(), choose));
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let shared = Arc::clone(&shared);
            std::thread::spawn(move || {
                serve(client, &shared.0, &shared.1).unwrap_or_else(|error| eprintln!("proxy: {error}"));
            });
        }
    });
    url
}

fn serve(mut client: TcpStream, server: &str, choose: &impl Fn(&str) -> Fault) -> io::Result<()> {
    let mut reader = BufReader::new(&client);
    let mut head =
        Vec::from_iter((&mut reader).lines().map_while(Result::ok).take_while(|line| !line.is_empty()));
    let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    if head.extract_if(.., |line| line.starts_with("expect:")).count() > 0 {
        (&client).write_all(b"HTTP/1.1 100 Continue\r\n\r\n")?;
    }
    let mut body = vec![0; length.unwrap_or(0)];
    reader.read_exact(&mut body)?;
    let Some(first) = head.first() else { return Ok(()) };
    let fault = choose(first);
    match fault {
        Fault::LoseRequest => return Ok(()),
        Fault::FlipBit => body.last_mut().into_iter().for_each(|byte| *byte ^= 1),
        Fault::Refuse(status, headers, code) => {
            // AWS repeats the signed request in some errors.
            let text = format!("<Error><Code>{code}</Code><Message>{first}</Message></Error>");
            let length = text.len();
            return write!(
                client,
                "HTTP/1.1 {status} No\r\nConnection: close\r\nContent-Length: {length}\r\n{headers}\r\n{text}"
            );
        }
        _ => {}
    }
    let mut upstream = TcpStream::connect(server)?;
    upstream.write_all(format!("{}\r\nConnection: close\r\n\r\n", head.join("\r\n")).as_bytes())?;
    // A server can answer before it has read the body, and then resets the connection.
    let _ = upstream.write_all(&body);
    let mut answer = Vec::new();
    let mut block = vec![0; 64 << 10];
    while !is_whole(&answer, first)
        && let Ok(count @ 1..) = upstream.read(&mut block)
    {
        answer.extend_from_slice(&block[..count]);
    }
    match fault {
        Fault::CutAnswer => answer.truncate(answer.len() / 2),
        Fault::HideFailedCondition if answer.starts_with(b"HTTP/1.1 412") => {
            answer =
                b"HTTP/1.1 200 OK\r\nETag: \"1\"\r\nConnection: close\r\nContent-Length: 0\r\n\r\n".to_vec();
        }
        _ => {}
    }
    client.write_all(&answer)
}

/// SeaweedFS can keep a connection open in spite of `Connection: close`, so the answer itself must show its end.
fn is_whole(answer: &[u8], request: &str) -> bool {
    let Some(head_bytes) = answer.windows(4).position(|bytes| bytes == b"\r\n\r\n") else { return false };
    let head = String::from_utf8_lossy(&answer[..head_bytes]).to_lowercase();
    if request.starts_with("HEAD") {
        return true;
    }
    if head.contains("transfer-encoding: chunked") {
        return answer.ends_with(b"\r\n0\r\n\r\n");
    }
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    answer.len() >= head_bytes + 4 + length.unwrap_or(0)
}
