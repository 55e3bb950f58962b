//! Backups in a bucket. The tests with a real server are in `deep`.

mod deep;
mod proxy;

use std::process::Command;

use self::proxy::Fault;
use crate::cluster::{CommandOutput, spawn_program, tercet, unused_address};

const SECRET: &str = "hunter2-secret";
const ADDRESS: &str = "s3://backups/billing";

/// No variable of the test's own environment may lead to another server.
fn to_command(endpoint: &str, words: &str) -> Command {
    let mut command = tercet();
    for (name, _) in std::env::vars_os() {
        let upper = name.to_string_lossy().to_uppercase();
        if upper.starts_with("AWS_") || upper.ends_with("_PROXY") {
            command.env_remove(name);
        }
    }
    command.args(words.split(' ')).env("AWS_ENDPOINT_URL", endpoint).env("TERCET_LOG", "trace");
    command.env("AWS_ACCESS_KEY_ID", "writer").env("AWS_SECRET_ACCESS_KEY", SECRET);
    command
}

fn finish(command: &mut Command) -> CommandOutput {
    let output = spawn_program(command).wait();
    assert!(!output.stderr.contains("hunter2") && !output.stderr.contains("X-Amz"), "{output:?}");
    output
}

fn run_at(endpoint: &str, words: &str) -> CommandOutput {
    finish(&mut to_command(endpoint, words))
}

#[test]
fn each_refusal_names_its_cause() {
    for (status, headers, code, cause) in [
        (403, "", "InvalidAccessKeyId", "check AWS_ACCESS_KEY_ID"),
        (403, "", "SignatureDoesNotMatch", "check AWS_SECRET_ACCESS_KEY"),
        (400, "", "ExpiredToken", "renew AWS_SESSION_TOKEN"),
        (403, "", "AccessDenied", "allow it s3:GetObject and s3:ListBucket"),
        (
            403,
            "Date: Sun, 06 Nov 1994 08:49:37 GMT\r\n",
            "AccessDenied",
            "shows 1994-11-06T08:49:37Z; correct the clock",
        ),
        (404, "", "NoSuchBucket", "the bucket 'backups' doesn't exist"),
        (
            301,
            "x-amz-bucket-region: eu-west-1\r\nLocation: /elsewhere\r\n",
            "PermanentRedirect",
            "set AWS_REGION=eu-west-1",
        ),
        (400, "", "AuthorizationQueryParametersError", "not in the region us-east-1"),
        (404, "", "\x1b[2J", "no answer of S3"),
        (404, "", "NoSuchKey", "contains no backup"),
    ] {
        let server = proxy::start("", move |_| Fault::Refuse(status, headers, code));
        let mut verify = to_command(&server, &format!("log verify --data-dir {ADDRESS}"));
        finish(verify.env("AWS_SESSION_TOKEN", "hunter2-token")).expect_code(2).expect_line(cause);
    }
}

#[test]
fn server_that_is_down_or_busy_is_unavailable() {
    let backup = format!("backup --update {ADDRESS} --timeout 1s --servers {}", unused_address());
    run_at(&format!("http://{}", unused_address()), &backup).expect_code(3).expect_line("refused");
    let busy = proxy::start("", |_| Fault::Refuse(503, "", "SlowDown"));
    run_at(&busy, &backup).expect_code(3).expect_line("it answers 503 SlowDown");
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    run_at(&format!("http://{}", silent.local_addr().unwrap()), &backup)
        .expect_code(3)
        .expect_line("no answer for 1s");
}
