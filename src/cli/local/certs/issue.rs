//! Creates keys and certificates for a cluster's CA, nodes and clients, and checks existing certificates. Its caller, `mod.rs`, reads and
//! writes the files.
//!
//! A certificate names a node id or a client, and no host. So it stays valid if its holder gets another address.

use std::time::Duration;

use data_encoding::HEXLOWER;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SanType, date_time_ymd,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, TrustAnchor, UnixTime};
use sha2::{Digest, Sha256};
use tercet_core::base::ids::NodeId;
use tercet_core::base::tls::{ANY_NODE, node_name};
use webpki::{ALL_VERIFICATION_ALGS, EndEntityCert, KeyUsage, anchor_from_trusted_cert};

pub const DAY: Duration = Duration::from_secs(86_400);
const CA_DAYS: u32 = 30 * 365;

/// Who gets a certificate.
pub enum Holder {
    Node(NodeId),
    Client(String),
}

impl Holder {
    /// Also the name of the file, without `.pem`.
    pub fn name(&self) -> String {
        match self {
            Self::Node(id) => format!("node-{id}"),
            Self::Client(name) => name.clone(),
        }
    }

    /// The names in the certificate. The first one belongs to this holder alone.
    fn dns_names(&self) -> Vec<String> {
        match self {
            Self::Node(id) => vec![node_name(*id), ANY_NODE.to_owned()],
            Self::Client(name) => vec![format!("{name}.client.tercet.internal")],
        }
    }
}

#[derive(Clone, Debug)]
pub struct Certificate {
    der: CertificateDer<'static>,
    /// The end of its validity, since 1970.
    pub end: Duration,
}

impl Certificate {
    /// Reads the holder's certificate in a PEM file, or else the first one.
    pub fn from_pem(pem: &[u8], holder: Option<&Holder>) -> Option<Self> {
        let found: Vec<_> =
            CertificateDer::pem_slice_iter(pem).map_while(Result::ok).filter_map(Self::from_der).collect();
        let of_holder = found.iter().find(|found| holder.is_some_and(|holder| found.is_for(holder)));
        of_holder.or(found.first()).cloned()
    }

    fn from_der(der: CertificateDer<'static>) -> Option<Self> {
        // A check far in the future finds the certificate expired, and that error contains the end of its validity.
        match verify(&der, &[], Duration::from_secs(u64::MAX)) {
            Err(webpki::Error::CertExpired { not_after, .. }) => {
                Some(Self { der, end: Duration::from_secs(not_after.as_secs()) })
            }
            _ => None,
        }
    }

    pub fn is_for(&self, holder: &Holder) -> bool {
        let name = ServerName::try_from(holder.dns_names().swap_remove(0));
        let parsed = EndEntityCert::try_from(&self.der);
        parsed
            .is_ok_and(|parsed| name.is_ok_and(|name| parsed.verify_is_valid_for_subject_name(&name).is_ok()))
    }

    /// Checks whether nodes accept this certificate, if they have this CA.
    pub fn check(&self, ca: &Self, now: Duration) -> Result<(), webpki::Error> {
        verify(&self.der, &[anchor_from_trusted_cert(&ca.der)?], now)
    }

    /// The last day of its validity, for example `2036-12-19`.
    pub fn last_day(&self) -> String {
        (date_time_ymd(1970, 1, 1) + self.end).date().to_string()
    }

    pub fn fingerprint(&self) -> String {
        format!("sha256:{}", HEXLOWER.encode(&Sha256::digest(&self.der)))
    }
}

fn verify(
    der: &CertificateDer<'_>,
    anchors: &[TrustAnchor<'_>],
    time: Duration,
) -> Result<(), webpki::Error> {
    let time = UnixTime::since_unix_epoch(time);
    let usage = KeyUsage::client_auth();
    let parsed = EndEntityCert::try_from(der)?;
    parsed.verify_for_usage(ALL_VERIFICATION_ALGS, anchors, &[], time, usage, None, None).map(drop)
}

fn params(name: &str, now: Duration, end: Duration) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    // The certificate is valid from yesterday on, because the clocks of other machines can be behind.
    params.not_before = date_time_ymd(1970, 1, 1) + now.saturating_sub(DAY);
    params.not_after = date_time_ymd(1970, 1, 1) + end;
    params.use_authority_key_identifier_extension = true;
    params
}

/// The CA's name is computed from its key, so `issue` need not parse the CA's certificate. If all CAs had the same name, a certificate
/// from another CA would seem to have a bad signature.
fn ca_params(key: &KeyPair, now: Duration) -> CertificateParams {
    let hash = HEXLOWER.encode(&Sha256::digest(key.public_key_raw()));
    let mut params = params(&format!("Tercet CA {}", &hash[..8]), now, now + DAY * CA_DAYS);
    // With the path length 0, the CA allows no intermediate CAs.
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

/// Whether the PEM file of a node or client also has a key and a CA.
pub fn is_complete(pem: &[u8]) -> bool {
    let certificates = CertificateDer::pem_slice_iter(pem).filter(Result::is_ok);
    certificates.count() > 1 && PrivateKeyDer::from_pem_slice(pem).is_ok()
}

pub fn create_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}

/// Returns the certificate of a new CA as PEM.
pub fn create_ca(key: &KeyPair, now: Duration) -> Result<String, rcgen::Error> {
    Ok(ca_params(key, now).self_signed(key)?.pem())
}

/// Returns a certificate and its key as PEM. The certificate ends at `end`.
pub fn issue(
    holder: &Holder,
    ca_key: &KeyPair,
    now: Duration,
    end: Duration,
) -> Result<String, rcgen::Error> {
    let mut params = params(&holder.name(), now, end);
    for name in holder.dns_names() {
        params.subject_alt_names.push(SanType::DnsName(name.try_into()?));
    }
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    if let Holder::Node(_) = holder {
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
    }
    let key = create_key()?;
    let ca_params = ca_params(ca_key, now);
    let certificate = params.signed_by(&key, &Issuer::from_params(&ca_params, ca_key))?;
    Ok(certificate.pem() + &key.serialize_pem())
}
