//! Transactions: the cases for all languages, and the programs of `docs/TRANSACTIONS.md`.

use std::fs;

use tercet::base::limits::{CONDITIONS_MAX, WRITES_MAX};
use tercet::{Cluster, ErrorKind};

use crate::cluster::{LIMIT, TestCluster, added_certificate, spawn_program};
use crate::driver::{Answer, Driver, Start};
use crate::files::code_block;
use crate::python::program;

const PAGE: &str = "docs/TRANSACTIONS.md";

/// Each step is a command of the driver without its `tx_`.
fn commit(driver: &mut Driver, id: &str, steps: &[&str]) -> Answer {
    driver.ok("tx_new", [id]);
    for step in steps {
        assert_eq!(driver.call_raw(&format!("tx_{step}"), ""), Answer::Ok(Vec::new()), "{step}");
    }
    driver.call_raw("tx_commit", "")
}

fn committed(offset: u64, is_duplicate: bool) -> Answer {
    Answer::Ok(vec![offset.to_string(), u8::from(is_duplicate).to_string()])
}

#[track_caller]
fn expect_error(answer: &Answer, kind: ErrorKind, part: &str) {
    let is_expected =
        matches!(answer, Answer::Error(found, text) if *found == kind as u8 && text.contains(part));
    assert!(is_expected, "no {kind:?} with '{part}': {answer:?}");
}

pub fn transaction_stores_all_or_nothing(start: Start) {
    let cluster = TestCluster::start(1);
    let driver = &mut Driver::connect(start, &cluster.servers());
    let first = ["put accounts alice 100 0", "put accounts old 1 0", "send_later 600000 o16 due o16 0 0"];
    assert_eq!(commit(driver, "", &first), committed(1, false));

    let order = [
        "require accounts alice 1",
        "require accounts %ff absent",
        "send orders %00%ff 7 42 trace t1",
        "put accounts alice 80 0",
        "put accounts %ff %00 600000",
        "delete accounts old",
        "send_later 600000 o17 due late 0 0 key alice",
        "cancel due o16",
    ];
    for wrong in ["require accounts old 1", "require accounts old absent", "require others old 2"] {
        expect_error(&commit(driver, "o17", &[&order[..], &[wrong]].concat()), ErrorKind::Conflict, "");
    }
    refuse_bad_input(driver);
    // The offset shows that the refused transactions have stored nothing.
    assert_eq!(commit(driver, "o17", &order), committed(4, false));
    assert_eq!(driver.call_raw("tx_commit", ""), committed(4, true));

    driver.ok("subscriber", ["earliest", "orders"]);
    let event = driver.event("next");
    assert_eq!((event.offset, &event.body[..], event.priority, event.timestamp), (4, &b"\0\xff"[..], 7, 42));
    assert!(event.attributes.contains(&("trace".to_owned(), b"t1".to_vec())), "{event:?}");
    let mut client = Cluster::new(&cluster.servers()).expect("addresses").with_timeout(LIMIT);
    if let Some(file) = added_certificate(&cluster.servers()) {
        client = client.with_tls_cert(file).expect("a certificate");
    }
    let rows = client.table("accounts").expect("a name").list("").expect("a leader");
    let rows = Vec::from_iter(rows.iter().map(|row| (&row.key[..], &row.value[..], row.expiry.is_some())));
    assert_eq!(rows, [(&b"alice"[..], &b"80"[..], false), (b"\xff", b"\0", true)]);
    let timers = client.timers().list("due", 9).expect("a leader");
    let timers = Vec::from_iter(timers.iter().map(|it| (&it.name[..], &it.body[..], it.key.as_deref())));
    assert_eq!(timers, [(&b"o17"[..], &b"late"[..], Some(&b"alice"[..]))]);
    assert_eq!(client.last_offset().expect("a leader"), Some(9));
}

fn refuse_bad_input(driver: &mut Driver) {
    let good = "send orders a 0 0";
    let many_conditions = [&["require t k absent"; CONDITIONS_MAX + 1][..], &[good]].concat();
    let cases: [(&[&str], &str); 7] = [
        (&["require t k absent"], "transaction"),
        (&[good; WRITES_MAX + 1], &WRITES_MAX.to_string()),
        (&many_conditions, &CONDITIONS_MAX.to_string()),
        (&[good, "send a*b a 0 0"], "topic"),
        (&[good, "put t  v 0"], "key"),
        (&[good, "require t  absent"], "key"),
        (&[good, "send orders b 0 0 tercet.id x"], "id"),
    ];
    for (steps, part) in cases {
        expect_error(&commit(driver, "", steps), ErrorKind::BadInput, part);
    }
}

/// A second holder of the lock, and then the first one again.
const LATE_HOLDER: &str = r#"
import unittest
with cluster.table("locks").lock("report") as later:
    publish_report(raise_fence(later.token), "later")
unittest.TestCase().assertRaises(tercet.Conflict, publish_report, fence_offset, "too late")
unittest.TestCase().assertRaises(tercet.Conflict, raise_fence, lock.token)
"#;

#[test]
fn programs_of_the_page_work() {
    let cluster = TestCluster::start(1);
    let run = |name: &str, more: &str| {
        let file = cluster.path(name);
        fs::write(&file, code_block(PAGE, name) + more).expect("a writable directory");
        spawn_program(program(&file).env("TERCET_SERVERS", cluster.servers())).wait().expect_code(0).text()
    };
    assert_eq!(run("order.py", ""), code_block(PAGE, "order.py prints"));
    run("fence.py", LATE_HOLDER);
    assert_eq!(cluster.read(0, "reports"), b"all is well\nlater\n");
}
