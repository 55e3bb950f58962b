//! Parses the head of a request: method, path, query and headers. This file does no I/O.
//!
//! `reader.rs` passes the received bytes to [`parse`]. The node's monitoring port and `tercet web` get the resulting [`Request`].

use crate::base::text::shown;
use std::borrow::Cow;

/// The head of a request. All parts are text, because invalid bytes were refused or replaced.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Request {
    pub method: String,
    /// Without the query.
    pub path: String,
    query: String,
    headers: Vec<(String, String)>,
    pub is_http_1_1: bool,
    /// The client closes the connection after this request.
    pub(super) is_last: bool,
}

/// How the end of the body is found.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Framing {
    /// No header says it, so there is no body.
    None,
    Length(u64),
    Chunks,
}

pub struct ParsedHead {
    pub request: Request,
    pub framing: Framing,
    /// The size of the head in bytes.
    pub length: usize,
}

/// The address in the first line of a request.
struct Target<'a> {
    host: Option<&'a str>,
    path_and_query: &'a str,
}

/// `None`: the head is incomplete.
pub fn parse(bytes: &[u8]) -> Result<Option<ParsedHead>, &'static str> {
    let mut headers = [httparse::EMPTY_HEADER; 100];
    let mut parsed = httparse::Request::new(&mut headers);
    let length = match parsed.parse(bytes) {
        Ok(httparse::Status::Complete(length)) => length,
        Ok(httparse::Status::Partial) => return Ok(None),
        Err(_) => return Err("not valid HTTP"),
    };

    let Target { host, path_and_query } = split_host(parsed.path.unwrap_or_default());
    let (path, query) = path_and_query.split_once('?').unwrap_or((path_and_query, ""));
    let text = |header: &httparse::Header<'_>| {
        (header.name.to_ascii_lowercase(), String::from_utf8_lossy(header.value).into_owned())
    };
    let mut request = Request {
        method: parsed.method.unwrap_or_default().to_owned(),
        path: if path.is_empty() { "/" } else { path }.to_owned(),
        query: query.to_owned(),
        headers: parsed.headers.iter().map(text).collect(),
        is_http_1_1: parsed.version == Some(1),
        is_last: false,
    };

    if let Some(host) = host {
        request.headers.retain(|(name, _)| name != "host");
        request.headers.push(("host".to_owned(), host.to_owned()));
    }
    let is_close = |value: &str| value.split(',').any(|part| part.trim().eq_ignore_ascii_case("close"));
    request.is_last = !request.is_http_1_1 || request.headers("connection").any(is_close);
    let framing = request.framing()?;
    Ok(Some(ParsedHead { request, framing, length }))
}

/// A client that expects a proxy sends a whole address. Its host replaces the header.
fn split_host(target: &str) -> Target<'_> {
    let is_http = |scheme: &str| ["http", "https"].iter().any(|it| it.eq_ignore_ascii_case(scheme));
    let Some((_, rest)) = target.split_once("://").filter(|(scheme, _)| is_http(scheme)) else {
        return Target { host: None, path_and_query: target };
    };
    let (host, path_and_query) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    Target { host: Some(host), path_and_query }
}

impl Request {
    /// An ambiguous length is an error. Otherwise a proxy and this server could disagree where the next request begins (request
    /// smuggling).
    fn framing(&self) -> Result<Framing, &'static str> {
        let lengths: Vec<&str> = self.headers("content-length").collect();
        let encodings: Vec<&str> = self.headers("transfer-encoding").collect();
        match (&lengths[..], &encodings[..]) {
            ([], []) => Ok(Framing::None),
            ([length], []) if length.bytes().all(|byte| byte.is_ascii_digit()) => {
                length.parse().map(Framing::Length).map_err(|_| "bad Content-Length")
            }
            ([_], []) => Err("bad Content-Length"),
            ([], [encoding]) if encoding.eq_ignore_ascii_case("chunked") && self.is_http_1_1 => {
                Ok(Framing::Chunks)
            }
            ([], [_]) => Err("bad Transfer-Encoding; use chunked"),
            _ => Err("the request has two lengths"),
        }
    }

    /// The values of a header, whose name is in lower case here.
    pub fn headers<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.headers.iter().filter(move |(other, _)| other == name).map(|(_, value)| value.as_str())
    }

    /// The first value of a header, whose name is in lower case here.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(other, _)| other == name).map(|(_, value)| value.as_str())
    }

    /// Whether `Accept` names this type, and doesn't refuse it with `q=0`.
    pub fn accepts(&self, kind: &str) -> bool {
        let is_refusal = |part: &str| {
            let weight = part.strip_prefix(['q', 'Q']).and_then(|rest| rest.strip_prefix('='));
            weight.is_some_and(|weight| weight.parse() == Ok(0.0))
        };
        self.headers("accept").flat_map(|value| value.split(',')).any(|range| {
            let mut parts = range.split(';').map(str::trim);
            parts.next().is_some_and(|name| name.eq_ignore_ascii_case(kind)) && !parts.any(is_refusal)
        })
    }

    pub(super) fn expects_continue(&self) -> bool {
        self.is_http_1_1
            && self.header("expect").is_some_and(|value| value.eq_ignore_ascii_case("100-continue"))
    }

    /// The parameters of the query, decoded. Fails at a parameter that is no text.
    pub fn parameters(&self) -> Result<Vec<(String, String)>, String> {
        let parts = self.query.split('&').filter(|part| !part.is_empty());
        let decode = |part: &str| {
            let (name, value) = part.split_once('=').unwrap_or((part, ""));
            Some((percent_decode(name)?, percent_decode(value)?))
        };
        let decoded = parts.map(|part| {
            decode(part).ok_or_else(|| format!("'{}' is not percent-encoded UTF-8", shown(part)))
        });
        decoded.collect()
    }

    /// Removes a parameter that needn't be text from the query, and returns its value.
    pub fn take_bytes(&mut self, name: &str) -> Result<Option<Vec<u8>>, String> {
        let mut parts = Vec::from_iter(self.query.split('&'));
        let Some(at) = parts.iter().position(|part| part.split('=').next() == Some(name)) else {
            return Ok(None);
        };
        let parameter = parts.remove(at);
        let (_, value) = parameter.split_once('=').unwrap_or_default();
        let value = decode_path_bytes(&value.replace('+', " "))?;
        self.query = parts.join("&");
        Ok(Some(value))
    }
}

/// A part of a path. Unlike in a query, `+` is no space.
pub fn decode_path(part: &str) -> Result<String, String> {
    percent_decode(&part.replace('+', "%2B"))
        .ok_or_else(|| format!("'{}' is not percent-encoded UTF-8", shown(part)))
}

/// Decodes a part that needn't be text.
pub fn decode_path_bytes(part: &str) -> Result<Vec<u8>, String> {
    decode_bytes(part).ok_or_else(|| format!("'{}' is not percent-encoded; write % as %25", shown(part)))
}

fn percent_decode(text: &str) -> Option<String> {
    let text = if text.contains('+') { Cow::Owned(text.replace('+', " ")) } else { Cow::Borrowed(text) };
    String::from_utf8(decode_bytes(&text)?).ok()
}

fn decode_bytes(text: &str) -> Option<Vec<u8>> {
    let mut decoded = Vec::with_capacity(text.len());
    let mut bytes = text.bytes();
    while let Some(byte) = bytes.next() {
        let mut digit = || char::from(bytes.next()?).to_digit(16);
        decoded.push(if byte == b'%' { (16 * digit()? + digit()?) as u8 } else { byte });
    }
    Some(decoded)
}
