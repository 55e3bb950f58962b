//! Certificates for tests.

#![allow(dead_code)] // Each test binary uses its own part.

use std::path::{Path, PathBuf};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    date_time_ymd,
};

fn ca_params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

/// A CA.
pub struct Authority {
    pub pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    pub fn new() -> Self {
        let params = ca_params("test CA");
        let key = KeyPair::generate().expect("a key");
        let pem = params.self_signed(&key).expect("a certificate").pem();
        Self { pem, issuer: Issuer::new(params, key) }
    }

    /// An intermediate CA, valid until the end of the year before.
    pub fn intermediate_until(&self, year: i32) -> Self {
        let mut params = ca_params("intermediate CA");
        let key = KeyPair::generate().expect("a key");
        params.not_after = date_time_ymd(year, 1, 1);
        let pem = params.signed_by(&key, &self.issuer).expect("a certificate").pem();
        Self { pem, issuer: Issuer::new(params, key) }
    }

    /// Writes a file with a certificate, its key and this CA.
    pub fn issue(&self, dir: &Path, file: &str, names: &[&str]) -> PathBuf {
        self.issue_until(dir, file, names, 2100)
    }

    /// The same, valid until the end of the year before.
    pub fn issue_until(&self, dir: &Path, file: &str, names: &[&str], year: i32) -> PathBuf {
        self.issue_with(dir, file, names, |params| params.not_after = date_time_ymd(year, 1, 1))
    }

    /// Issues a certificate with a change.
    pub fn issue_with(
        &self,
        dir: &Path,
        file: &str,
        names: &[&str],
        change: impl FnOnce(&mut CertificateParams),
    ) -> PathBuf {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let mut params = CertificateParams::new(names).expect("names");
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ClientAuth, ExtendedKeyUsagePurpose::ServerAuth];
        params.not_before = date_time_ymd(2000, 1, 1);
        params.not_after = date_time_ymd(2100, 1, 1);
        change(&mut params);
        let key = KeyPair::generate().expect("a key");
        let certificate = params.signed_by(&key, &self.issuer).expect("a certificate").pem();
        let path = dir.join(file);
        // A node that starts must not see half of the file.
        let new = path.with_extension("new");
        std::fs::write(&new, [certificate, key.serialize_pem(), self.pem.clone()].concat()).expect("a file");
        std::fs::rename(new, &path).expect("a file");
        path
    }

    pub fn node(&self, dir: &Path, node: u16) -> PathBuf {
        let name = format!("node-{node}.tercet.internal");
        self.issue(dir, &format!("node-{node}.pem"), &[&name, "node.tercet.internal"])
    }

    pub fn client(&self, dir: &Path, name: &str) -> PathBuf {
        self.issue(dir, &format!("{name}.pem"), &[&format!("{name}.client.tercet.internal")])
    }
}
