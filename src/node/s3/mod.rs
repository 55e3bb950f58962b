//! A bucket of S3, or of a compatible server, as the store of a backup.
//!
//! `settings.rs` reads the address and the environment, `requests.rs` sends and retries, and `errors.rs` explains a refusal. A signed URL is
//! as good as a key, so no message has more of it than the host.

mod errors;
mod requests;
mod settings;

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use data_encoding::BASE64;
use md5::{Digest, Md5};
use rusty_s3::actions::ListObjectsV2;
use ureq::http::StatusCode;

use self::requests::{Answer, Client, Request};
use self::settings::Settings;
pub use self::settings::is_address;
use tercet_core::base::checksum::hash64;

use crate::backup::{Input, Listed, Listing, MANIFEST_NAME, Store, StoreError, Tag, Versioned};
use crate::log::Lock;

/// For the commands that have no option `--timeout`.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// That is the manifest of about 100 TB.
const MANIFEST_BYTES_MAX: u64 = 2 << 30;
/// A page has 1,000 keys of at most 1 KiB.
const PAGE_BYTES_MAX: u64 = 16 << 20;
/// A page of a list has at most so many keys.
const PAGE_KEYS_MAX: usize = 1000;

/// Opens a backup at any address, or a data directory.
pub fn open_input(address: &Path) -> Result<Input, StoreError> {
    match is_address(address) {
        true => Input::open_store(address, |address| connect(address, READ_TIMEOUT)),
        false => Input::open_directory(address),
    }
}

/// Sends no request yet. A request fails if it has made no progress for `timeout`.
pub fn connect(address: &Path, timeout: Duration) -> Result<Arc<dyn Store>, StoreError> {
    let Settings { bucket, prefix, credentials, authorities } =
        Settings::read(address, |name| std::env::var(name).ok())?;
    let client = Client::new(bucket, credentials, authorities, timeout);
    Ok(Arc::new(Bucket { address: address.to_owned(), prefix, client }))
}

struct Bucket {
    address: PathBuf,
    /// Empty, or it ends with a slash.
    prefix: String,
    client: Client,
}

/// Lists have the ETag with or without its quotes.
fn to_tag(etag: &str) -> Tag {
    Tag(hash64(0, etag.trim_matches('"').as_bytes()))
}

impl Bucket {
    fn to_request(&self, key: &str, request: impl FnOnce(String) -> Request<'static>) -> Request<'static> {
        request(format!("{}{key}", self.prefix))
    }

    fn refuse(&self, request: &Request<'_>, answer: &Answer) -> StoreError {
        errors::explain(&self.address, &self.client, request, answer)
    }

    /// `None`: there is no such object.
    fn get(&self, key: &str, range: Option<&Range<u64>>) -> Result<Option<Answer>, StoreError> {
        let mut request = self.to_request(key, Request::get);
        request.answer_bytes_max = range.map_or(MANIFEST_BYTES_MAX, |range| range.end - range.start);
        request
            .headers
            .extend(range.map(|range| ("range", format!("bytes={}-{}", range.start, range.end - 1))));
        let answer = self.client.send(&request)?;
        match answer.status {
            StatusCode::PARTIAL_CONTENT => Ok(Some(answer)),
            StatusCode::OK if range.is_none_or(|range| range.start == 0) => Ok(Some(answer)),
            StatusCode::RANGE_NOT_SATISFIABLE => Ok(Some(Answer { body: Vec::new(), ..answer })),
            StatusCode::NOT_FOUND if answer.code() == Some("NoSuchKey") => Ok(None),
            _ => Err(self.refuse(&request, &answer)),
        }
    }

    /// `None`: the condition has failed.
    fn put(
        &self,
        key: &str,
        bytes: &[u8],
        condition: Option<(&'static str, String)>,
    ) -> Result<Option<Answer>, StoreError> {
        let has_condition = condition.is_some();
        let mut request = Request { body: bytes, ..self.to_request(key, Request::put) };
        // Faster checksums exist, but some servers ignore them.
        request.headers.push(("content-md5", BASE64.encode(&Md5::digest(bytes))));
        request.headers.extend(condition);
        let answer = self.client.send(&request)?;
        match answer.status {
            StatusCode::OK => Ok(Some(answer)),
            StatusCode::PRECONDITION_FAILED if has_condition => Ok(None),
            // AWS answers `If-Match` like this if the object is gone.
            StatusCode::NOT_FOUND if has_condition && answer.code() == Some("NoSuchKey") => Ok(None),
            _ => Err(self.refuse(&request, &answer)),
        }
    }

    fn explain_bad_answer(&self, what: &str) -> StoreError {
        StoreError::Unusable(format!(
            "{} has sent {what}; check that AWS_ENDPOINT_URL names a server for S3",
            self.client.host()
        ))
    }

    fn take_version(&self, answer: &mut Answer) -> Result<String, StoreError> {
        answer.etag.take().ok_or_else(|| self.explain_bad_answer("no ETag"))
    }
}

impl Store for Bucket {
    fn address(&self) -> &Path {
        &self.address
    }

    fn lock(&self) -> Result<Option<Lock>, StoreError> {
        Ok(None)
    }

    fn list(&self, count: usize) -> Result<Listing, StoreError> {
        let mut listing = Listing::new();
        let mut token = None;
        loop {
            let mut request = Request::list(self.prefix.clone(), token, count.min(PAGE_KEYS_MAX));
            request.answer_bytes_max = PAGE_BYTES_MAX;
            let answer = self.client.send(&request)?;
            if answer.status != StatusCode::OK {
                return Err(self.refuse(&request, &answer));
            }
            let page = ListObjectsV2::parse_response(&String::from_utf8_lossy(&answer.body));
            let page = page.map_err(|_| self.explain_bad_answer("no valid list of objects"))?;
            for object in page.contents {
                // Consoles make an empty object for each folder.
                let key = object.key.strip_prefix(&self.prefix).filter(|_| !object.key.ends_with('/'));
                let listed =
                    Listed { bytes: object.size.unwrap_or(0), tag: object.etag.as_deref().map(to_tag) };
                listing.extend(key.map(|key| (key.to_owned(), listed)));
            }
            // A page can have fewer keys than were asked for, so only the token shows the end.
            token = page.next_continuation_token;
            if token.is_none() || listing.len() >= count {
                return Ok(listing);
            }
        }
    }

    fn read(&self, key: &str, range: Range<u64>) -> Result<Option<Vec<u8>>, StoreError> {
        Ok(self.get(key, Some(&range))?.map(|answer| answer.body))
    }

    fn write(&self, key: &str, bytes: &[u8]) -> Result<Option<Tag>, StoreError> {
        Ok(self.put(key, bytes, None)?.and_then(|answer| answer.etag).as_deref().map(to_tag))
    }

    fn delete(&self, key: &str) -> Result<(), StoreError> {
        let request = self.to_request(key, Request::delete);
        let answer = self.client.send(&request)?;
        let is_gone = answer.status.is_success() || answer.code() == Some("NoSuchKey");
        if is_gone { Ok(()) } else { Err(self.refuse(&request, &answer)) }
    }

    fn sync(&self) -> Result<(), StoreError> {
        Ok(())
    }

    fn read_manifest(&self) -> Result<Option<Versioned>, StoreError> {
        let Some(mut answer) = self.get(MANIFEST_NAME, None)? else { return Ok(None) };
        Ok(Some(Versioned { version: self.take_version(&mut answer)?, bytes: answer.body }))
    }

    fn replace_manifest(&self, bytes: &[u8], version: Option<&str>) -> Result<Option<String>, StoreError> {
        let condition =
            version.map_or(("if-none-match", "*".to_owned()), |etag| ("if-match", etag.to_owned()));
        let answer = self.put(MANIFEST_NAME, bytes, Some(condition))?;
        answer.map(|mut answer| self.take_version(&mut answer)).transpose()
    }
}
