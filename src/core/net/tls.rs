//! The TLS 1.3 session of one non-blocking stream, without resumption.
//!
//! One port accepts connections with and without TLS, so the first bytes decide whether the session is used.
//!
//! Callers treat the stream like a plain socket, and write again only while their own queue has bytes. Bytes that stayed in the
//! buffer of rustls would never leave. So a write reports its bytes only after the socket has accepted their encrypted form.

use std::fmt;
use std::io::{self, IoSlice, Read, Write};
use std::sync::Arc;

use rustls::pki_types::{ServerName, UnixTime};
use rustls::{
    AlertDescription, CertificateError, ClientConnection, Connection, Error, OtherError, ServerConnection,
};
use webpki::KeyUsage;

use super::credentials::{Authorities, describe, explain_certificate_error};
pub use super::credentials::{Credentials, CredentialsError};
use super::socket::Socket;
use crate::base::tls::{Certificate, TlsError};

/// Most bytes that are read before the other end's certificate is accepted.
const HANDSHAKE_BYTES_MAX: usize = 64 << 10;
/// If the caller's buffer has less space than this, encrypted records are read into the buffer of rustls instead.
const DIRECT_READ_BYTES: usize = 4 << 10;

impl Credentials {
    pub(super) fn connect(&self, name: &str) -> io::Result<Session> {
        let server = ServerName::try_from(name.to_owned()).map_err(io::Error::other)?;
        let connection = ClientConnection::new(Arc::clone(&self.client), server).map_err(io::Error::other)?;
        Ok(Session::new(connection.into(), self, name))
    }

    pub(super) fn accept(&self) -> io::Result<Session> {
        let connection = ServerConnection::new(Arc::clone(&self.server)).map_err(io::Error::other)?;
        Ok(Session::new(connection.into(), self, ""))
    }
}

/// The result of one read from the socket.
struct Received {
    /// The number of decrypted bytes.
    count: usize,
    /// The socket is known to be empty.
    is_drained: bool,
}

/// The TLS of one stream.
pub(super) struct Session {
    connection: Connection,
    /// The stream is known to use TLS: this end has connected, or the other end's first bytes have shown it.
    is_certain: bool,
    handshake_bytes: usize,
    /// The other end's certificate, once the handshake is complete.
    certificate: Option<Certificate>,
    /// Bytes that are encrypted, but not completely sent. The next write reports them.
    unreported_bytes: usize,
    authorities: Arc<Authorities>,
    /// The name that the server's certificate must have, for error messages. It is empty for an accepted stream.
    expected_name: String,
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session").field("certificate", &self.certificate).finish_non_exhaustive()
    }
}

impl Session {
    fn new(connection: Connection, credentials: &Credentials, expected_name: &str) -> Self {
        Self {
            is_certain: matches!(connection, Connection::Client(_)),
            connection,
            handshake_bytes: 0,
            certificate: None,
            unreported_bytes: 0,
            authorities: Arc::clone(&credentials.authorities),
            expected_name: expected_name.to_owned(),
        }
    }

    pub(super) const fn certificate(&self) -> Option<&Certificate> {
        self.certificate.as_ref()
    }

    /// Whether the other end uses TLS. Its first bytes show it, and stay in the socket.
    pub(super) fn is_used(&mut self, socket: &Socket) -> io::Result<bool> {
        if self.is_certain {
            return Ok(true);
        }
        let mut start = [0; 3];
        let count = socket.tcp()?.peek(&mut start)?;
        // A record with a handshake, and its version 3.x. A hello of a node or client starts with its length, whose third
        // byte is zero.
        self.is_certain = match start[..count] {
            [0x16] | [0x16, 3] => return Err(io::ErrorKind::WouldBlock.into()),
            [0x16, 3, version] => version != 0,
            _ => false,
        };
        Ok(self.is_certain)
    }

    /// Continues the handshake as far as possible now. True: the other end's certificate is accepted.
    pub(super) fn continue_handshake(&mut self, socket: &mut Socket) -> io::Result<bool> {
        let outcome = self.shake_hands(socket);
        match outcome {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(false),
            outcome => outcome.map(|()| true),
        }
    }

    fn shake_hands(&mut self, socket: &mut Socket) -> io::Result<()> {
        loop {
            self.send_records(socket)?;
            if !self.connection.is_handshaking() {
                break;
            }
            match self.connection.read_tls(socket) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(count) => self.handshake_bytes += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
            if self.handshake_bytes > HANDSHAKE_BYTES_MAX {
                return Err(TlsError::Other("its handshake is too long".to_owned()).into());
            }
            self.decrypt(socket)?;
        }

        if self.certificate.is_none() {
            let chain = self.connection.peer_certificates().unwrap_or_default();
            let usage = match self.connection {
                Connection::Client(_) => KeyUsage::server_auth(),
                Connection::Server(_) => KeyUsage::client_auth(),
            };
            self.certificate = chain.first().map(|certificate| {
                // rustls has already accepted the certificate. This second verification only finds out which CA has issued it.
                let path = self.authorities.verify(chain, usage, UnixTime::now());
                let authority = path.map(|path| path.authority).unwrap_or_default();
                Certificate { authority, ..describe(certificate) }
            });
        }
        Ok(())
    }

    /// Reads until `out` is full or the socket is empty. The end of the stream needs no `close_notify`, because frames have
    /// lengths.
    pub(super) fn read(&mut self, socket: &mut Socket, out: &mut [u8]) -> io::Result<usize> {
        let is_open = !self.connection.is_handshaking() || self.continue_handshake(socket).or_else(is_end)?;
        if !is_open {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        // The last read may have returned bytes, and left its error for this read.
        self.decrypt(socket)?;
        let mut filled = self.take_plain(out);
        while filled < out.len() {
            match self.receive(socket, &mut out[filled..]) {
                Ok(Received { count, is_drained }) => {
                    filled += count;
                    if is_drained && filled > 0 {
                        break;
                    }
                }
                // The caller gets the decrypted bytes first. Without any, the result 0 reports the end of the stream.
                Err(error) if filled > 0 || error.kind() == io::ErrorKind::UnexpectedEof => break,
                Err(error) => return Err(error),
            }
        }
        Ok(filled)
    }

    /// Receives records, and decrypts them into `out`.
    fn receive(&mut self, socket: &mut Socket, out: &mut [u8]) -> io::Result<Received> {
        if out.len() < DIRECT_READ_BYTES {
            self.feed(socket)?;
            self.decrypt(socket)?;
            let count = self.take_plain(out);
            return Ok(Received { count, is_drained: false });
        }
        // The encrypted records are read into `out`. Their plain bytes are shorter, and overwrite them there. At most the rest of one
        // record stays in the buffer of rustls.
        let received = match socket.read(out) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {
                return Ok(Received { count: 0, is_drained: false });
            }
            received => received?,
        };

        let mut fed = 0;
        let mut taken = 0;
        while fed < received {
            let step = self.feed(&mut &out[fed..received]).and_then(|count| {
                fed += count;
                self.decrypt(socket)
            });
            match step {
                // The caller gets the valid bytes first. rustls remembers a failed decryption, and reports it at the next read.
                Err(_) if taken > 0 => break,
                step => step?,
            }
            taken += self.take_plain(&mut out[taken..fed]);
        }
        let is_drained = received < out.len();
        taken += self.take_plain(&mut out[taken..]);
        Ok(Received { count: taken, is_drained })
    }

    /// Gives bytes to rustls, which takes a few kilobytes at once.
    fn feed(&mut self, source: &mut dyn Read) -> io::Result<usize> {
        match self.connection.read_tls(source) {
            Ok(0) => Err(io::ErrorKind::UnexpectedEof.into()),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok(0),
            fed => fed,
        }
    }

    fn take_plain(&mut self, out: &mut [u8]) -> usize {
        // An error means that there are no decrypted bytes. The end of the stream is noticed by `feed`.
        self.connection.reader().read(out).unwrap_or(0)
    }

    fn decrypt(&mut self, socket: &mut Socket) -> io::Result<()> {
        match self.connection.process_new_packets() {
            Ok(_) => Ok(()),
            Err(error) => {
                // Try to send the alert that gives the other end the reason. The session has failed in any case.
                let _ = self.connection.write_tls(socket);
                Err(self.explain(error).into())
            }
        }
    }

    /// Returns a number of bytes only after the socket has accepted their encrypted form. After `WouldBlock`, the next write
    /// must start with the same bytes.
    pub(super) fn write(&mut self, socket: &mut Socket, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        if self.connection.is_handshaking() {
            return Err(io::ErrorKind::NotConnected.into());
        }
        if self.unreported_bytes == 0 {
            self.unreported_bytes = self.connection.writer().write_vectored(slices)?;
        }
        self.send_records(socket)?;
        Ok(std::mem::take(&mut self.unreported_bytes))
    }

    fn send_records(&mut self, socket: &mut Socket) -> io::Result<()> {
        while self.connection.wants_write() {
            if self.connection.write_tls(socket)? == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
        }
        Ok(())
    }

    fn explain(&self, error: Error) -> TlsError {
        let file = || self.authorities.file.clone();
        match error {
            Error::InvalidMessage(_) if self.connection.protocol_version().is_none() => TlsError::NotTls,
            Error::NoCertificatesPresented => TlsError::NoCertificate,
            Error::InvalidCertificate(error) => match error {
                // CAs with the same name differ only in their signatures.
                CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                    TlsError::OtherCa { file: file() }
                }
                CertificateError::Expired
                | CertificateError::ExpiredContext { .. }
                | CertificateError::NotValidYet
                | CertificateError::NotValidYetContext { .. } => TlsError::Expired,
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
                    TlsError::OtherName { expected: self.expected_name.clone() }
                }
                CertificateError::Other(OtherError(other)) => TlsError::Other(
                    other.downcast_ref().map_or_else(|| other.to_string(), explain_certificate_error),
                ),
                error => TlsError::Other(error.to_string()),
            },
            Error::AlertReceived(alert) => self.explain_alert(alert),
            error => TlsError::Other(error.to_string()),
        }
    }

    /// An alert has no details, but the own files can show the reason.
    fn explain_alert(&self, alert: AlertDescription) -> TlsError {
        let usage = match self.connection {
            Connection::Client(_) => KeyUsage::client_auth(),
            Connection::Server(_) => KeyUsage::server_auth(),
        };
        let is_of_certificate = matches!(
            alert,
            AlertDescription::BadCertificate
                | AlertDescription::UnsupportedCertificate
                | AlertDescription::CertificateUnknown
                | AlertDescription::UnknownCA
                | AlertDescription::DecryptError
        );
        match alert {
            AlertDescription::CertificateExpired => TlsError::RefusedAsExpired,
            _ if is_of_certificate
                && let Some(reason) = self.authorities.explain_certificate_refusal(usage) =>
            {
                TlsError::Other(format!("it refuses this certificate: {reason}"))
            }
            AlertDescription::UnknownCA | AlertDescription::DecryptError => TlsError::RefusedCa,
            alert => TlsError::Other(Error::AlertReceived(alert).to_string()),
        }
    }
}

/// The other end closed the stream during the handshake: the next read finds its end.
fn is_end(error: io::Error) -> io::Result<bool> {
    if error.kind() == io::ErrorKind::UnexpectedEof { Ok(true) } else { Err(error) }
}

#[cfg(test)]
#[path = "tests_tls.rs"]
mod tests;
