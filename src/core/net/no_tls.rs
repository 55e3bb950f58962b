//! Replaces `tls.rs` without the feature `tls`: [`Credentials::read`] always fails, so the rest is never called.

use std::io::{self, ErrorKind, IoSlice};
use std::time::SystemTime;

use super::CredentialFiles;
use super::socket::Socket;
use crate::base::tls::{Certificate, Validity};

/// This build can't use certificates.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("this program was built without TLS; add the feature `tls` to the dependency `tercet`")]
pub struct CredentialsError;

/// No value of this type exists in this build.
#[derive(Clone, Debug)]
pub struct Credentials(());

impl Credentials {
    /// Always fails.
    ///
    /// # Errors
    /// The feature is missing.
    pub const fn read(_: &CredentialFiles) -> Result<Self, CredentialsError> {
        Err(CredentialsError)
    }

    /// Always fails.
    ///
    /// # Errors
    /// The feature is missing.
    pub const fn read_again(&self, _: &CredentialFiles) -> Result<Option<Self>, CredentialsError> {
        Err(CredentialsError)
    }

    /// There is no certificate, and so no client.
    #[must_use]
    pub const fn client(&self) -> Option<&str> {
        None
    }

    /// There are no files, and so no risks.
    #[must_use]
    pub const fn list_risks(&self) -> Vec<String> {
        Vec::new()
    }

    /// An empty period.
    #[must_use]
    pub const fn validity(&self) -> Validity {
        Validity { start: SystemTime::UNIX_EPOCH, end: SystemTime::UNIX_EPOCH }
    }

    pub(super) fn connect(&self, _: &str) -> io::Result<Session> {
        Err(ErrorKind::Unsupported.into())
    }

    pub(super) fn accept(&self) -> io::Result<Session> {
        Err(ErrorKind::Unsupported.into())
    }
}

#[derive(Debug)]
pub(super) struct Session(());

impl Session {
    pub(super) const fn certificate(&self) -> Option<&Certificate> {
        None
    }

    pub(super) const fn is_used(&self, _: &Socket) -> io::Result<bool> {
        Ok(false)
    }

    pub(super) fn continue_handshake(&self, _: &mut Socket) -> io::Result<bool> {
        Err(ErrorKind::Unsupported.into())
    }

    pub(super) fn read(&self, _: &mut Socket, _: &mut [u8]) -> io::Result<usize> {
        Err(ErrorKind::Unsupported.into())
    }

    pub(super) fn write(&self, _: &mut Socket, _: &[IoSlice<'_>]) -> io::Result<usize> {
        Err(ErrorKind::Unsupported.into())
    }
}
