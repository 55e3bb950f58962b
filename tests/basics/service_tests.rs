//! `ServiceTest` finds wrong services, and accepts right ones. `tests/clients/service_tests.rs` compares it with a real node.

use std::cell::{Cell, OnceCell};
use std::collections::{HashMap, HashSet};
use std::error::Error;
use std::io::Read;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use tercet::base::checksum::crc32;
use tercet::base::limits::{QUERY_BYTES_MAX, REPLY_BYTES_MAX};
use tercet::{Event, Outputs, Service, ServiceTest, StoredEvent, WriteState};

use crate::files::{code_block, root};
use crate::service_script::{START_S, Script, run_script};

#[derive(Clone, Copy, PartialEq)]
enum Mistake {
    None,
    NotSaved,
    NotLoaded,
    LoadFails,
    LoadPanics,
    SharedClosure,
    MapOrder,
    Clock,
    Address,
    HashOrder,
    ReplyOrder,
    NoHash,
}

type Counts = HashMap<String, u64>;

/// Counts words. Its snapshots have the order of a `HashMap`, so it needs a `hash`.
struct Words {
    mistake: Mistake,
    counts: Arc<Mutex<Counts>>,
    total: u64,
}

impl Service for Words {
    fn apply(&mut self, event: StoredEvent<'_>, outputs: &mut Outputs) -> Result<(), Box<dyn Error>> {
        let word = str::from_utf8(event.body)?;
        let mut counts = self.counts.lock().expect("no panic");
        *counts.entry(word.to_owned()).or_default() += 1;
        self.total += 1;
        if self.mistake == Mistake::ReplyOrder {
            outputs.reply(format!("{counts:?}"))?;
        }
        let body = match self.mistake {
            Mistake::MapOrder => format!("{counts:?}"),
            Mistake::Clock => format!("{:?}", SystemTime::now()),
            Mistake::Address => return Err(format!("bad total at {:p}", &self.total).into()),
            _ => counts[word].to_string(),
        };
        Ok(outputs.send(Event::new("counts", &body))?)
    }

    fn query(&self, _: &[u8]) -> Vec<u8> {
        self.total.to_string().into_bytes()
    }

    fn hash(&self) -> Option<u64> {
        let counts = self.counts.lock().expect("no panic");
        let sum = |text: String| u64::from(crc32(text.as_bytes()));
        match self.mistake {
            Mistake::NoHash => None,
            Mistake::HashOrder => Some(sum(format!("{counts:?}"))),
            _ => Some(counts.iter().map(|pair| sum(format!("{pair:?}"))).sum()),
        }
    }

    fn save(&self) -> WriteState {
        let total = if self.mistake == Mistake::NotSaved { 0 } else { self.total };
        let counts = match self.mistake {
            Mistake::SharedClosure => Arc::clone(&self.counts),
            _ => Arc::new(Mutex::new(self.counts.lock().expect("no panic").clone())),
        };
        Box::new(move |out| Ok(serde_json::to_writer(out, &(total, &*counts))?))
    }

    fn load(&mut self, state: &mut dyn Read) -> Result<(), Box<dyn Error>> {
        let (total, counts): (u64, Counts) = serde_json::from_reader(state)?;
        self.counts.lock().expect("no panic").extend(counts);
        match self.mistake {
            Mistake::NotLoaded => {}
            Mistake::LoadFails => return Err("no total".into()),
            Mistake::LoadPanics => panic!("no total"),
            _ => self.total = total,
        }
        Ok(())
    }
}

fn count_words(create: impl Fn() -> Words, events: usize) {
    ServiceTest::run("words", create, |words| {
        for number in 0..events {
            words.publish(Event::new("words", &format!("w{}", number % 20)));
        }
        assert_eq!(words.query("total"), events.to_string().as_bytes());
    });
}

#[track_caller]
fn assert_fails<T>(test: impl FnOnce() -> T, parts: &[&str]) {
    let Err(panic) = catch_unwind(AssertUnwindSafe(test)) else { panic!("no failure with {parts:?}") };
    let text = panic.downcast_ref::<String>().expect("a text");
    assert!(parts.iter().all(|part| text.contains(part)), "{text}");
}

#[track_caller]
fn assert_found(mistake: Mistake, events: usize, parts: &[&str]) {
    assert_fails(|| count_words(|| Words { mistake, counts: Arc::default(), total: 0 }, events), parts);
}

#[test]
fn forgotten_field_is_found() {
    let line = "after a restart from a snapshot at offset 2, the query 'total' returns '0' instead of '1'; check `save` and `load`";
    assert_found(Mistake::NotSaved, 1, &[line]);
    assert_found(Mistake::NotLoaded, 1, &[line]);
}

#[test]
fn failing_load_is_found() {
    assert_found(Mistake::LoadFails, 1, &["`load` fails: no total; check `save` and `load`"]);
    assert_found(Mistake::LoadPanics, 1, &["`load` panics; check `save` and `load`"]);
}

#[test]
fn closure_with_shared_state_is_found() {
    let parts =
        ["the event 'w0' of 'words' at offset 1", "'2' instead of '1'", "the closure of `save` reads state"];
    assert_found(Mistake::SharedClosure, 1, &parts);
}

#[test]
fn nondeterminism_is_found() {
    assert_found(Mistake::MapOrder, 20, &["the body '{", "not deterministic"]);
    assert_found(Mistake::ReplyOrder, 20, &["has the reply '{", "not deterministic"]);
    assert_found(Mistake::HashOrder, 20, &["the last state has another `hash`", "not deterministic"]);
    assert_found(Mistake::NoHash, 20, &["other bytes, and the service has no `hash`", "not deterministic"]);
    assert_found(Mistake::Clock, 20, &["the body 'SystemTime", "not deterministic"]);
    assert_found(Mistake::Address, 1, &["the error 'bad total at 0x", "not deterministic"]);
}

/// Returns how many services the test has created.
fn count_in_shared_map(events: usize) -> usize {
    let shared = Arc::<Mutex<Counts>>::default();
    let created = Cell::new(0);
    let create = || {
        assert_eq!(Arc::strong_count(&shared), 1, "the earlier service was dropped");
        created.set(created.get() + 1);
        *shared.lock().expect("no panic") = Counts::new();
        Words { mistake: Mistake::None, counts: Arc::clone(&shared), total: 0 }
    };
    count_words(create, events);
    created.get()
}

#[test]
fn service_with_shared_map_passes() {
    // The runs without restarts, then the first service and the restarts for each distance.
    assert_eq!(count_in_shared_map(100), 14 + 6 + (102 + 34 + 12 + 4 + 2 + 1));
}

#[test]
fn long_test_has_limited_restarts() {
    assert_eq!(count_in_shared_map(1700), 5 + 7 + (1002 + 190 + 64 + 22 + 8 + 3 + 1));
}

#[derive(Clone, Copy, PartialEq)]
enum Flaw {
    None,
    SingleWrite,
    SingleRead,
    UnreadBytes,
    LiveClosure,
    QueryClears,
    SaveClears,
    SavesOnce,
    StaleCopy,
    WritesBack,
    LoadsOnlyZero,
    TwoKeys,
}

/// One number. An event sets the number, which is idempotent, or publishes it.
struct Register {
    flaw: Flaw,
    value: Arc<AtomicU64>,
    is_saved: Cell<bool>,
    first_copy: OnceCell<u64>,
}

impl Service for Register {
    fn apply(&mut self, event: StoredEvent<'_>, outputs: &mut Outputs) -> Result<(), Box<dyn Error>> {
        match event.topic {
            "set" => self.value.store(7, Relaxed),
            _ if self.flaw == Flaw::TwoKeys => {
                outputs.send(Event::new("keys", &format!("{:?}", HashSet::from([1, 2]))))?
            }
            _ => outputs.send(Event::new("values", &self.value.load(Relaxed).to_string()))?,
        }
        Ok(())
    }

    fn query(&self, request: &[u8]) -> Vec<u8> {
        let answer = self.value.load(Relaxed).to_string();
        if self.flaw == Flaw::QueryClears {
            self.value.store(0, Relaxed);
        }
        if request == b"ping" { Vec::new() } else { answer.into_bytes() }
    }

    fn save(&self) -> WriteState {
        let flaw = self.flaw;
        let live = Arc::clone(&self.value);
        let copy = match flaw {
            Flaw::SaveClears => live.swap(0, Relaxed),
            Flaw::SavesOnce if self.is_saved.replace(true) => 0,
            Flaw::StaleCopy => *self.first_copy.get_or_init(|| live.load(Relaxed)),
            _ => live.load(Relaxed),
        };
        Box::new(move |out| match flaw {
            Flaw::SingleWrite => out.write(&copy.to_be_bytes()).map(drop),
            Flaw::UnreadBytes => out.write_all(&copy.to_be_bytes().repeat(2)),
            Flaw::LiveClosure => out.write_all(&live.load(Relaxed).to_be_bytes()),
            Flaw::WritesBack => {
                live.store(copy, Relaxed);
                out.write_all(&copy.to_be_bytes())
            }
            _ => out.write_all(&copy.to_be_bytes()),
        })
    }

    fn load(&mut self, state: &mut dyn Read) -> Result<(), Box<dyn Error>> {
        let mut bytes = [0; 8];
        if self.flaw == Flaw::SingleRead {
            assert_ne!(state.read(&mut bytes)?, 0);
        } else {
            state.read_exact(&mut bytes)?;
        }
        if self.flaw == Flaw::LoadsOnlyZero && bytes != [0; 8] {
            return Err("not zero".into());
        }
        self.value.store(u64::from_be_bytes(bytes), Relaxed);
        Ok(())
    }
}

/// A call that ends with `?` is a query.
fn run_register(flaw: Flaw, calls: &str) {
    let create =
        || Register { flaw, value: Arc::default(), is_saved: Cell::new(false), first_copy: OnceCell::new() };
    ServiceTest::run("register", create, |register| {
        for call in calls.split_whitespace() {
            match call.strip_suffix('?') {
                Some(request) => drop(register.query(request)),
                None => drop(register.publish(Event::new(call, ""))),
            }
        }
    });
}

#[track_caller]
fn assert_flaw_found(flaw: Flaw, calls: &str, part: &str) {
    run_register(Flaw::None, calls);
    assert_fails(|| run_register(flaw, calls), &[part]);
}

#[test]
fn partial_writes_and_reads_are_found() {
    assert_flaw_found(Flaw::SingleWrite, "set get", "use `write_all`");
    assert_flaw_found(Flaw::SingleRead, "set get", "use `read_exact`");
    assert_flaw_found(Flaw::UnreadBytes, "set get", "leaves 8 of 16 bytes unread; check");
}

#[test]
fn later_and_last_snapshots_are_loaded() {
    assert_flaw_found(Flaw::StaleCopy, "set get", "or reuse outdated bytes");
    assert_flaw_found(Flaw::LoadsOnlyZero, "set", "`load` fails: not zero");
}

#[test]
fn idempotent_write_hides_no_live_closure() {
    for reads in 1..30 {
        assert_flaw_found(Flaw::LiveClosure, &format!("{}set", "get ".repeat(reads)), "copy the state");
    }
}

#[test]
fn query_that_changes_state_is_found() {
    for calls in ["set ping? get", "set ping? get?", "set get?"] {
        assert_flaw_found(Flaw::QueryClears, calls, "`query` must not change");
    }
}

#[test]
fn save_that_changes_state_is_found() {
    assert_flaw_found(Flaw::SaveClears, "set get?", "its closure must not change");
    assert_flaw_found(Flaw::WritesBack, "set get?", "its closure must not change");
    assert_flaw_found(Flaw::SavesOnce, "set get?", "its closure must not change");
}

/// All 25 replays of the event agree once in 30 million tests.
#[test]
fn order_of_two_keys_is_found() {
    (0..20).for_each(|_| assert_flaw_found(Flaw::TwoKeys, "get", "in 'keys'"));
}

#[test]
fn empty_test_returns_its_result() {
    assert_eq!(run_script(|_| 7), 7);
}

/// The times at which the service gets events, since the start of the test.
fn advance_ms(script: &mut ServiceTest<Script>, ms: u64) -> Vec<u64> {
    let seen = script.advance(Duration::from_millis(ms)).into_iter().filter(|output| output.topic == "seen");
    seen.map(|output| output.timestamp_unix_ns / 1_000_000 - START_S * 1000).collect()
}

#[test]
fn timers_fire_at_their_own_times() {
    run_script(|script| {
        for (topic, ms) in [("after", "30"), ("at", "20"), ("tick", "25"), ("after", "40"), ("cancel", "40")]
        {
            script.publish(Event::new(topic, ms));
        }
        assert!(advance_ms(script, 19).is_empty());
        assert_eq!(advance_ms(script, 31), [20, 25, 30, 50]);
        script.publish(Event::new("at", "1"));
        assert_eq!(advance_ms(script, 0), [50]);
        assert_eq!(script.publish(Event::new("stamp", ""))[1].body, b"1577836800050000000");
    });
}

#[test]
fn cancel_at_the_due_time_is_too_late() {
    run_script(|script| {
        script.publish(Event::new("cancel-later", "5"));
        script.publish(Event::new("after", "5"));
        assert_eq!(advance_ms(script, 5), [5, 5]);
    });
}

#[test]
fn endless_timer_fails_the_test() {
    let test = |script: &mut ServiceTest<Script>| {
        script.publish(Event::new("tick", "0"));
        script.advance(Duration::from_secs(1));
    };
    assert_fails(|| run_script(test), &["give the timer a delay"]);
}

#[test]
fn bad_input_fails_the_test() {
    assert_fails(|| ServiceTest::run("a b", Script::default, |_| ()), &["bad service name"]);
    assert_fails(|| run_script(|script| script.publish(Event::new("a b", ""))), &["bad topic"]);
    let empty_id = Event::new("a", "").with_attributes(&[("tercet.id", b"")]);
    assert_fails(|| run_script(|script| script.publish(empty_id)), &["bad id"]);
    assert_fails(|| run_script(|script| script.advance(Duration::MAX)), &["use a shorter time"]);
    assert_fails(|| run_script(|script| script.query(vec![0; QUERY_BYTES_MAX])), &["the answer has"]);
    assert_fails(|| run_script(|script| script.query(vec![0; QUERY_BYTES_MAX + 1])), &["the request has"]);
}

#[test]
fn call_returns_the_reply_or_the_error() {
    run_script(|script| {
        let with_id = Event::new("reply", "2").with_attributes(&[("tercet.id", b"o17"), ("key", b"alice")]);
        let first = script.call(Event::new("reply", "2").key("alice").id("o17")).expect("a reply");
        assert_eq!(
            (&*first.body, first.offset, first.is_duplicate, first.outputs.len()),
            (&b"rr"[..], 1, false, 1)
        );
        assert_eq!(script.call(Event::new("other", "")).expect("a reply").body, b"");
        let again = script.call(with_id).expect("a reply");
        assert_eq!(
            (again.body, again.offset, again.is_duplicate, again.outputs.len()),
            (first.body, 1, true, 0)
        );

        let published = Event::new("reply", "2").id("o18");
        script.publish(published);
        let too_large = (REPLY_BYTES_MAX + 1).to_string();
        for (event, part) in [
            (published, "no longer stored"),
            (Event::new("reply", "x"), "invalid digit"),
            (Event::new("reply", &too_large), "the reply has 1048577 bytes"),
            (Event::new("a b", ""), "bad topic"),
        ] {
            let error = script.call(event).expect_err(part).to_string();
            assert!(error.contains(part), "{error}");
        }
    });
}

#[test]
fn event_has_1000_outputs() {
    assert_eq!(run_script(|script| script.publish(Event::new("put", "999"))).len(), 1000);
}

#[test]
fn page_shows_the_tested_ledger() {
    let example = std::fs::read_to_string(root().join("tools/examples/ledger.rs")).expect("a file");
    for name in ["ledger", "ledger test"] {
        assert!(example.contains(&code_block("docs/SERVICES.md", name)), "{name}");
    }
}
