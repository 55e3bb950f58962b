//! The client library as programs in several languages use it, with real nodes.
//!
//! Each language has a *driver*: a small program that does what a test says. All drivers run the same cases, so all languages keep the
//! same promises. `rust.rs` is the driver in Rust, `driver.cpp` the one in C++, and `driver.py` the one in Python.
//!
//! # Protocol of the drivers
//!
//! A driver first writes the line `ready`. Then it reads commands from stdin, one a line, and answers each with one line on stdout. At
//! the end of its input, it drops its clients, and ends with the exit code 0. What it writes to stderr is shown if a test fails.
//!
//! A line has fields, with one space between them. An empty field has no characters, so there are two spaces in a row, or one at the end
//! of the line. In texts and bytes, `%` and two hexadecimal digits stand for one byte: for `%`, for the space, and for all bytes that
//! aren't printable ASCII. Numbers are decimal. The times of `spin`, `next`, `begin` and `change` can have a fraction.
//!
//! A driver has at most one cluster, publisher, caller, subscriber, consumer, table and watcher. A command that opens another one drops the old one
//! first.
//!
//! | command | answer | |
//! |---|---|---|
//! | `cluster SERVERS TIMEOUT_MS CERTIFICATE` | `ok` | an empty certificate: without TLS |
//! | `spin TIME_MS` | `ok` | for the later clients of the cluster |
//! | `shared_memory` | `ok PUBLISHER SUBSCRIBER CONSUMER` | 1 for each that uses it, or 0 |
//! | `last_offset` | `ok OFFSET` | 0: there is no event |
//! | `query SERVICE REQUEST OFFSET` | `ok ANSWER` | the offset 0: none |
//! | `publisher NAME` | `ok NEXT_SEQUENCE` | an empty name: anonymous |
//! | `set_next_sequence SEQUENCE` | `ok` | |
//! | `no_delay_publisher` | `ok` | an anonymous one |
//! | `send EVENT…` | `ok SEQUENCE` | |
//! | `publish EVENT…` | `ok SEQUENCE OFFSET IS_DUPLICATE` | the offset is 0 if it isn't known; the last field is 0 or 1 |
//! | `flush` | `ok` | of the publisher |
//! | `close` | `ok` | the publisher |
//! | `caller SERVICE NAME` | `ok` | |
//! | `call EVENT…` | `ok SEQUENCE OFFSET IS_DUPLICATE BODY` | for the error of one call: `ok SEQUENCE OFFSET error KIND TEXT` |
//! | `send_call EVENT…` | `ok SEQUENCE` | |
//! | `poll_call TIMEOUT_MS` | as for `call`, or `none` | |
//! | `subscriber START FILTER` | `ok` | the start is a text, as for `StartAt` |
//! | `next TIMEOUT_MS` | `event …` or `none` | of the subscriber |
//! | `position` | `ok POSITION` | of the subscriber |
//! | `consumer NAME START FILTER ATTEMPTS` | `ok` | |
//! | `begin TIMEOUT_MS` | `event …` or `none` | |
//! | `output EVENT…` | `ok` | adds it to the outputs of the event that was begun |
//! | `commit` | `ok` | |
//! | `fail ERROR` | `ok` | |
//! | `reject REASON` | `ok` | |
//! | `run TOPIC LAST` | `ok` | see below |
//! | `flush_consumer` | `ok` | |
//! | `reader NAME KEY START END FILTER…` | `ok` | opens a consumer, or with an empty name a subscriber, whose key can be empty; see below |
//! | `close_reader` | `ok` | drops the subscriber and the consumer |
//! | `reset NAME START` | `ok` | only in Python |
//! | `table NAME` | `ok` | |
//! | `tables` | `ok NAME ROWS BYTES …` | |
//! | `get KEY OFFSET` | `ok KEY VALUE OFFSET` or `none` | the offset 0: none |
//! | `list PREFIX` | `ok KEY VALUE OFFSET …` | |
//! | `put KEY VALUE CONDITION` | `ok OFFSET` | the condition is empty, `absent`, or an offset |
//! | `delete KEY CONDITION` | `ok OFFSET` | the condition is empty, or an offset |
//! | `watch PREFIX` | `ok` | |
//! | `change TIMEOUT_MS` | `ok KIND KEY VALUE OFFSET` or `none` | of the watcher; the kind is `put`, `delete` or `caught_up` |
//! | `send_put TABLE KEY VALUE`, `send_delete TABLE KEY` | `ok SEQUENCE` | of the publisher |
//! | `state_consumer NAME FILTER IS_SHARED` | `ok` | its state is the table; the last field is 0 or 1 |
//! | `output_get TABLE KEY` | `ok VALUE` or `none` | |
//! | `output_put TABLE KEY VALUE`, `output_delete TABLE KEY` | `ok` | |
//! | `run_batch TABLE` | `ok` | waits for a batch of two events, puts the body of each under its key, and ends |
//! | `tx_new ID`, `tx_new ID INPUT` | `ok` | begins a transaction; the id can be empty |
//! | `tx_require TABLE KEY CONDITION` | `ok` | the condition is `absent`, or an offset |
//! | `tx_send EVENT…`, `tx_send_later DELAY_MS NAME EVENT…`, `tx_cancel TOPIC NAME` | `ok` | |
//! | `tx_put TABLE KEY VALUE EXPIRY_MS`, `tx_delete TABLE KEY` | `ok` | the expiry 0: none |
//! | `tx_commit` | `ok OFFSET IS_DUPLICATE` | the transaction stays |
//! | `fork COMMAND…` | that of the command | runs a command in a forked child, with the clients of the parent |
//!
//! `EVENT…` stands for the fields `TOPIC BODY PRIORITY TIMESTAMP`, and then a name and a value for each attribute. The timestamp 0 means
//! now. `event …` has the fields `OFFSET SEQUENCE TIMESTAMP PRIORITY TOPIC PRODUCER BODY`, and then the attributes.
//!
//! The start of `reader` can also be `@` and a Unix time in nanoseconds.
//! The end is `end` for that of the log, an offset, or `@` and a time. For a consumer, it is empty.
//!
//! `run` calls the consumer's function of this name. Its handler publishes each event again, to `TOPIC` and with nothing but the body.
//! If the body begins with `bad`, it then fails with the error `bad event`, as usual in the language. With the body `LAST`, it calls the
//! consumer's waker, which ends `run`.
//!
//! If a call fails, the answer is `error KIND TEXT`, with the number of the `ErrorKind`.

mod c_and_cpp;
mod cases;
#[path = "../certificates/mod.rs"]
mod certificates;
#[path = "../cluster/mod.rs"]
mod cluster;
mod cpp;
mod dependencies;
mod driver;
mod duplicates;
mod failover;
mod fields;
#[path = "../files/mod.rs"]
mod files;
mod finding;
mod install;
mod ledger;
mod manual;
mod matcher;
#[path = "../needs/mod.rs"]
mod needs;
mod polling;
mod postgresql;
mod python;
mod python_programs;
mod reads;
mod requests;
mod rust;
mod service_tests;
mod services;
mod time;
mod transactions;
mod tutorial;

use std::process::Command;

/// Set for the driver in Rust.
const DRIVES: &str = "TERCET_TEST_DRIVER";

/// Does nothing as a test. [`start_rust`] starts it as a program.
#[test]
fn driver_in_rust() {
    if std::env::var_os(DRIVES).is_some() {
        rust::drive();
    }
}

fn start_rust() -> Command {
    let mut program = Command::new(std::env::current_exe().expect("this program"));
    // With more threads, the test runner writes a line to stdout after a minute.
    program.args(["--exact", "driver_in_rust", "--nocapture", "--test-threads=1"]).env(DRIVES, "1");
    program
}

/// The table: each case, with the driver of each language.
macro_rules! cases {
    ($($language:ident: $start:expr),*; $cases:tt) => {
        $(cases!(@ $language $start; $cases);)*
    };
    (@ $language:ident $start:expr; { $($module:ident: $($case:ident),*;)* }) => {
        mod $language {
            $($(
                #[test]
                fn $case() {
                    crate::$module::$case($start);
                }
            )*)*
        }
    };
}

cases! {
    in_cpp: crate::cpp::start, in_python: crate::python::start, in_rust: crate::start_rust;
    {
        cases:
            any_bytes_arrive_intact,
            bad_rows_are_refused,
            certificates_are_checked,
            conditions_decide_writes,
            many_rows_are_deleted,
            copies_share_the_events_of_a_slow_one,
            deleted_events_are_reported,
            errors_are_those_of_the_rust_client,
            failing_event_becomes_a_dead_letter,
            forked_child_needs_clients_of_its_own,
            full_tables_refuse_puts,
            id_in_the_list_refuses_other_clusters,
            known_id_is_a_duplicate,
            no_delay_sends_each_event_alone,
            repeated_events_are_written_once,
            rows_keep_any_key,
            short_timeouts_end_calls,
            spinning_calls_do_not_sleep,
            spinning_clients_use_shared_memory,
            state_has_no_puts_of_failed_attempts,
            unanswered_get_stores_nothing,
            watcher_gets_rows_mark_and_changes,
            wrong_use_of_state_is_refused;
        failover:
            killed_leaders_and_programs_lose_nothing,
            tables_outlive_their_leaders;
        services:
            failed_calls_are_reported,
            failed_queries_are_reported,
            service_answers_queries,
            service_replies_to_calls;
        transactions:
            transaction_stores_all_or_nothing;
    }
}
