//! `tercet certs`, checked with OpenSSL. The program itself checks each new certificate like a node.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::date_time_ymd;
use serde_json::Value;

use crate::certificates::Authority;
use crate::cluster::{CommandOutput, TERCET, run};
use crate::needs::require;

const DAY: u64 = 86_400;

struct Certs {
    dir: tempfile::TempDir,
}

impl Certs {
    fn new() -> Self {
        let certs = Self { dir: tempfile::tempdir().expect("a directory") };
        certs.set_nodes(3);
        certs
    }

    fn set_nodes(&self, nodes: u16) {
        let node = |id| format!("[[nodes]]\nid = {id}\nclient = 'n{id}:9001'\npeer = 'n{id}:9101'\n");
        let text = format!("cluster = 'c'\n{}", (1..=nodes).map(node).collect::<String>());
        fs::write(self.path("cluster.toml"), text).expect("a writable directory");
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Runs `tercet certs --output certs` with these arguments. `CONFIG` stands for the configuration file.
    fn run(&self, arguments: &str) -> CommandOutput {
        let output = self.path("certs");
        let config = self.path("cluster.toml");
        let config = config.to_str().expect("UTF-8");
        let arguments = arguments.split_whitespace().map(|word| if word == "CONFIG" { config } else { word });
        run(&["certs", "--output", output.to_str().expect("UTF-8")]
            .into_iter()
            .chain(arguments)
            .collect::<Vec<_>>())
    }

    /// The name and the result of each file.
    fn results(&self, arguments: &str) -> Vec<String> {
        let output = self.run(&format!("{arguments} --json")).expect_code(0).json();
        let row = |row: &Value| {
            let file = Path::new(row["file"].as_str().expect("a path")).file_name().expect("a name");
            format!("{} {}", file.display(), row["result"].as_str().expect("a result"))
        };
        output["certificates"].as_array().expect("a list").iter().map(row).collect()
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path("certs").join(name)).expect("a file")
    }

    fn mode(&self, name: &str) -> u32 {
        let file = fs::metadata(self.path("certs").join(name)).expect("a file");
        file.permissions().mode() & 0o777
    }

    /// Runs `openssl` among the certificates. Returns whether it succeeded, and its output.
    fn openssl(&self, arguments: &str) -> (bool, String) {
        require(&["openssl"]);
        let mut command = Command::new("openssl");
        let output = command
            .args(arguments.split_whitespace())
            .current_dir(self.path("certs"))
            .output()
            .expect("it starts");
        let text = [output.stdout, output.stderr].concat();
        (output.status.success(), String::from_utf8_lossy(&text).into_owned())
    }

    #[track_caller]
    fn expect_openssl(&self, arguments: &str, expected: bool) {
        let (succeeded, text) = self.openssl(arguments);
        assert_eq!(succeeded, expected, "openssl {arguments}: {text}");
    }
}

#[test]
fn certificates_have_the_names_and_usages_of_their_holders() {
    let certs = Certs::new();
    certs.run("--config CONFIG --client billing").expect_code(0);
    for (file, purpose, name, expected) in [
        ("node-2", "sslserver", "node-2.tercet.internal", true),
        ("node-2", "sslserver", "node.tercet.internal", true),
        ("node-2", "sslclient", "node-2.tercet.internal", true),
        ("node-2", "sslserver", "node-3.tercet.internal", false),
        ("billing", "sslclient", "billing.client.tercet.internal", true),
        ("billing", "sslserver", "billing.client.tercet.internal", false),
        ("billing", "sslclient", "node.tercet.internal", false),
    ] {
        let verify = format!(
            "verify -x509_strict -CAfile ca.pem -purpose {purpose} -verify_hostname {name} {file}.pem"
        );
        certs.expect_openssl(&verify, expected);
    }
    let (_, text) = certs.openssl("x509 -in node-1.pem -noout -text");
    assert!(text.contains("NIST CURVE: P-256") && text.contains("Subject: CN = node-1\n"), "{text}");
    // Each file has everything that a program needs.
    let text = certs.read("billing.pem");
    assert_eq!(text.matches("BEGIN CERTIFICATE").count(), 2);
    assert_eq!(text.matches("BEGIN PRIVATE KEY").count(), 1);
    assert!(text.ends_with(&certs.read("ca.pem")));
}

#[test]
fn certificates_expire_after_ten_years() {
    let certs = Certs::new();
    certs.run("--client billing").expect_code(0);
    certs.run("--client shipping --days 7").expect_code(0);
    certs.run("--client forever --days 20000").expect_code(0).expect_line("ends together with its CA");
    for (file, days) in [("ca", 30 * 365), ("billing", 3650), ("shipping", 7), ("forever", 30 * 365)] {
        let end = days * DAY;
        certs.expect_openssl(&format!("x509 -in {file}.pem -noout -checkend {}", end - 600), true);
        certs.expect_openssl(&format!("x509 -in {file}.pem -noout -checkend {end}"), false);
    }
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("a clock after 1970");
    for (earlier, expected) in [(DAY - 600, true), (DAY + 600, false)] {
        let time = (now - Duration::from_secs(earlier)).as_secs();
        certs.expect_openssl(&format!("verify -attime {time} -CAfile ca.pem billing.pem"), expected);
    }
}

#[test]
fn client_warns_before_its_certificate_expires() {
    let certs = Certs::new();
    certs.run("--client billing").expect_code(0);
    let soon = SystemTime::now().duration_since(UNIX_EPOCH).expect("a clock after 1970")
        + 7 * Duration::from_secs(DAY);
    Authority::new().issue_with(
        &certs.path("certs"),
        "shipping.pem",
        &["shipping.client.tercet.internal"],
        |params| {
            params.not_after = date_time_ymd(1970, 1, 1) + soon;
        },
    );
    let publish = |file: &str| {
        let file = certs.path("certs").join(file).display().to_string();
        // It fails before it connects.
        let input = ["--input", "/nowhere/x", "--servers", "127.0.0.1:1", "--tls-cert", &file];
        run(&[&["publish", "--topic", "t"], &input[..]].concat()).expect_code(2).stderr
    };
    assert_eq!(publish("billing.pem").lines().count(), 1);
    let warned = publish("shipping.pem");
    assert_eq!(warned.matches("shipping.pem expires in ").count(), 1, "{warned}");
}

#[test]
fn existing_files_are_kept() {
    let certs = Certs::new();
    fs::create_dir(certs.path("certs")).expect("a writable directory");
    fs::write(certs.path("certs/notes.txt"), "mine").expect("a writable directory");
    assert_eq!(certs.results(""), ["ca.pem created"]);
    let created = ["ca.pem kept", "node-1.pem created", "node-2.pem created", "node-3.pem created"];
    assert_eq!(certs.results("--config CONFIG"), created);
    let read_all = || ["ca.pem", "ca-key.pem", "node-1.pem", "notes.txt"].map(|name| certs.read(name));
    let before = read_all();
    certs.set_nodes(4);
    let added =
        ["ca.pem kept", "node-1.pem kept", "node-2.pem kept", "node-3.pem kept", "node-4.pem created"];
    assert_eq!(certs.results("--config CONFIG"), added);
    assert_eq!(read_all(), before);
    assert_eq!(certs.results("--client billing"), ["ca.pem kept", "billing.pem created"]);
    let billing = certs.read("billing.pem");
    assert_eq!(certs.results("--client billing --renew"), ["ca.pem kept", "billing.pem renewed"]);
    assert_ne!(certs.read("billing.pem"), billing);
    assert_eq!(read_all(), before);
    certs.expect_openssl("verify -CAfile ca.pem billing.pem node-4.pem", true);
    // Joined by hand, with the CA first and without its newline.
    let joined = certs.read("ca.pem").trim_end().to_owned() + &certs.read("billing.pem");
    fs::write(certs.path("certs/billing.pem"), joined).expect("a writable file");
    assert_eq!(certs.run("--client billing").expect_code(0).stderr, "");
}

#[test]
fn fingerprint_is_printed() {
    let certs = Certs::new();
    let output = certs.run("--client billing").expect_code(0).text();
    let row = output.lines().find(|line| line.contains("billing.pem")).expect("a row");
    let (_, printed) = row.split_once("sha256:").expect("a fingerprint");
    assert_eq!(printed.len(), 64);
    let (_, text) = certs.openssl("x509 -in billing.pem -noout -fingerprint -sha256");
    let expected = text.trim().rsplit('=').next().expect("a value").replace(':', "").to_lowercase();
    assert_eq!(printed, expected);
    // Later, the same command shows it again.
    assert!(certs.run("--client billing").expect_code(0).text().contains(printed));
}

#[test]
fn keys_are_private_whatever_the_umask_is() {
    for umask in ["0", "277"] {
        let certs = Certs::new();
        let output = certs.path("certs");
        fs::create_dir(&output).expect("a writable directory");
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("umask {umask}; exec \"$0\" certs --client billing --output \"$1\"")]);
        assert!(shell.args([TERCET[0]]).arg(&output).output().expect("a shell").status.success());
        let modes = ["ca.pem", "ca-key.pem", "billing.pem"].map(|name| certs.mode(name));
        assert_eq!(modes, [0o644, 0o600, 0o600], "umask {umask}");
    }
}

#[test]
fn interrupted_run_is_continued() {
    let certs = Certs::new();
    let output = certs.path("certs");
    // No file can grow, as on a full disk.
    let mut shell = Command::new("sh");
    shell.args(["-c", "ulimit -f 0; exec \"$0\" certs --client billing --output \"$1\"", TERCET[0]]);
    let ended = shell.arg(&output).output().expect("a shell");
    let error = String::from_utf8_lossy(&ended.stderr);
    assert_eq!(ended.status.code(), Some(2), "{error}");
    assert!(error.starts_with("tercet: cannot write ") && error.contains("ca-key.pem: "), "{error}");
    assert_eq!(fs::read_dir(&output).expect("a directory").count(), 0, "no part of a file stays");
    certs.run("--client billing").expect_code(0);
    // As if the run had been killed.
    let unfinished = output.join(".tercet-certs.new");
    fs::write(&unfinished, "a key").expect("a new file");
    certs.run("--client billing").expect_code(0);
    assert!(!unfinished.exists());
    // As if the run had ended after the key, or somebody has lost the CA's certificate.
    fs::remove_file(output.join("ca.pem")).expect("a file");
    assert_eq!(certs.results("--client shipping"), ["ca.pem created", "shipping.pem created"]);
    certs.expect_openssl("verify -CAfile ca.pem billing.pem shipping.pem", true);
}

#[test]
fn wrong_files_are_reported_and_kept() {
    let certs = Certs::new();
    let other = Certs::new();
    for certs in [&certs, &other] {
        certs.run("--config CONFIG --client billing").expect_code(0);
    }
    let replace = |name: &str, text: &str| {
        fs::write(certs.path("certs").join(name), text).expect("a writable file");
    };
    let ca = certs.read("ca.pem");
    let key = certs.read("ca-key.pem");

    fs::remove_file(certs.path("certs/ca-key.pem")).expect("a file");
    certs.run("--config CONFIG").expect_code(0);
    certs
        .run("--client new")
        .expect_code(2)
        .expect_line("ca-key.pem, which is needed to create certificates");
    replace("ca-key.pem", "no key");
    certs.run("--client new").expect_code(2).expect_line("is not a key");
    replace("ca-key.pem", &other.read("ca-key.pem"));
    certs.run("--client new").expect_code(2).expect_line("is not the key of");
    assert!(!certs.path("certs/new.pem").exists());
    replace("ca-key.pem", &key);

    replace("ca.pem", "no certificate");
    certs.run("--client new").expect_code(2).expect_line("ca.pem has no certificate");
    replace("ca.pem", &ca);

    let billing = certs.read("billing.pem");
    let (cut, _) = billing.split_once("-----BEGIN PRIVATE KEY").expect("a key");
    replace("billing.pem", cut);
    certs.run("--client billing").expect_code(0).expect_line("billing.pem has no key or no CA; replace it");

    replace("billing.pem", &other.read("billing.pem"));
    certs
        .run("--client billing")
        .expect_code(0)
        .expect_line("billing.pem belongs to another CA; replace it with --renew");
    for text in [certs.read("node-2.pem"), "notes".to_owned()] {
        replace("billing.pem", &text);
        certs.run("--client billing --renew").expect_code(2).expect_line("move it away");
        assert_eq!(certs.read("billing.pem"), text);
    }
}

/// Runs the commands of the playbook. Its own CA is the only one that it doesn't create.
const PLAYBOOK: &str = r#"
set -eu
. tools/packages/functions.sh
page=docs/playbooks/certificates.md
create=$(commands docs/playbooks/start-a-cluster.md 'tercet certs')
add_client=$(block $page sh '--client billing')
renew=$(block $page sh '--renew')
own_ca=$(block $page sh 'openssl x509')
new_ca=$(block $page sh '--output new-certs')
add_ca=$(block $page sh '>> /etc/tercet/node.pem')
install_both=$(block $page sh 'both.pem')
install_new=$(block $page sh 'install -o tercet -m 600 new-certs/node-1.pem')

cd "$DIR"
mkdir etc
# Installs a file without the user `tercet`, which may not exist.
install() { cp "$5" "$6"; }
run() { eval "$(echo "$1" | sed 's#/etc/tercet#etc#g')"; }
# Tells whether node 1 accepts a certificate.
accepts() { openssl verify -CAfile etc/node.pem "$1"; }
refuses() { if accepts "$1"; then exit 1; fi; }

run "$create"
run "$add_client"
run "$renew"
install -o tercet -m 600 certs/node-1.pem etc/node.pem
accepts certs/billing.pem
run "$new_ca"
refuses new-certs/node-2.pem
for step in "$add_ca" "$install_both"; do
    run "$step"
    accepts certs/node-2.pem
    accepts new-certs/node-2.pem
done
run "$install_new"
refuses certs/node-2.pem
accepts new-certs/node-2.pem

mkdir own
cd own
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 7300 -subj '/CN=Billing CA' -keyout ca-key.pem -out ca.pem
run "$own_ca"
"#;

#[test]
fn certificates_follow_the_playbook() {
    let certs = Certs::new();
    require(&["openssl"]);
    let bin = Path::new(TERCET[0]).parent().expect("a directory").display();
    let mut shell = Command::new("bash");
    shell.args(["-c", &format!("PATH='{bin}':$PATH\n{PLAYBOOK}")]).env("DIR", certs.dir.path());
    let ended = shell.current_dir(env!("CARGO_MANIFEST_DIR")).output().expect("bash starts");
    assert!(ended.status.success(), "{}", String::from_utf8_lossy(&ended.stderr));
    // The program checks the certificate of the own CA like a node.
    certs.set_nodes(1);
    let own = certs.path("own");
    let config = certs.path("cluster.toml");
    let check =
        ["certs", "--output", own.to_str().expect("UTF-8"), "--config", config.to_str().expect("UTF-8")];
    let checked = run(&check).expect_code(0);
    assert!(checked.text().contains("node-1.pem  kept ") && checked.stderr.is_empty(), "{}", checked.stderr);
}
