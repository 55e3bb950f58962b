//! The file of `--logins`: passwords for the certificates of clients.
//!
//! Kafka clients log in with a name and a password, but the nodes know only certificates. A login maps one to the other, so the
//! nodes check the permissions of each client.
//!
//! The gateway reads the file again while it runs. An unchanged login keeps its account. The account of a changed or removed login
//! is revoked, which closes its connections.
//!
//! An *account* has the client with a login's certificate, and its caches. All accounts share the [`ResetGuard`], which notices when the
//! cluster uses offsets again.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tercet_client::Cluster;
use tercet_core::base::files::read_regular_file;
use tercet_core::base::text::shown;
use tercet_core::net::CredentialFiles;

use super::BadOptions;
use super::account::Account;
use super::reset_guard::ResetGuard;
use super::warnings::warn;

const KEYS: [&str; 4] = ["password", "tls_cert", "tls_key", "tls_ca"];

#[derive(Clone, PartialEq, Eq)]
struct Login {
    password_hash: [u8; 32],
    files: CredentialFiles,
}

#[derive(Clone)]
struct KnownLogin {
    login: Login,
    account: Arc<Account>,
}

pub struct Logins {
    file: PathBuf,
    /// Each login gets a clone of this client, with the login's certificate.
    cluster: Cluster,
    guard: Arc<ResetGuard>,
    /// The account of `--tls-cert`. Each login's account gets it, because the gateway can have permissions that the login lacks.
    of_gateway: Option<Arc<Account>>,
    known: Mutex<BTreeMap<String, KnownLogin>>,
}

impl Logins {
    pub fn read(file: &Path, cluster: Cluster, guard: Arc<ResetGuard>) -> Result<Self, BadOptions> {
        let has_certificate = cluster.credentials.is_some();
        let of_gateway =
            has_certificate.then(|| Arc::new(Account::new(cluster.clone(), Arc::clone(&guard), None)));
        let logins = Self { file: file.to_owned(), cluster, guard, of_gateway, known: Mutex::default() };
        logins.load().map(|()| logins)
    }

    /// After a mistake in the file, the earlier logins stay.
    pub fn read_again(&self) {
        if let Err(failure) = self.load() {
            warn(format_args!("{failure}; the earlier logins stay valid until then"));
        }
    }

    fn load(&self) -> Result<(), BadOptions> {
        let failure = |text: String| BadOptions(format!("cannot use {}: {text}", self.file.display()));
        let bytes =
            read_regular_file(&self.file).map_err(|error| failure(format!("{error}; check the file")))?;
        let text =
            str::from_utf8(&bytes).map_err(|_| failure("it is not UTF-8; save it as that".to_owned()))?;
        let parsed = parse(text, self.file.parent().unwrap_or(Path::new(""))).map_err(failure)?;
        if parsed.is_empty() {
            warn(format_args!("{} has no login, so no client can connect; add one", self.file.display()));
        }

        let old = self.known.lock().clone();
        let mut new = BTreeMap::new();
        for (name, login) in parsed {
            let account = match old.get(&name) {
                Some(known) if known.login == login => Arc::clone(&known.account),
                _ => {
                    let CredentialFiles { cert, key, ca } = &login.files;
                    let cluster = self.cluster.clone().with_tls_files(cert, key, ca);
                    let cluster = cluster.map_err(|error| failure(format!("[{}]: {error}", shown(&name))))?;
                    Arc::new(Account::new(cluster, Arc::clone(&self.guard), self.of_gateway.clone()))
                }
            };
            new.insert(name, KnownLogin { login, account });
        }

        let mut known = self.known.lock();
        *known = new;
        for (name, KnownLogin { login, account }) in &old {
            if known.get(name).is_none_or(|new| new.login != *login) {
                account.is_revoked.store(true, Ordering::Relaxed);
                tracing::info!("login '{}' was changed or removed, so its connections close", shown(name));
            }
        }
        Ok(())
    }

    /// The account for a token of SASL PLAIN. The error has the name from the token.
    pub fn check(&self, token: &[u8]) -> Result<Arc<Account>, String> {
        let parts: Vec<&[u8]> = token.splitn(3, |byte| *byte == 0).collect();
        let [acts_as, name, password] = parts[..] else { return Err(String::new()) };
        // SASL PLAIN lets a client ask to act as another user, which the gateway refuses.
        let is_own = acts_as.is_empty() || acts_as == name;
        let name = String::from_utf8_lossy(name);
        let given = Sha256::digest(password);
        // The time of this comparison says nothing about the password.
        let is_right = |login: &Login| {
            let different_bits = given.iter().zip(login.password_hash).fold(0, |all, (a, b)| all | (a ^ b));
            std::hint::black_box(different_bits) == 0
        };
        let known = self.known.lock();
        let found = known.get(&*name).filter(|known| is_right(&known.login) && is_own);
        found.map(|known| Arc::clone(&known.account)).ok_or_else(|| name.into_owned())
    }

    pub fn accounts(&self) -> Vec<Arc<Account>> {
        self.known.lock().values().map(|known| Arc::clone(&known.account)).collect()
    }
}

/// Parses the file, whose paths are relative to `dir`. No error contains a value, because a value can be a password.
fn parse(text: &str, dir: &Path) -> Result<BTreeMap<String, Login>, String> {
    let tables: toml::Table = text.parse().map_err(|error: toml::de::Error| {
        let before = text.as_bytes().iter().take(error.span().map_or(0, |span| span.start));
        format!("line {} is not valid TOML; correct it", before.filter(|byte| **byte == b'\n').count() + 1)
    })?;
    let parse_login = |name: &str, table: &toml::Value| {
        let name = shown(name);
        let table =
            table.as_table().ok_or_else(|| format!("'{name}' is in no table; begin a login with [NAME]"))?;
        if let Some(key) = table.keys().find(|key| !KEYS.contains(&key.as_str())) {
            if table[key].is_table() {
                return Err(format!("a name with a dot needs quotes; write [\"{name}.{}\"]", shown(key)));
            }
            return Err(format!("[{name}] has the unknown key '{}'; use {}", shown(key), KEYS.join(", ")));
        }
        let text = |key: &str| {
            let text = table.get(key).and_then(toml::Value::as_str).filter(|text| !text.is_empty());
            text.ok_or_else(|| format!("[{name}] needs a text for {key}; write {key} = \"…\""))
        };
        let file =
            |key| text(if table.contains_key(key) { key } else { "tls_cert" }).map(|file| dir.join(file));
        let password_hash = Sha256::digest(text("password")?).into();
        let files = CredentialFiles { cert: file("tls_cert")?, key: file("tls_key")?, ca: file("tls_ca")? };
        Ok(Login { password_hash, files })
    };
    tables.iter().map(|(name, table)| Ok((name.clone(), parse_login(name, table)?))).collect()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::parse;

    #[test]
    fn files_are_beside_the_logins() {
        let logins =
            parse("[a]\npassword = 'x'\ntls_cert = 'a.pem'\ntls_ca = '/ca.pem'", Path::new("/etc")).unwrap();
        let files = &logins["a"].files;
        assert_eq!(files.cert, Path::new("/etc/a.pem"));
        assert_eq!(files.key, Path::new("/etc/a.pem"));
        assert_eq!(files.ca, Path::new("/ca.pem"));
    }

    #[test]
    fn mistakes_are_named_without_the_password() {
        for (text, expected) in [
            ("[a]\npassword = secret", "line 2 is not valid TOML"),
            ("password = 'secret'", "'password' is in no table"),
            ("[a]\npassword = ['secret']\ntls_cert = 'a'", "[a] needs a text for password"),
            ("[a]\npassword = ''\ntls_cert = 'a'", "[a] needs a text for password"),
            ("[a]\npassword = 'secret'", "[a] needs a text for tls_cert"),
            ("[a]\npasword = 'secret'", "[a] has the unknown key 'pasword'"),
        ] {
            let error = parse(text, Path::new("")).err().unwrap();
            assert!(error.starts_with(expected) && !error.contains("secret"), "{error}");
        }
    }
}
