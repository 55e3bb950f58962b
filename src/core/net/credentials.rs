//! Reads certificates and keys, and makes the configurations of rustls for `tls.rs`.
//!
//! One file can have the key, its certificate and the CAs, in any order. So the own certificate is the certificate that belongs to
//! the key. A failed handshake says little about its cause. So the own certificate is also verified here, as the other end would
//! do, and each problem gets a text that says what to do.
//!
//! [`Credentials`] never change. To renew them, the caller reads the files again.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use std::{fmt, io};

use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::{cipher_suite, kx_group};
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{
    CertificateDer, PrivateKeyDer, SignatureVerificationAlgorithm, TrustAnchor, UnixTime,
};
use rustls::server::WebPkiClientVerifier;
use rustls::sign::{CertifiedKey, SigningKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use webpki::{KeyUsage, anchor_from_trusted_cert};

use super::CredentialFiles;
use crate::base::files::read_regular_file;
use crate::base::shell::shell_word;
use crate::base::tls::{Certificate, Validity, separate_sections};

const DAMAGED: &str = "it is incomplete or damaged; copy it again";

/// Why files can't be used for TLS.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("cannot use {file}: {text}")]
pub struct CredentialsError {
    file: String,
    text: String,
}

impl CredentialsError {
    fn new(file: &Path, text: impl fmt::Display) -> Self {
        Self { file: file.display().to_string(), text: text.to_string() }
    }

    /// The file lacks something, or has it in another format.
    fn missing(file: &Path, wanted: &str) -> Self {
        Self::new(file, format_args!("it has no {wanted} in the format PEM, as UTF-8 text"))
    }

    fn of_certificate(file: &Path, error: &webpki::Error) -> Self {
        match error {
            webpki::Error::BadDer | webpki::Error::BadDerTime | webpki::Error::TrailingData(_) => {
                Self::new(file, DAMAGED)
            }
            webpki::Error::UnsupportedCertVersion => {
                Self::new(file, "its certificate has no DNS names; create one with them")
            }
            error => Self::new(file, explain_certificate_error(error)),
        }
    }
}

/// The bytes of the [`CredentialFiles`]. It has no `Debug`, because the key is secret.
#[derive(Clone, PartialEq, Eq, Default)]
pub(super) struct FileContents {
    cert: Vec<u8>,
    key: Vec<u8>,
    ca: Vec<u8>,
}

/// A certificate with its key, and the CAs whose certificates are accepted.
#[derive(Clone)]
pub struct Credentials {
    pub(super) client: Arc<ClientConfig>,
    pub(super) server: Arc<ServerConfig>,
    certificate: Certificate,
    pub(super) authorities: Arc<Authorities>,
    missing_usage: Option<&'static str>,
    /// The validity of the own certificate and its intermediate certificates, for others that trust only the root CAs.
    validity: Validity,
    /// The validity for others with the same files, which also trust the intermediate CAs in these files.
    validity_here: Validity,
    /// Lets `read_again` notice whether the files have changed.
    contents: FileContents,
}

impl fmt::Debug for Credentials {
    /// Without the key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("certificate", &self.certificate).finish_non_exhaustive()
    }
}

impl Credentials {
    /// Reads the files.
    ///
    /// # Errors
    /// A file can't be read, or has no certificate, no key or no CA; or the key belongs to another certificate.
    pub fn read(files: &CredentialFiles) -> Result<Self, CredentialsError> {
        Self::parse(files, read_files(files)?, &provider())
    }

    /// Reads the files again. `None`: they are unchanged.
    ///
    /// # Errors
    /// Like [`Credentials::read`].
    pub fn read_again(&self, files: &CredentialFiles) -> Result<Option<Self>, CredentialsError> {
        let contents = read_files(files)?;
        if contents == self.contents {
            return Ok(None);
        }
        Self::parse(files, contents, &provider()).map(Some)
    }

    /// This end's own certificate.
    #[must_use]
    pub const fn certificate(&self) -> &Certificate {
        &self.certificate
    }

    /// The client to which the own certificate belongs.
    #[must_use]
    pub fn client(&self) -> Option<&str> {
        self.certificate.client()
    }

    /// Whether the CA of this certificate is among the accepted ones.
    #[must_use]
    pub fn trusts(&self, certificate: &Certificate) -> bool {
        self.authorities.hashes.contains(&certificate.authority)
    }

    /// Whether both accept the same CAs.
    #[must_use]
    pub fn has_authorities_of(&self, other: &Self) -> bool {
        self.authorities.hashes == other.authorities.hashes
    }

    /// The hashes of the accepted root CAs, or of the intermediate ones if there are no others.
    #[must_use]
    pub fn root_authorities(&self) -> BTreeSet<String> {
        self.authorities.strictest().iter().map(hash_authority).collect()
    }

    /// Whether others with the same files accept the own certificate now.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        self.validity_here.is_now() && !self.certificate.authority.is_empty()
    }

    /// The extended key usage that a node needs and the own certificate doesn't allow.
    #[must_use]
    pub const fn missing_usage(&self) -> Option<&'static str> {
        self.missing_usage
    }

    /// What is wrong with the files, although they can be used now.
    #[must_use]
    pub fn list_risks(&self) -> Vec<String> {
        let Authorities { file, root_cas, .. } = &*self.authorities;
        let intermediate = root_cas.is_empty().then(|| {
            format!(
                "{file} has an intermediate CA, but not its root CA. When the intermediate CA is replaced, nodes and clients \
                 will refuse each other; add the certificate of the root CA"
            )
        });
        intermediate.into_iter().collect()
    }

    /// Why others may refuse the own certificate.
    #[must_use]
    pub fn explain_certificate_refusal(&self) -> Option<String> {
        self.authorities.explain_certificate_refusal(KeyUsage::server_auth())
    }

    /// When the own certificate is valid, and all those that connect it with its CA.
    #[must_use]
    pub const fn validity(&self) -> Validity {
        self.validity
    }

    pub(super) fn parse(
        files: &CredentialFiles,
        contents: FileContents,
        provider: &Arc<CryptoProvider>,
    ) -> Result<Self, CredentialsError> {
        let key = read_key(&files.key, &contents.key, provider)?;
        let mut chain = read_certificates(&files.cert, &contents.cert)?;
        let Some(place) = chain.iter().position(|certificate| belongs_to_key(&*key, certificate)) else {
            let unreadable = chain.iter().find_map(|certificate| anchor_from_trusted_cert(certificate).err());
            let text = format!("its private key belongs to no certificate in {}", files.cert.display());
            let of_key = || CredentialsError::new(&files.key, text);
            return Err(
                unreadable.map_or_else(of_key, |error| CredentialsError::of_certificate(&files.cert, &error))
            );
        };
        let own = chain[place].clone();
        let own_end = end_of(&own).map_err(|error| CredentialsError::of_certificate(&files.cert, &error))?;

        let mut authorities = Authorities::new(&files.ca, provider);
        for (number, certificate) in read_certificates(&files.ca, &contents.ca)?.iter().enumerate() {
            let is_own = files.ca == files.cert && number == place;
            // Joined files can have the own certificate twice.
            if is_own || (is_of_no_ca(certificate) && belongs_to_key(&*key, certificate)) {
                continue;
            }
            authorities.add(certificate, number + 1)?;
        }
        if authorities.roots.is_empty() {
            return Err(CredentialsError::new(
                &files.ca,
                "it has no certificate of a CA; add it, or name its file with --tls-ca or tls_ca",
            ));
        }
        // The own certificate comes first in a handshake.
        chain[..=place].rotate_right(1);
        authorities.chain.clone_from(&chain);

        let start = start_of(&own);
        let mut certificate = describe(&own);
        let usage = if certificate.is_of_a_node() { KeyUsage::server_auth } else { KeyUsage::client_auth };
        // The path is searched at a time when the own certificate is valid, even if that is tomorrow. The second time finds the
        // path also after an intermediate certificate has expired.
        let times = [UnixTime::now().clamp(start, own_end.max(start)), start];
        let find_path = |roots: &[TrustAnchor<'_>]| {
            times.into_iter().find_map(|time| authorities.verify_with(roots, &chain, usage(), time).ok())
        };
        let validity = |path: Option<&VerifiedPath>| {
            let end = path.and_then(|path| path.end).map_or(own_end, |end| end.min(own_end));
            Validity { start: time_of(start), end: time_of(end) }
        };
        let path = find_path(&authorities.roots.roots);
        let validity_here = validity(path.as_ref());
        // Others may know only the root CAs.
        let validity = validity(find_path(authorities.strictest()).as_ref());
        // A certificate without an accepted CA is no error here. Its `authority` stays empty, which `is_valid` reports.
        certificate.authority = path.map_or_else(String::new, |path| path.authority);

        let (client, server) = configure(CertifiedKey::new(chain, key), &authorities, provider)
            .map_err(|error| CredentialsError::new(&files.cert, error))?;
        Ok(Self {
            client: Arc::new(client),
            server: Arc::new(server),
            certificate,
            missing_usage: find_missing_usage(&own, own_end),
            validity,
            validity_here,
            authorities: Arc::new(authorities),
            contents,
        })
    }
}

fn configure(
    key: CertifiedKey,
    authorities: &Authorities,
    provider: &Arc<CryptoProvider>,
) -> Result<(ClientConfig, ServerConfig), Box<dyn std::error::Error>> {
    let key = Arc::new(SingleCertAndKey::from(key));
    let roots = Arc::new(authorities.roots.clone());
    let mut client = ClientConfig::builder_with_provider(Arc::clone(provider))
        .with_protocol_versions(&[&TLS13])?
        .with_root_certificates(Arc::clone(&roots))
        .with_client_cert_resolver(Arc::<SingleCertAndKey>::clone(&key));
    client.resumption = Resumption::disabled();
    let verifier = WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(provider)).build()?;
    let mut server = ServerConfig::builder_with_provider(Arc::clone(provider))
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(key);
    // Sessions are never resumed, so each connection verifies the certificates again.
    server.send_tls13_tickets = 0;
    Ok((client, server))
}

/// For a port whose clients have no certificates. The file has a key, its certificate, and perhaps intermediate ones.
pub fn read_server_config(file: &Path) -> Result<ServerConfig, CredentialsError> {
    let pem = read_files(&file.to_owned().into())?.cert;
    let provider = provider();
    let key = read_key(file, &pem, &provider)?;
    let mut chain = read_certificates(file, &pem)?;
    let place = chain.iter().position(|certificate| belongs_to_key(&*key, certificate));
    let place = place
        .ok_or_else(|| CredentialsError::new(file, "its private key belongs to none of its certificates"))?;
    chain[..=place].rotate_right(1);
    let builder = ServerConfig::builder_with_provider(provider).with_protocol_versions(&[&TLS13]);
    let builder = builder.map_err(|error| CredentialsError::new(file, error))?.with_no_client_auth();
    Ok(builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, key)))))
}

fn read_certificates(file: &Path, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, CredentialsError> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    match found {
        Ok(found) if found.is_empty() => Err(CredentialsError::missing(file, "certificate")),
        found => found.map_err(|_| CredentialsError::new(file, DAMAGED)),
    }
}

fn read_key(
    file: &Path,
    pem: &[u8],
    provider: &CryptoProvider,
) -> Result<Arc<dyn SigningKey>, CredentialsError> {
    let key = match PrivateKeyDer::from_pem_slice(pem) {
        Err(_) if pem.windows(9).any(|part| part == b"ENCRYPTED") => {
            let name = shell_word(file.display());
            let text = format!(
                "its private key has a password; use the key that `openssl pkey -in {name} -out key.pem` writes without it"
            );
            return Err(CredentialsError::new(file, text));
        }
        Err(pem::Error::NoItemsFound) => return Err(CredentialsError::missing(file, "private key")),
        key => key.map_err(|_| CredentialsError::new(file, DAMAGED))?,
    };
    let unsupported = "its private key does not work here; use ECDSA with P-256 or P-384, Ed25519, or RSA with 2048 to 4096 bits";
    provider.key_provider.load_private_key(key).map_err(|_| CredentialsError::new(file, unsupported))
}

/// Whether the certificate belongs to this key.
fn belongs_to_key(key: &dyn SigningKey, certificate: &CertificateDer<'_>) -> bool {
    let parsed = anchor_from_trusted_cert(certificate);
    parsed.is_ok_and(|parsed| key.public_key() == Some(webpki::spki_for_anchor(&parsed)))
}

/// What is wrong with a certificate, as a sentence that has no subject before it.
pub(super) fn explain_certificate_error(error: &webpki::Error) -> String {
    let text = match error {
        webpki::Error::UnsupportedCriticalExtension => {
            "a critical extension of the certificate or its CA is not supported, such as certificatePolicies or \
             policyConstraints; create it without them, or as not critical"
        }
        webpki::Error::NameConstraintViolation => {
            "its CA may not issue certificates for names that end in tercet.internal; use another CA"
        }
        webpki::Error::RequiredEkuNotFoundContext(_) => {
            "its extended key usage lacks clientAuth, or serverAuth for nodes; create one with it"
        }
        webpki::Error::UnknownIssuer => {
            "no known CA has issued it; add the missing intermediate certificate, or use a certificate of the right CA"
        }
        webpki::Error::CertExpired { .. } => "it has expired, or a CA above it; renew it",
        webpki::Error::CertNotValidYet { .. } => "it is not valid yet, or a CA above it; compare the clocks",
        error => return format!("the certificate has an error: {error}"),
    };
    text.to_owned()
}

/// The contents of the files with the certificate, the key and the CAs.
pub(super) fn read_files(files: &CredentialFiles) -> Result<FileContents, CredentialsError> {
    let read = |file: &PathBuf| match read_regular_file(file) {
        Ok(bytes) => Ok(separate_sections(&bytes).into_bytes()),
        // The file is not regular. It can be the pipe of a command that joins several files.
        Err(error) if error.kind() == io::ErrorKind::Other => {
            let text = format!("{error}. Certificate, key and CA can be in three files");
            Err(CredentialsError::new(file, text))
        }
        Err(error) => Err(CredentialsError::new(file, error)),
    };
    Ok(FileContents { cert: read(&files.cert)?, key: read(&files.key)?, ca: read(&files.ca)? })
}

/// AES-128 comes first because it is the fastest. P-384 is missing because it takes ten times as long as the others, which
/// would help somebody who opens many connections.
pub(super) fn provider() -> Arc<CryptoProvider> {
    #[expect(deprecated, reason = "the other provider takes much longer to compile")]
    let provider = rustls::crypto::ring::default_provider();
    let cipher_suites = vec![
        cipher_suite::TLS13_AES_128_GCM_SHA256,
        cipher_suite::TLS13_AES_256_GCM_SHA384,
        cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
    ];
    let kx_groups = vec![kx_group::X25519, kx_group::SECP256R1];
    Arc::new(CryptoProvider { cipher_suites, kx_groups, ..provider })
}

/// The end of a certificate's validity. Only the error of a verification for a later time contains it.
fn end_of(certificate: &CertificateDer<'_>) -> Result<UnixTime, webpki::Error> {
    let late = UnixTime::since_unix_epoch(Duration::from_secs(u64::MAX / 2));
    match verify_without_ca(certificate, late, KeyUsage::client_auth()) {
        Err(webpki::Error::CertExpired { not_after, .. }) => Ok(not_after),
        Err(error) => Err(error),
        Ok(()) => Err(webpki::Error::BadDerTime),
    }
}

/// The start of a certificate's validity. Only the error of a verification for an earlier time contains the start.
fn start_of(certificate: &CertificateDer<'_>) -> UnixTime {
    let early = UnixTime::since_unix_epoch(Duration::ZERO);
    match verify_without_ca(certificate, early, KeyUsage::client_auth()) {
        Err(webpki::Error::CertNotValidYet { not_before, .. }) => not_before,
        _ => early,
    }
}

fn time_of(time: UnixTime) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(time.as_secs())
}

/// A certificate without extended key usages allows all.
fn find_missing_usage(certificate: &CertificateDer<'_>, end: UnixTime) -> Option<&'static str> {
    let usages = [("serverAuth", KeyUsage::server_auth()), ("clientAuth", KeyUsage::client_auth())];
    let is_missing = |usage| {
        let verified = verify_without_ca(certificate, end, usage);
        matches!(verified, Err(webpki::Error::RequiredEkuNotFoundContext(_)))
    };
    usages.into_iter().find(|(_, usage)| is_missing(*usage)).map(|(name, _)| name)
}

/// Whether the certificate certainly belongs to no CA.
fn is_of_no_ca(certificate: &CertificateDer<'_>) -> bool {
    let usage = KeyUsage::client_auth();
    let verified = end_of(certificate).and_then(|end| verify_without_ca(certificate, end, usage));
    // The certificate of a CA fails earlier, with `CaUsedAsEndEntity`.
    matches!(verified, Err(webpki::Error::UnknownIssuer | webpki::Error::RequiredEkuNotFoundContext(_)))
}

/// Always fails, with `UnknownIssuer` if nothing else is wrong.
fn verify_without_ca(
    certificate: &CertificateDer<'_>,
    time: UnixTime,
    usage: KeyUsage,
) -> Result<(), webpki::Error> {
    let parsed = webpki::EndEntityCert::try_from(certificate)?;
    parsed.verify_for_usage(&[], &[], &[], time, usage, None, None).map(drop)
}

/// The accepted CAs, and the own certificate.
pub(super) struct Authorities {
    /// The file with the CAs.
    pub(super) file: String,
    /// All accepted CAs. Despite the name, this includes the file's intermediate CAs.
    roots: RootCertStore,
    /// The CAs that no other CA has signed.
    root_cas: Vec<TrustAnchor<'static>>,
    /// The hash of the name and the public key of each CA in `roots`.
    hashes: BTreeSet<String>,
    algorithms: &'static [&'static dyn SignatureVerificationAlgorithm],
    /// The own certificate, and those that are sent with it.
    chain: Vec<CertificateDer<'static>>,
}

/// What connects a certificate with an accepted CA.
pub(super) struct VerifiedPath {
    /// The hash of the CA.
    pub(super) authority: String,
    /// The earliest end of an intermediate certificate.
    end: Option<UnixTime>,
}

impl Authorities {
    fn new(file: &Path, provider: &CryptoProvider) -> Self {
        Self {
            file: file.display().to_string(),
            roots: RootCertStore::empty(),
            root_cas: Vec::new(),
            hashes: BTreeSet::new(),
            algorithms: provider.signature_verification_algorithms.all,
            chain: Vec::new(),
        }
    }

    /// Accepts this certificate as a CA. `number` is its place in the file, for the error.
    fn add(&mut self, certificate: &CertificateDer<'_>, number: usize) -> Result<(), CredentialsError> {
        let file = Path::new(&self.file);
        // If an ordinary certificate were trusted as a CA, its owner could create certificates for anybody.
        if is_of_no_ca(certificate) {
            let text = format!(
                "its certificate number {number} is neither that of the key nor that of a CA; remove it"
            );
            return Err(CredentialsError::new(file, text));
        }
        let authority = anchor_from_trusted_cert(certificate)
            .map_err(|error| CredentialsError::of_certificate(file, &error))?
            .to_owned();
        self.hashes.insert(hash_authority(&authority));
        // Very old root CAs can't be parsed here.
        let parsed = webpki::EndEntityCert::try_from(certificate);
        if parsed.map_or(true, |parsed| parsed.issuer() == parsed.subject()) {
            self.root_cas.push(authority.clone());
        }
        self.roots.roots.push(authority);
        Ok(())
    }

    /// Checks the first certificate. The others can connect it with a CA.
    pub(super) fn verify(
        &self,
        chain: &[CertificateDer<'_>],
        usage: KeyUsage,
        time: UnixTime,
    ) -> Result<VerifiedPath, webpki::Error> {
        self.verify_with(&self.roots.roots, chain, usage, time)
    }

    fn verify_with(
        &self,
        roots: &[TrustAnchor<'_>],
        chain: &[CertificateDer<'_>],
        usage: KeyUsage,
        time: UnixTime,
    ) -> Result<VerifiedPath, webpki::Error> {
        let (own, others) = chain.split_first().ok_or(webpki::Error::UnknownIssuer)?;
        let parsed = webpki::EndEntityCert::try_from(own)?;
        let path = parsed.verify_for_usage(self.algorithms, roots, others, time, usage, None, None)?;
        let ends = path.intermediate_certificates().filter_map(|certificate| end_of(&certificate.der()).ok());
        Ok(VerifiedPath { authority: hash_authority(path.anchor()), end: ends.min() })
    }

    /// The root CAs, if there are any. Others may know only these.
    fn strictest(&self) -> &[TrustAnchor<'static>] {
        if self.root_cas.is_empty() { &self.roots.roots } else { &self.root_cas }
    }

    /// Why others refuse the own certificate.
    pub(super) fn explain_certificate_refusal(&self, usage: KeyUsage) -> Option<String> {
        let verified = self.verify_with(self.strictest(), &self.chain, usage, UnixTime::now());
        verified.err().map(|error| explain_certificate_error(&error))
    }
}

fn hash_authority(authority: &TrustAnchor<'_>) -> String {
    sha256(&[&authority.subject[..], &authority.subject_public_key_info].concat())
}

fn sha256(bytes: &[u8]) -> String {
    let suite = cipher_suite::TLS13_AES_128_GCM_SHA256.tls13();
    let hash = suite.map(|suite| suite.common.hash_provider.hash(bytes));
    hash.iter().flat_map(AsRef::as_ref).map(|byte| format!("{byte:02x}")).collect()
}

/// The names and the fingerprint of a certificate. The caller fills in `authority`.
pub(super) fn describe(certificate: &CertificateDer<'_>) -> Certificate {
    let parsed = webpki::EndEntityCert::try_from(certificate);
    let names = parsed.iter().flat_map(|parsed| parsed.valid_dns_names());
    let names = names.map(str::to_ascii_lowercase).collect();
    Certificate { names, fingerprint: format!("sha256:{}", sha256(certificate)), authority: String::new() }
}
