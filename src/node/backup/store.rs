//! The place of a backup's objects. The interface is that of S3, because a directory can do all that a bucket can.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;

use crate::log::Lock;

/// So many requests run at once, because one connection to a distant server is slow.
pub(super) const REQUESTS_MAX: usize = 4;

/// Each message is one line, with the cause and the remedy.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StoreError {
    /// The user must correct the address, the credentials or the permissions.
    #[error("{0}")]
    Unusable(String),
    /// The server doesn't answer, or keeps failing.
    #[error("{0}")]
    Unavailable(String),
    #[error("{0}")]
    Damaged(String),
    #[error("{0}")]
    Failed(String),
}

/// The hash of a server's ETag. While it stays the same, the object has not changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Tag(pub u64);

#[derive(Clone, Copy, Debug)]
pub struct Listed {
    pub bytes: u64,
    /// `None`: the store can't tell whether the object has changed.
    pub tag: Option<Tag>,
}

/// The objects by their keys.
pub type Listing = BTreeMap<String, Listed>;

/// The bytes of a manifest, and the value with which a conditional write names them.
pub struct Versioned {
    pub bytes: Vec<u8>,
    pub version: String,
}

/// A key is a relative path. A store retries a request as far as that is useful, so each error is final.
pub trait Store: Send + Sync {
    /// As the user has written it. With a key, it is the address of an object.
    fn address(&self) -> &Path;

    /// Keeps other commands out, if the store can do that. A run calls this before its first write.
    fn lock(&self) -> Result<Option<Lock>, StoreError>;

    /// May end early once it has `count` objects.
    fn list(&self, count: usize) -> Result<Listing, StoreError>;

    /// Returns fewer bytes if the object ends earlier, and `None` if it doesn't exist.
    fn read(&self, key: &str, range: Range<u64>) -> Result<Option<Vec<u8>>, StoreError>;

    /// Stores a new object. It is durable before the next manifest is.
    fn write(&self, key: &str, bytes: &[u8]) -> Result<Option<Tag>, StoreError>;

    /// A missing object is no error.
    fn delete(&self, key: &str) -> Result<(), StoreError>;

    /// Makes the deletions so far durable.
    fn sync(&self) -> Result<(), StoreError>;

    fn read_manifest(&self) -> Result<Option<Versioned>, StoreError>;

    /// Replaces the manifest in one step if it has this version, or for `None`, if there is none. Returns the new version, or `None` if the
    /// condition has failed. After an error, the write can still take effect.
    fn replace_manifest(&self, bytes: &[u8], version: Option<&str>) -> Result<Option<String>, StoreError>;
}

/// Calls `request` for each item, on several threads. The results have the order of the items.
pub(super) fn request_each<T: Sync, R: Send>(
    items: &[T],
    request: impl Fn(&T) -> Result<R, StoreError> + Sync,
) -> Result<Vec<R>, StoreError> {
    std::thread::scope(|scope| {
        let shares = items.chunks(items.len().div_ceil(REQUESTS_MAX).max(1));
        let threads = Vec::from_iter(
            shares.map(|share| scope.spawn(|| share.iter().map(&request).collect::<Result<Vec<_>, _>>())),
        );
        let mut results = Vec::new();
        for thread in threads {
            results.extend(thread.join().expect("a request doesn't panic")?);
        }
        Ok(results)
    })
}
