//! The answer to an upload has all its warnings.

use serde_json::{Value, json};

use super::Web;
use crate::cluster::{TestCluster, wait_for};

/// A row that expires, as `subscribe --json` prints it.
pub fn copied_row(table: &str) -> Value {
    let attributes = json!([
        ["key", { "text": "k" }],
        ["tercet.row", { "text": format!("put {table}") }],
        ["tercet.after", { "text": "3600000000000 f500ae27" }],
    ]);
    json!({ "topic": table, "body": "", "attributes": attributes })
}

#[track_caller]
fn assert_warns(answer: &Value, parts: &[&str]) {
    let warning = answer["warning"].as_str().unwrap_or_default();
    for part in parts {
        assert!(warning.contains(part), "'{part}' is not in {answer}");
    }
}

#[test]
fn failed_upload_has_the_warnings_of_stored_lines() {
    let cluster = TestCluster::start(1);
    let web = Web::start(&cluster, &["--allow-publish"]);
    let lines = format!("{}\n", copied_row("totals"));
    for (last_line, expected) in [("", 200), ("no event\n", 400)] {
        let (status, answer) = web.post("/v1/events", lines.clone() + last_line);
        assert_eq!(status, expected, "{answer}");
        assert_warns(&answer, &["events of a table"]);
    }
}

#[test]
fn failed_upload_warns_of_duplicate_rows() {
    let cluster = TestCluster::start(1);
    let web = Web::start(&cluster, &["--allow-publish"]);
    let path = "/v1/events?topic=t&lines=true&rows=true&key=k&producer=p&sequence=1";
    assert_eq!(web.post(path, "{\"k\":1}\n").0, 200);
    let (status, answer) = web.post(path, "{\"k\":1}\nno row\n");
    assert_eq!(status, 400, "{answer}");
    assert_warns(&answer, &["duplicates are not put again"]);
}

#[test]
fn error_has_the_warnings_too() {
    let cluster = TestCluster::start(1);
    let web = Web::start(&cluster, &["--allow-publish"]);
    let upload = |table| web.post("/v1/events?producer=p&sequence=1", copied_row(table).to_string()).1;
    assert_eq!(upload("first")["first_offset"], 1);
    assert_warns(&upload("second"), &["events of a table"]);
}

#[test]
fn failed_upload_counts_the_lines_that_it_has_left_out() {
    let cluster = TestCluster::start(1);
    let web = Web::start(&cluster, &["--allow-publish"]);
    let path = "/v1/events?topic=t&lines=true&key=k&id=i&skip_bad_keys=true&keep_first=true";
    let (status, answer) = web.post(path, "{}\n{\"k\":1,\"i\":1}\n{\"k\":2,\"i\":1}\n{\"k\":3}\n");
    assert_eq!(status, 400, "{answer}");
    assert_eq!([&answer["acknowledged"], &answer["skipped"], &answer["id_conflicts"]], [3, 1, 1]);
}

#[test]
fn refused_upload_warns_of_unacknowledged_lines() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let cluster = crate::cli::permissions::start(dir.path(), &["web"], "[web]\npublish = [\"t\"]\n");
    let certificate = dir.path().join("web.pem").display().to_string();
    let web = Web::start(&cluster, &["--allow-publish", "--tls-cert", &certificate]);
    let lines = ["t", "secret"].map(|topic| json!({ "topic": topic, "body": "" }).to_string());
    let (status, answer) = web.post("/v1/events", lines.join("\n"));
    assert_eq!(status, 403, "{answer}");
    assert_warns(&answer, &["may be stored or not"]);

    let (status, answer) = web.post("/v1/events?topic=secret&lines=true", "a\nb\n");
    assert_eq!((status, answer.get("warning")), (403, None), "a single topic is refused as a whole");
}

#[test]
fn revoked_permission_gives_a_plain_refusal() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let cluster = crate::cli::permissions::start(dir.path(), &["web"], "[web]\npublish = [\"t\"]\n");
    let certificate = dir.path().join("web.pem").display().to_string();
    let web = Web::start(&cluster, &["--allow-publish", "--tls-cert", &certificate]);
    let post = || web.post("/v1/events?topic=t", "").0;
    assert_eq!([post(), post()], [200, 200]);

    let revoked = "[admin]\nadmin = true\n[web]\npublish = [\"other\"]\n";
    std::fs::write(dir.path().join("clients.toml"), revoked).expect("a file");
    // The request that ends the shared publisher has an unknown result.
    wait_for("a refusal", || (post() == 403).then_some(()));
}
