//! The bucket, its server and the credentials, from an `s3://` address and the variables that the tools of AWS use.

use std::path::Path;

use rusty_s3::{Bucket, Credentials, UrlStyle};
use tercet_core::base::text::shown;
use ureq::tls::Certificate;

use crate::backup::StoreError;

const SCHEME: &str = "s3://";
const DEFAULT_REGION: &str = "us-east-1";

pub fn is_address(path: &Path) -> bool {
    path.as_os_str().as_encoded_bytes().starts_with(SCHEME.as_bytes())
}

pub(super) struct Settings {
    pub bucket: Bucket,
    /// Empty, or it ends with a slash.
    pub prefix: String,
    pub credentials: Credentials,
    /// The CAs for a server with HTTPS.
    pub authorities: Vec<Certificate<'static>>,
}

fn is_name(text: &str, punctuation: &str) -> bool {
    !text.is_empty() && text.chars().all(|it| it.is_ascii_alphanumeric() || punctuation.contains(it))
}

/// The bucket and the prefix.
fn parse_address(address: &Path) -> Result<(&str, String), StoreError> {
    let rest = address.to_str().and_then(|text| text.strip_prefix(SCHEME)).unwrap_or_default();
    let (bucket, path) = rest.split_once('/').unwrap_or((rest, ""));
    // The address can have a secret, so the message doesn't repeat it.
    if !is_name(bucket, "-._") {
        return Err(StoreError::Unusable(
            "bad bucket in the address: use s3://BUCKET/PATH. The server goes into AWS_ENDPOINT_URL, and the key into \
             AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
                .to_owned(),
        ));
    }
    let names = Vec::from_iter(path.split_terminator('/'));
    if names.iter().any(|name| ["", ".", ".."].contains(name) || name.contains(char::is_control)) {
        return Err(StoreError::Unusable(format!(
            "bad path '{}' in the address: leave out '//', '.', '..' and control characters",
            shown(path)
        )));
    }
    Ok((bucket, names.iter().flat_map(|name| [*name, "/"]).collect()))
}

fn load_authorities(bundle: Option<&str>) -> Result<Vec<Certificate<'static>>, StoreError> {
    let found = match bundle {
        Some(file) => rustls_native_certs::load_certs_from_paths(Some(file.as_ref()), None),
        None => rustls_native_certs::load_native_certs(),
    };
    if found.certs.is_empty() {
        return Err(StoreError::Unusable(match bundle {
            Some(file) => {
                format!("AWS_CA_BUNDLE: cannot read a certificate from '{}'; name a PEM file", shown(file))
            }
            None => {
                "this system has no CA certificates; install ca-certificates, or set AWS_CA_BUNDLE".to_owned()
            }
        }));
    }
    Ok(found.certs.iter().map(|der| Certificate::from_der(der).to_owned()).collect())
}

impl Settings {
    /// An empty variable counts as not set.
    pub fn read(address: &Path, get_variable: impl Fn(&str) -> Option<String>) -> Result<Self, StoreError> {
        let find = |names: &[&str]| {
            let mut values = names.iter().filter_map(|name| get_variable(name));
            values.find(|value| !value.trim().is_empty()).map(|value| value.trim().to_owned())
        };
        let (name, prefix) = parse_address(address)?;
        let Some((key, secret)) = find(&["AWS_ACCESS_KEY_ID"]).zip(find(&["AWS_SECRET_ACCESS_KEY"])) else {
            return Err(StoreError::Unusable(
                "no credentials for S3: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. Tercet reads no profiles or roles; \
                 `aws configure export-credentials --format env` prints their keys"
                    .to_owned(),
            ));
        };
        let credentials = match find(&["AWS_SESSION_TOKEN"]) {
            Some(token) => Credentials::new_with_token(key, secret, token),
            None => Credentials::new(key, secret),
        };
        let region = find(&["AWS_REGION", "AWS_DEFAULT_REGION"]).unwrap_or_else(|| DEFAULT_REGION.to_owned());
        if !is_name(&region, "-_") {
            let what = format!("bad AWS_REGION '{}': use a name such as eu-central-1", shown(&region));
            return Err(StoreError::Unusable(what));
        }

        let endpoint = find(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]);
        // The certificate of AWS covers only one label before its domain.
        let is_label = name.chars().all(|it| it.is_ascii_lowercase() || it.is_ascii_digit() || it == '-');
        let style = if endpoint.is_none() && is_label { UrlStyle::VirtualHost } else { UrlStyle::Path };
        let endpoint = endpoint.unwrap_or_else(|| format!("https://s3.{region}.amazonaws.com"));
        let bucket =
            endpoint.parse().ok().and_then(|url| Bucket::new(url, style, name.to_owned(), region).ok());
        let bucket = bucket.ok_or_else(|| {
            StoreError::Unusable(
                "bad AWS_ENDPOINT_URL: use a URL such as https://storage.example:9000".to_owned(),
            )
        })?;
        let has_tls = bucket.base_url().scheme() == "https";
        let authorities =
            has_tls.then(|| load_authorities(find(&["AWS_CA_BUNDLE"]).as_deref())).transpose()?;
        Ok(Self { bucket, prefix, credentials, authorities: authorities.unwrap_or_default() })
    }
}

#[cfg(test)]
mod tests {
    use super::Settings;

    /// The URL of the manifest, or the error.
    fn read(address: &str, variables: &[(&str, &str)]) -> String {
        let bundle = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&bundle, rcgen::generate_simple_self_signed([]).unwrap().cert.pem()).unwrap();
        let defaults = [
            ("AWS_ACCESS_KEY_ID", "key"),
            ("AWS_SECRET_ACCESS_KEY", "secret"),
            ("AWS_CA_BUNDLE", bundle.path().to_str().unwrap()),
        ];
        let get =
            |name: &str| variables.iter().chain(&defaults).find(|it| it.0 == name).map(|it| it.1.to_owned());
        match Settings::read(address.as_ref(), get) {
            Ok(settings) => settings.bucket.object_url(&format!("{}manifest", settings.prefix)).to_string(),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn address_and_variables_give_the_url() {
        assert_eq!(read("s3://logs", &[]), "https://logs.s3.us-east-1.amazonaws.com/manifest");
        let region = [("AWS_REGION", ""), ("AWS_DEFAULT_REGION", "eu-west-1\r")];
        assert_eq!(read("s3://a.b/x y/", &region), "https://s3.eu-west-1.amazonaws.com/a.b/x%20y/manifest");
        let endpoints =
            [("AWS_ENDPOINT_URL", "http://other"), ("AWS_ENDPOINT_URL_S3", "http://127.0.0.1:9000")];
        assert_eq!(read("s3://logs/a/b", &endpoints), "http://127.0.0.1:9000/logs/a/b/manifest");
    }

    #[test]
    fn bad_settings_are_named_without_their_secrets() {
        for (address, variable, value, expected) in [
            ("s3://key:hunter2@logs/a", "", "", "bad bucket"),
            ("s3://", "", "", "bad bucket"),
            ("s3://logs/a/../b", "", "", "bad path"),
            ("s3://logs//a", "", "", "bad path"),
            ("s3://logs", "AWS_SECRET_ACCESS_KEY", "", "no credentials"),
            ("s3://logs", "AWS_REGION", "example.org/", "bad AWS_REGION"),
            ("s3://logs", "AWS_ENDPOINT_URL", "key:hunter2@storage:9000", "bad AWS_ENDPOINT_URL"),
            ("s3://logs", "AWS_CA_BUNDLE", "/dev/null", "AWS_CA_BUNDLE"),
        ] {
            let error = read(address, &[(variable, value)]);
            assert!(error.starts_with(expected) && !error.contains("hunter2"), "{error}");
        }
    }
}
