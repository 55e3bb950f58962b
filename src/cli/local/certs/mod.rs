//! A CA for one cluster, and certificates for its nodes and clients. `tercet certs` and `tercet dev` create them here.
//!
//! This file reads and writes the PEM files of one directory; `issue.rs` makes their contents. A run can be interrupted and repeated:
//! each file gets its name only when it is complete, and the CA is never replaced. Only the owner can read a file with a private key
//! (mode `0o600`).

mod issue;

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::KeyPair;

use self::issue::{Certificate, create_ca, create_key, is_complete, issue};
pub use self::issue::{DAY, Holder};
use tercet_core::base::tls::separate_sections;

use crate::args::node::explain_bad_dir_name;
use crate::terminal::exit::Failure;
use crate::terminal::output;

const PLAYBOOK: &str = "docs/playbooks/certificates.md";
/// Each file has this name until it is complete.
const UNFINISHED: &str = ".tercet-certs.new";

/// A file with a certificate.
pub struct CertificateFile {
    pub path: PathBuf,
    /// The contents of the file, as PEM.
    text: String,
    pub certificate: Certificate,
    /// `created`, `renewed` or `kept`.
    pub result: &'static str,
}

/// Creates the files in `dir` that are missing. With `renew`, replaces those of `holders`, but never the CA. Returns the CA
/// first.
pub fn create(
    dir: &Path,
    holders: &[Holder],
    lifetime: Duration,
    renew: bool,
) -> Result<Vec<CertificateFile>, Failure> {
    if let Some(mistake) = explain_bad_dir_name(dir) {
        return Err(Failure::usage(mistake));
    }
    tercet_core::base::files::create_dir_durably(dir)
        .map_err(|error| Failure::usage(format!("cannot create {}: {error}", dir.display())))?;
    let _lock = lock(dir);

    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let mut files = vec![open_ca(dir, now)?];
    for holder in holders {
        let path = dir.join(format!("{}.pem", holder.name()));
        let found = read_certificate(&path, Some(holder))?;
        if found.as_ref().is_some_and(|found| !found.certificate.is_for(holder)) {
            let path = path.display();
            let name = holder.name();
            return Err(Failure::usage(format!(
                "{path} is not a certificate of '{name}'; move it away, and try again"
            )));
        }

        let ca = &files[0];
        let file = match found {
            Some(found) if !renew => found,
            found => {
                // A certificate must not outlive its CA.
                let end = ca.certificate.end.min(now + lifetime);
                let text = issue(holder, &read_ca_key(dir)?, now, end)? + &ca.text;
                let result = if found.is_some() { "renewed" } else { "created" };
                let file = CertificateFile::new(path, text, result, Some(holder))?;
                file.check_issuer(ca, now)?;
                write_file(&file.path, &file.text, 0o600, renew)?;
                file
            }
        };
        file.warn_if_unusable(ca, now);
        files.push(file);
    }
    Ok(files)
}

/// Waits until no other run uses the directory, and removes the unfinished file of a killed run, which can contain a key. A failed lock is
/// ignored, because some network file systems have no locks for directories.
fn lock(dir: &Path) -> io::Result<File> {
    let lock = File::open(dir)?;
    let _ = lock.lock();
    let _ = fs::remove_file(dir.join(UNFINISHED));
    Ok(lock)
}

/// Returns the CA. Creates it if it doesn't exist.
fn open_ca(dir: &Path, now: Duration) -> Result<CertificateFile, Failure> {
    let path = dir.join("ca.pem");
    let key_path = dir.join("ca-key.pem");
    if let Some(found) = read_certificate(&path, None)? {
        return Ok(found);
    }
    // After an interruption, the key exists alone.
    if !key_path.exists() {
        write_file(&key_path, &create_key()?.serialize_pem(), 0o600, false)?;
        output::print_stderr(format_args!(
            "keep {} secret, and away from the nodes: with it, anyone can create certificates",
            key_path.display()
        ));
    }
    let text = create_ca(&read_ca_key(dir)?, now)?;
    write_file(&path, &text, 0o644, false)?;
    CertificateFile::new(path, text, "created", None)
}

fn read_ca_key(dir: &Path) -> Result<KeyPair, Failure> {
    let path = dir.join("ca-key.pem");
    let text = fs::read_to_string(&path).map_err(|error| {
        let path = path.display();
        Failure::usage(format!("cannot read {path}, which is needed to create certificates: {error}"))
    })?;
    KeyPair::from_pem(&text).map_err(|error| {
        Failure::usage(format!("{} is not a key that `tercet certs` has created: {error}", path.display()))
    })
}

impl CertificateFile {
    fn new(
        path: PathBuf,
        text: String,
        result: &'static str,
        holder: Option<&Holder>,
    ) -> Result<Self, Failure> {
        let Some(certificate) = Certificate::from_pem(text.as_bytes(), holder) else {
            let path = path.display();
            return Err(Failure::usage(format!("{path} has no certificate; move it away, and try again")));
        };
        Ok(Self { path, text, certificate, result })
    }

    /// Checks a new certificate, which fails only if something is wrong with the CA.
    fn check_issuer(&self, ca: &Self, now: Duration) -> Result<(), Failure> {
        let Err(error) = self.certificate.check(&ca.certificate, now) else { return Ok(()) };
        let path = ca.path.display();
        Err(Failure::usage(match error {
            webpki::Error::CertExpired { .. } => {
                format!("{path} has expired; create a new CA as in {PLAYBOOK}")
            }
            _ => format!(
                "ca-key.pem is not the key of {path}, or `tercet certs` has not created this CA; copy the right files there. For a CA \
                 of your own, see {PLAYBOOK}"
            ),
        }))
    }

    fn warn_if_unusable(&self, ca: &Self, now: Duration) {
        let problem = match self.certificate.check(&ca.certificate, now) {
            _ if !is_complete(self.text.as_bytes()) => "has no key or no CA; replace it with --renew",
            Ok(()) if self.certificate.end < ca.certificate.end => return,
            Ok(()) => "ends together with its CA, so create a new CA before",
            Err(webpki::Error::CertExpired { .. }) => "has expired; replace it with --renew",
            Err(webpki::Error::CertNotValidYet { .. }) => "is not valid yet; check the clock",
            Err(_) => "belongs to another CA; replace it with --renew",
        };
        output::print_stderr(format_args!("warning: {} {problem}", self.path.display()));
    }
}

/// Reads an existing file.
fn read_certificate(path: &Path, holder: Option<&Holder>) -> Result<Option<CertificateFile>, Failure> {
    match fs::read(path) {
        Ok(bytes) => {
            let text = separate_sections(&bytes);
            CertificateFile::new(path.to_owned(), text, "kept", holder).map(Some)
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Failure::usage(format!("cannot read {}: {error}", path.display()))),
    }
}

/// Writes the whole file or nothing, also if it is interrupted or the disk is full. Without `replace`, an existing file is an error.
fn write_file(path: &Path, text: &str, mode: u32, replace: bool) -> Result<(), Failure> {
    let write = || {
        let dir = path.parent().unwrap_or(Path::new("."));
        let mut file = tempfile::Builder::new().prefix(UNFINISHED).rand_bytes(0).tempfile_in(dir)?;
        file.as_file().set_permissions(Permissions::from_mode(mode))?;
        file.write_all(text.as_bytes())?;
        file.as_file().sync_all()?;
        if replace {
            file.persist(path)?
        } else {
            file.persist_noclobber(path)?
        };
        File::open(dir)?.sync_all()
    };
    write().map_err(|error: io::Error| Failure::usage(format!("cannot write {}: {error}", path.display())))
}
