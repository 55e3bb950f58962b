//! Certificates and keys as other programs write them. OpenSSL creates them here.

use std::fs;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use crate::cluster::{CommandOutput, TestCluster, run, use_certificate};
use crate::needs::require;

/// A root CA, an intermediate CA, and certificates of both.
const CREATE: &str = r#"
set -eu
new() { openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj "/CN=$1" -keyout "$1.key" -out request 2>&1; }
sign() { # NAME, CA, EXTENSIONS
    new "$1"
    printf "$3" > extensions
    openssl x509 -req -in request -extfile extensions -days 3650 -CA "$2.crt" -CAkey "$2.key" -CAcreateserial -out "$1.crt" 2>&1
}
NODE='subjectAltName = DNS:node-1.tercet.internal, DNS:node.tercet.internal\n'
CLIENT='subjectAltName = DNS:billing.client.tercet.internal\n'
CA='basicConstraints = critical, CA:TRUE\n'
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 3650 -subj /CN=root -keyout root.key -out root.crt 2>&1
sign node root "$NODE"
sign sub root "$CA"
"#;

struct Files(TempDir);

impl Files {
    fn create() -> Self {
        require(&["openssl"]);
        let files = Self(tempfile::tempdir().expect("a directory"));
        files.shell("");
        files
    }

    fn path(&self) -> &Path {
        self.0.path()
    }

    /// Runs commands among the files.
    fn shell(&self, commands: &str) {
        let create = if self.path().join("root.crt").exists() {
            // Only the functions.
            CREATE.split_once("openssl req -x509").expect("the first command").0
        } else {
            CREATE
        };
        let mut shell = Command::new("bash");
        let ended = shell.args(["-c", &format!("{create}\n{commands}")]).current_dir(self.path()).output();
        let ended = ended.expect("bash starts");
        assert!(
            ended.status.success(),
            "{commands}: {}",
            String::from_utf8_lossy(&[ended.stdout, ended.stderr].concat())
        );
    }

    /// Checks a node with these files.
    fn check(&self, security: &str) -> CommandOutput {
        let node = |id| format!("[[nodes]]\nid = {id}\nclient = 'n{id}:9001'\npeer = 'n{id}:9101'\n");
        let nodes: String = (1..=3).map(node).collect();
        let security = security.replace("DIR", &self.path().display().to_string());
        let config = self.path().join("cluster.toml");
        let text = format!("cluster = 'c'\nnode_id = 1\ndata_dir = 'd'\n{nodes}[security]\n{security}");
        fs::write(&config, text).expect("a writable directory");
        let mut checked = run(&["config", "check", "--config", config.to_str().expect("UTF-8")]);
        checked.stderr = checked.stderr.replace(&format!("{}/", self.path().display()), "");
        checked
    }
}

#[test]
fn files_of_other_programs_are_accepted_or_explained() {
    let files = Files::create();
    let accepted = "";
    let no_pem = "it has no private key in the format PEM";
    let table = [
        // Joined with `cat`.
        ("cat node.crt node.key root.crt", accepted),
        ("cat node.key node.crt root.crt", accepted),
        ("cat root.crt node.crt node.key", accepted),
        ("cat node.crt node.crt node.key root.crt", accepted),
        // Vault writes no newline at the end.
        ("for part in node.crt node.key root.crt; do printf %s \"$(cat $part)\"; done", accepted),
        ("for part in node.key root.crt node.crt; do printf %s \"$(cat $part)\"; done", accepted),
        // Windows.
        ("for part in node.crt node.key root.crt; do printf '\\xef\\xbb\\xbf'; sed 's/$/\\r/' $part; done", accepted),
        ("cat node.crt node.key root.crt | iconv -t UTF-16", no_pem),
        // easy-rsa.
        ("openssl x509 -in node.crt -text; cat node.key root.crt", accepted),
        // OpenSSL.
        ("cat node.crt; openssl ecparam -name prime256v1; openssl ec -in node.key; cat root.crt", accepted),
        (
            "openssl pkcs12 -export -passout pass: -in node.crt -inkey node.key -certfile root.crt -out p12
             openssl pkcs12 -passin pass: -in p12 -cacerts -nokeys; openssl pkcs12 -passin pass: -in p12 -clcerts -nodes",
            accepted,
        ),
        ("cat p12", no_pem),
        ("openssl x509 -in node.crt -outform DER", no_pem),
        ("openssl pkey -in node.key -outform DER", no_pem),
        ("openssl crl2pkcs7 -nocrl -certfile node.crt", no_pem),
        (
            "openssl crl2pkcs7 -nocrl -certfile node.crt -outform DER",
            no_pem,
        ),
        ("cat node.crt root.crt; openssl pkey -in node.key -aes256 -passout pass:x", "its private key has a password; "),
        (
            "cat node.crt root.crt; openssl ec -in node.key -aes256 -passout pass:x",
            "its private key has a password; ",
        ),
        (
            "cat node.crt root.crt; sed 's/ PRIVATE/ OPENSSH PRIVATE/' node.key",
            no_pem,
        ),
        // A secret of Kubernetes.
        ("cat node.crt node.key root.crt | base64", no_pem),
        // Mistakes.
        ("cat node.crt root.crt", "it has no private key"),
        ("cat node.crt node.key", "it has no certificate of a CA"),
        ("cat node.crt sub.key root.crt", "its private key belongs to no certificate in file"),
        ("sign other root \"$NODE\"; cat node.crt node.key root.crt other.crt", "its certificate number 3 is neither that of the key"),
        ("cat node.crt node.key root.crt | head -c 900", "it is incomplete or damaged; copy it again"),
        ("cat node.crt node.key root.crt | sed '3s/..../AAAA/'", "it is incomplete or damaged; copy it again"),
        (
            "sign policy root \"${NODE}certificatePolicies = critical, 1.2.3.4\"; cat policy.crt policy.key root.crt",
            "a critical extension of the certificate or its CA is not supported, such as certificatePolicies",
        ),
    ];
    let mut wrong = Vec::new();
    for (commands, expected) in table {
        files.shell(&format!("{{ {commands}\n}} > file 2> errors; chmod 600 file"));
        let checked = files.check("tls_cert = 'DIR/file'");
        let is_right = match expected {
            "" => checked.code == Some(0) && checked.stderr.is_empty(),
            expected => {
                checked.code == Some(2)
                    && checked.stderr.starts_with(&format!("tercet: cannot use file: {expected}"))
            }
        };
        if !is_right {
            wrong.push(format!("{commands}\n  expected: {expected}\n  found: {}", checked.stderr));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn refused_client_learns_the_reason() {
    let files = Files::create();
    let path = |name: &str| files.path().join(name);
    fs::write(path("clients.toml"), "[billing]\nadmin = true").expect("a file");
    files.shell("sign client root \"$CLIENT\"; cat client.crt client.key root.crt > billing.pem");
    use_certificate(Some(path("billing.pem")));
    let cluster = TestCluster::start_with(1, |settings| {
        settings.security.tls_cert = Some(path("node.crt"));
        settings.security.tls_key = Some(path("node.key"));
        settings.security.tls_ca = Some(path("root.crt"));
        settings.security.clients = Some(path("clients.toml"));
    });
    let server = cluster.server(0);
    let table = [
        ("sign client root \"$CLIENT\"", "client.crt", ""),
        ("sign client sub \"$CLIENT\"; cat client.crt sub.crt > chain", "chain", ""),
        // Some programs write the CA first.
        ("cat sub.crt client.crt > chain", "chain", ""),
        (
            "",
            "client.crt",
            "no known CA has issued it; add the missing intermediate certificate, or use a certificate of the right CA",
        ),
        (
            "sign client root \"${CLIENT}extendedKeyUsage = serverAuth\"",
            "client.crt",
            "its extended key usage lacks clientAuth",
        ),
        (
            "sign acme root \"${CA}nameConstraints = critical, permitted;DNS:acme.example\"
             sign client acme \"$CLIENT\"; cat client.crt acme.crt > chain",
            "chain",
            "its CA may not issue certificates for names that end in tercet.internal; use another CA",
        ),
        (
            "sign policy root \"${CA}policyConstraints = critical, requireExplicitPolicy:0\"
             sign client policy \"$CLIENT\"; cat client.crt policy.crt > chain",
            "chain",
            "a critical extension of the certificate or its CA is not supported, such as certificatePolicies or policyConstraints",
        ),
    ];
    for (commands, cert, expected) in table {
        files.shell(commands);
        let [cert, key, ca] = [cert, "client.key", "root.crt"].map(|name| path(name).display().to_string());
        let ended = run(&[
            "producer",
            "list",
            "--servers",
            &server,
            "--tls-cert",
            &cert,
            "--tls-key",
            &key,
            "--tls-ca",
            &ca,
        ]);
        if expected.is_empty() {
            assert_eq!(ended.expect_code(0).stderr, "", "{commands}");
        } else {
            ended.expect_code(2).expect_line(expected);
        }
    }
}

#[test]
fn intermediate_ca_alone_causes_a_warning() {
    let files = Files::create();
    files.shell(
        "sign node sub \"$NODE\"; sign client sub \"$CLIENT\"; chmod 600 *.key
         cat client.crt client.key sub.crt > client.pem; cat client.pem root.crt > whole.pem",
    );
    let warning = "has an intermediate CA, but not its root CA. When the intermediate CA is replaced, ";
    let separate = "tls_cert = 'DIR/node.crt'\ntls_key = 'DIR/node.key'\n";
    let checked = files.check(&format!("{separate}tls_ca = 'DIR/sub.crt'")).expect_code(0);
    checked.expect_line(&format!("sub.crt {warning}"));
    // Nobody else knows the intermediate CA, and this node doesn't send it.
    let checked = files.check(&format!("{separate}tls_ca = 'DIR/root.crt'")).expect_code(0).stderr;
    let missing = "no known CA has issued it; add the missing intermediate certificate";
    assert!(checked.contains(missing), "{checked}");
    files.shell("cat sub.crt >> node.crt");
    let checked = files.check(&format!("{separate}tls_ca = 'DIR/root.crt'")).expect_code(0);
    assert_eq!(checked.stderr, "");

    let publish = |file: &str| {
        let file = files.path().join(file).display().to_string();
        // It fails before it connects.
        let input = ["--input", "/nowhere/x", "--servers", "127.0.0.1:1", "--tls-cert", &file];
        run(&[&["publish", "--topic", "t"], &input[..]].concat()).expect_code(2).stderr
    };
    let warned = publish("client.pem");
    assert!(warned.contains(&format!("client.pem {warning}")), "{warned}");
    assert_eq!(publish("whole.pem").lines().count(), 1);
}

#[test]
fn mistake_in_a_section_within_a_line_is_an_error() {
    let files = Files::create();
    files.shell(
        "sign other root \"$NODE\"; chmod 600 *.key
         (printf %s \"$(cat node.crt node.key root.crt)\"; cat other.crt) > node.pem; chmod 600 node.pem",
    );
    let checked = files.check("tls_cert = 'DIR/node.pem'").expect_code(2);
    checked.expect_line("cannot use node.pem: its certificate number 3 is neither that of the key");
}

#[test]
fn pipe_cannot_be_a_certificate() {
    let files = Files::create();
    files.shell("mkfifo pipe");
    files
        .check("tls_cert = 'DIR/pipe'")
        .expect_code(2)
        .expect_line("Certificate, key and CA can be in three files");
}

#[test]
fn wildcards_of_other_systems_are_reported_in_the_clients_file() {
    let files = Files::create();
    files.shell(
        "cat node.crt node.key root.crt > node.pem; chmod 600 node.pem
         printf \"[billing]\\nread = ['orders.>', 'in.*']\\npublish = ['orders/#']\\n\" > clients.toml",
    );
    let checked = files.check("tls_cert = 'DIR/node.pem'\nclients = 'DIR/clients.toml'").expect_code(0);
    let lines: Vec<&str> = checked.stderr.lines().collect();
    let warning = |part, topic, prefix| {
        format!(
            "warning: security.clients: [billing]: '{part}' is no wildcard: this selects only the topic '{topic}'. Use \
             '{prefix}*' for all topics with this prefix"
        )
    };
    assert_eq!(lines.len(), 2, "{lines:?}");
    assert!(lines[0].ends_with(&warning("#", "orders/#", "orders/")), "{lines:?}");
    assert!(lines[1].ends_with(&warning(">", "orders.>", "orders.")), "{lines:?}");
}
