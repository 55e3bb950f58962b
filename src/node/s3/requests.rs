//! Signs and sends requests, and retries those that S3 says to retry.
//!
//! Each request can be repeated: objects never change, and the caller reads the manifest after a failed condition.

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

use rusty_s3::{Bucket, Credentials, S3Action};
use tercet_core::base::text::shown;
use ureq::Agent;
use ureq::http::{self, Method, StatusCode};
use ureq::tls::{Certificate, RootCerts, TlsConfig};

use crate::backup::StoreError;
use crate::log::{Disk, RealDisk};

/// S3 allows the same error of a clock for requests with signed headers.
pub(super) const SIGNATURE_LIFE: Duration = Duration::from_mins(15);
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// A server that has never answered gets so many attempts, because its address is probably wrong.
const FIRST_ATTEMPTS: u32 = 5;
const ERROR_BYTES_MAX: u64 = 64 << 10;
const CONNECTIONS_MAX: usize = 8;

pub(super) enum Action {
    Get,
    Put,
    Delete,
    List { token: Option<String>, keys_max: usize },
}

pub(super) struct Request<'a> {
    pub action: Action,
    /// For a list, the prefix.
    pub key: String,
    /// The names are in lower case.
    pub headers: Vec<(&'static str, String)>,
    pub body: &'a [u8],
    /// Further bytes of a successful answer are not read.
    pub answer_bytes_max: u64,
}

impl Request<'static> {
    const fn new(action: Action, key: String) -> Self {
        Self { action, key, headers: Vec::new(), body: &[], answer_bytes_max: ERROR_BYTES_MAX }
    }

    pub const fn get(key: String) -> Self {
        Self::new(Action::Get, key)
    }

    pub const fn put(key: String) -> Self {
        Self::new(Action::Put, key)
    }

    pub const fn delete(key: String) -> Self {
        Self::new(Action::Delete, key)
    }

    pub const fn list(prefix: String, token: Option<String>, keys_max: usize) -> Self {
        Self::new(Action::List { token, keys_max }, prefix)
    }
}

pub(super) struct Answer {
    pub status: StatusCode,
    pub etag: Option<String>,
    /// By the server's clock.
    pub time: Option<SystemTime>,
    pub region: Option<String>,
    pub body: Vec<u8>,
}

impl Answer {
    /// The text of an element of an error, if it is one word. Other elements can repeat the signed request.
    pub fn find_word(&self, element: &str) -> Option<&str> {
        let text = str::from_utf8(&self.body).ok().filter(|_| !self.status.is_success())?;
        let (word, _) = text.split_once(&format!("<{element}>"))?.1.split_once('<')?;
        (word.len() <= 64 && word.chars().all(|it| it.is_ascii_alphanumeric() || "-.".contains(it)))
            .then_some(word)
    }

    pub fn code(&self) -> Option<&str> {
        self.find_word("Code")
    }

    pub fn describe(&self) -> String {
        self.code().map_or_else(|| self.status.to_string(), |code| format!("{} {code}", self.status.as_u16()))
    }

    fn is_transient(&self) -> bool {
        let is_lost_body = matches!(self.code(), Some("RequestTimeout" | "IncompleteBody" | "BadDigest"));
        // 409 is the answer to two conditional writes at once.
        is_lost_body || matches!(self.status.as_u16(), 408 | 409 | 429 | 500 | 502 | 503 | 504)
    }
}

pub(super) struct Client {
    pub bucket: Bucket,
    credentials: Credentials,
    agent: Agent,
    timeout: Duration,
    has_answered: AtomicBool,
}

impl Client {
    pub fn new(
        bucket: Bucket,
        credentials: Credentials,
        authorities: Vec<Certificate<'static>>,
        timeout: Duration,
    ) -> Self {
        #[expect(deprecated, reason = "the other provider takes much longer to compile")]
        let provider = rustls::crypto::ring::default_provider();
        let tls = TlsConfig::builder()
            .root_certs(RootCerts::Specific(Arc::new(authorities)))
            .unversioned_rustls_crypto_provider(Arc::new(provider));
        let config = Agent::config_builder()
            .tls_config(tls.build())
            .http_status_as_error(false)
            .max_redirects(0)
            .max_idle_connections_per_host(CONNECTIONS_MAX)
            .user_agent(concat!("tercet/", env!("CARGO_PKG_VERSION")))
            .timeout_resolve(Some(timeout))
            .timeout_connect(Some(timeout))
            .timeout_per_read(Some(timeout))
            .timeout_per_write(Some(timeout));
        Self { bucket, credentials, agent: config.build().new_agent(), timeout, has_answered: false.into() }
    }

    pub fn host(&self) -> String {
        self.bucket.base_url().origin().ascii_serialization()
    }

    fn sign(&self, request: &Request<'_>) -> (Method, String) {
        fn sign<'a>(mut action: impl S3Action<'a>, request: &'a Request<'_>) -> String {
            request.headers.iter().for_each(|(name, value)| action.headers_mut().insert(*name, &**value));
            action.sign(SIGNATURE_LIFE).into()
        }
        let credentials = Some(&self.credentials);
        match &request.action {
            Action::Get => (Method::GET, sign(self.bucket.get_object(credentials, &request.key), request)),
            Action::Put => (Method::PUT, sign(self.bucket.put_object(credentials, &request.key), request)),
            Action::Delete => {
                (Method::DELETE, sign(self.bucket.delete_object(credentials, &request.key), request))
            }
            Action::List { token, keys_max } => {
                let mut list = self.bucket.list_objects_v2(credentials);
                list.with_prefix(&*request.key);
                list.with_max_keys(*keys_max);
                token.iter().for_each(|token| list.with_continuation_token(&**token));
                (Method::GET, sign(list, request))
            }
        }
    }

    fn send_once(&self, request: &Request<'_>) -> Result<Answer, ureq::Error> {
        let (method, url) = self.sign(request);
        let mut builder = http::Request::builder().method(&method).uri(url);
        for (name, value) in &request.headers {
            builder = builder.header(*name, value);
        }
        let response = match method {
            // A server can refuse before it has read the body. Without this header, it then resets the connection, and its answer is lost.
            Method::PUT => self.agent.run(builder.header("expect", "100-continue").body(request.body)?)?,
            _ => self.agent.run(builder.body(())?)?,
        };
        self.has_answered.store(true, Ordering::Relaxed);
        let (head, body) = response.into_parts();
        let get = |name| head.headers.get(name).and_then(|value| value.to_str().ok()).map(str::to_owned);
        let bytes_max = if head.status.is_success() { request.answer_bytes_max } else { ERROR_BYTES_MAX };
        let mut bytes = Vec::with_capacity(body.content_length().unwrap_or(0).min(bytes_max) as usize + 1);
        // The connection is used again only after a read has found the end.
        body.into_reader().take(bytes_max + 1).read_to_end(&mut bytes)?;
        bytes.truncate(bytes_max as usize);
        Ok(Answer {
            status: head.status,
            etag: get("etag"),
            time: get("date").and_then(|date| httpdate::parse_http_date(&date).ok()),
            region: get("x-amz-bucket-region"),
            body: bytes,
        })
    }

    /// Returns the first answer that a retry wouldn't change.
    pub fn send(&self, request: &Request<'_>) -> Result<Answer, StoreError> {
        let started = Instant::now();
        let mut first_failure = None;
        for attempt in 1.. {
            let cause = match self.send_once(request) {
                Ok(answer) if answer.is_transient() => format!("it answers {}", answer.describe()),
                Ok(answer) => return Ok(answer),
                Err(error) => self.explain_transient(error)?,
            };
            // A large object can take long before it fails, so the time for retries begins at the failure.
            let is_over = match self.has_answered.load(Ordering::Relaxed) {
                true => first_failure.get_or_insert_with(Instant::now).elapsed() >= self.timeout,
                false => attempt >= FIRST_ATTEMPTS || started.elapsed() >= self.timeout,
            };
            if is_over {
                return Err(StoreError::Unavailable(format!(
                    "cannot use the server {}: {cause}; check the server and AWS_ENDPOINT_URL, and try again",
                    self.host()
                )));
            }
            let pause = PAUSE_MIN.saturating_mul(1 << attempt.min(16)).min(PAUSE_MAX);
            std::thread::sleep(pause.mul_f64((RealDisk.random() % 1000) as f64 / 1000.0));
        }
        unreachable!("the time ends before the attempts do")
    }

    /// Returns the cause of a failure that a retry can overcome. Other errors of `ureq` can have the URL in their texts.
    fn explain_transient(&self, error: ureq::Error) -> Result<String, StoreError> {
        let refuse = |what: String| {
            Err(StoreError::Unusable(format!("cannot use the server {}: {what}", self.host())))
        };
        let explain_tls = |error: &dyn std::fmt::Display| {
            refuse(format!(
                "{}; check http or https in AWS_ENDPOINT_URL, and set AWS_CA_BUNDLE if the server has a CA of its own",
                shown(error.to_string())
            ))
        };
        match error {
            ureq::Error::Rustls(error) => explain_tls(&error),
            ureq::Error::Io(error) if error.kind() == io::ErrorKind::InvalidData => explain_tls(&error),
            ureq::Error::Io(error) => Ok(error.to_string()),
            ureq::Error::Timeout(_) => {
                Ok(format!("no answer for {}", humantime::format_duration(self.timeout)))
            }
            ureq::Error::HostNotFound => Ok("its name is not known".to_owned()),
            ureq::Error::Protocol(_) => Ok("its answer is not HTTP".to_owned()),
            ureq::Error::ConnectProxyFailed(_) | ureq::Error::InvalidProxyUrl => {
                refuse("the proxy fails; check HTTPS_PROXY and NO_PROXY".to_owned())
            }
            _ => Ok("the connection has failed".to_owned()),
        }
    }
}
