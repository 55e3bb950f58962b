//! Checks that every model can fail. One step of a checked file at a time is weakened, delayed, split or removed, and
//! a model must fail. The steps are found by their text in the file. So a text that no longer matches also fails the
//! test.

use crate::checker::{Model, explore};
use crate::sync_model::{Line, Mutation};
use crate::{bells, logs, small, takeovers, wakes};

struct Checked {
    file: &'static str,
    text: &'static str,
    models: &'static [&'static [Model]],
    /// Steps whose order is not needed by any protocol, with the reason.
    unneeded: &'static [(&'static str, &'static str)],
}

const FLAG: &str = "a flag without other data";
const ALONE: &str = "a single value; no other read depends on it";
const BOUND: &str = "the index is stored after it and loaded before it, and that order is enough";

const WAKE: Checked = Checked {
    file: "src/node/agent/rings/wake.rs",
    text: include_str!("../../../../src/node/agent/rings/wake.rs"),
    models: &[wakes::ALL],
    unneeded: &[(
        "compare_exchange(true, false",
        "the fences give the order; the flag only selects who sends the wake-up",
    )],
};

const PUBLISHED: Checked = Checked {
    file: "src/node/log/published.rs",
    text: include_str!("../../../../src/node/log/published.rs"),
    models: &[logs::ALL],
    unneeded: &[],
};

const CONTROL: Checked = Checked {
    file: "src/node/agent/rings/control.rs",
    text: include_str!("../../../../src/node/agent/rings/control.rs"),
    models: &[logs::ALL, &[wakes::REPORT]],
    unneeded: &[
        ("draining.store", FLAG),
        ("draining.load", FLAG),
        ("drained.store", FLAG),
        ("drained.load", FLAG),
        ("stopped.store", "a flag; a lock protects the reason"),
        ("stopped.load", "a flag; a lock protects the reason"),
        ("ready.store", FLAG),
        ("ready.load", FLAG),
        ("last_offset.store", BOUND),
        ("last_offset.load", BOUND),
        ("readable_offset.store", BOUND),
        ("readable_offset.load", BOUND),
        ("commit_hint.store", ALONE),
        ("commit_hint.load", ALONE),
        ("log_start_offset.store", ALONE),
        ("log_start_offset.load", ALONE),
    ],
};

const GAUGE: Checked = Checked {
    file: "src/node/agent/rings/gauge.rs",
    text: include_str!("../../../../src/node/agent/rings/gauge.rs"),
    models: &[small::ALL],
    unneeded: &[
        ("try_update", "a count; only its atomicity matters"),
        ("fetch_sub", "a count; only its atomicity matters"),
        ("load(", ALONE),
    ],
};

const TAKEOVER: Checked = Checked {
    file: "src/node/runtime/takeover.rs",
    text: include_str!("../../../../src/node/runtime/takeover.rs"),
    models: &[&[takeovers::HANGING]],
    unneeded: &[],
};

const POSITIONS: Checked = Checked {
    file: "src/core/net/shared_memory/positions.rs",
    text: include_str!("../../../../src/core/net/shared_memory/positions.rs"),
    models: &[bells::ALL],
    unneeded: &[],
};

/// Replaces `rtrb` in the models. This checks that its assumptions are needed.
const RING: Checked = Checked {
    file: "tests/threads/ring_model.rs",
    text: include_str!("ring_model.rs"),
    models: &[&[wakes::ONE_ITEM, wakes::RING_GOES_ROUND]],
    unneeded: &[],
};

impl Checked {
    /// Matching lines of code, without comments, imports and unit tests.
    fn lines(&self, matches: impl Fn(&str) -> bool) -> Vec<(Line, &'static str)> {
        let code = self.text.split("#[cfg(test)]").next().unwrap_or_default();
        let numbered = code.lines().map(str::trim).zip(1..);
        let steps = numbered.filter(|(text, _)| {
            !text.starts_with("//") && !text.starts_with("use ") && !text.starts_with("pub use ")
        });
        let found = steps.filter(|(text, _)| matches(text));
        found.map(|(text, number)| (Line { file: self.file, number }, text)).collect()
    }

    fn line(&self, step: &str) -> Line {
        let found = self.lines(|text| text.contains(step));
        assert_eq!(found.len(), 1, "'{step}' must match one line of {}: {found:?}", self.file);
        found[0].0
    }

    fn fails(&self, bug: (Mutation, Line)) -> Option<(&'static str, String, u64)> {
        let mut hit = false;
        for model in self.models.iter().copied().flatten() {
            let outcome = explore(*model, Some(bug));
            hit |= outcome.hit;
            if let Some(failure) = outcome.failure {
                return Some((model.name, failure, outcome.executions));
            }
        }
        assert!(hit, "no model executes the step {bug:?}");
        None
    }

    fn must_fail(&self, mutation: Mutation, step: &str) {
        let line = self.line(step);
        let Some((model, failure, executions)) = self.fails((mutation, line)) else {
            panic!("no model notices {mutation:?} at {}:{} ('{step}')", self.file, line.number);
        };
        let failure = failure.lines().next().unwrap_or_default();
        println!("{mutation:?} {step}: '{model}' fails in execution {executions}: {failure:.100}");
    }

    /// Weakens each order that is stronger than relaxed.
    fn every_order_is_needed(&self) {
        const STRONG: [&str; 4] =
            ["Ordering::SeqCst", "Ordering::AcqRel", "Ordering::Acquire", "Ordering::Release"];
        let strong = self.lines(|text| STRONG.iter().any(|order| text.contains(order)));
        assert!(!strong.is_empty(), "{} has no such steps", self.file);
        for (step, _) in self.unneeded {
            assert!(
                strong.iter().any(|(_, text)| text.contains(step)),
                "'{step}' is missing in {}",
                self.file
            );
        }
        for (line, text) in strong {
            if self.unneeded.iter().any(|(step, _)| text.contains(step)) {
                continue;
            }
            let Some((model, _, executions)) = self.fails((Mutation::Weakened, line)) else {
                panic!("no model notices a weaker order at {}:{} ('{text}')", self.file, line.number);
            };
            println!("weaker {}:{} {text} '{model}' fails in execution {executions}", self.file, line.number);
        }
    }
}

#[test]
fn every_order_of_the_wake_up_is_needed() {
    WAKE.every_order_is_needed();
}

#[test]
fn every_order_of_the_published_tail_is_needed() {
    PUBLISHED.every_order_is_needed();
}

#[test]
fn every_order_of_the_commit_tail_is_needed() {
    CONTROL.every_order_is_needed();
}

#[test]
fn every_order_of_the_ring_is_needed() {
    RING.every_order_is_needed();
}

#[test]
fn every_order_of_shared_memory_is_needed() {
    POSITIONS.every_order_is_needed();
    POSITIONS.must_fail(Mutation::Removed, "wants_space.0.store(1");
}

#[test]
fn every_order_of_the_gauge_is_listed() {
    GAUGE.every_order_is_needed();
}

#[test]
fn incomplete_wake_up_fails() {
    for (number, fence) in WAKE.lines(|text| text.starts_with("fence(")).into_iter().enumerate() {
        let (model, failure, _) = WAKE.fails((Mutation::Removed, fence.0)).expect("both fences are needed");
        assert!(failure.contains("deadlock"), "{failure}");
        println!("without fence {number}: '{model}' fails: {failure:.60}");
    }
    WAKE.must_fail(Mutation::Delayed, "sleeping.store(true");
    WAKE.must_fail(Mutation::Removed, "sleeping.store(true");
}

#[test]
fn incomplete_takeover_fails() {
    TAKEOVER.must_fail(Mutation::Removed, "writing_since_ns.store(now_ns");
    TAKEOVER.must_fail(Mutation::Removed, "writing_since_ns.store(NOT_WRITING");
    TAKEOVER.must_fail(Mutation::Delayed, "writing_since_ns.store(NOT_WRITING");
}

#[test]
fn reordered_tail_fails() {
    PUBLISHED.must_fail(Mutation::Delayed, "self.end_position.store(");
    PUBLISHED.must_fail(Mutation::Delayed, "self.next_offset.store(");
    for field in ["index", "base_offset", "position", "prev_chain"] {
        PUBLISHED.must_fail(Mutation::Removed, &format!("cell.{field}.store("));
    }
    PUBLISHED.must_fail(Mutation::Delayed, "cell.prev_chain.store(");
}

#[test]
fn reordered_pairs_fail() {
    CONTROL.must_fail(Mutation::Delayed, "last_offset.store(");
    CONTROL.must_fail(Mutation::Delayed, "readable_offset.store(");
}

#[test]
fn split_count_fails() {
    GAUGE.must_fail(Mutation::Split, ".try_update(");
    GAUGE.must_fail(Mutation::Split, "open.fetch_sub(");
}

#[test]
fn misplaced_steps_fail() {
    for model in
        [bells::DISCARDS_LATE, wakes::LOOKS_FIRST, wakes::NOTIFIES_FIRST, logs::NEWS_ONCE, logs::COUNTED]
    {
        let outcome = explore(model, None);
        let failure = outcome.failure.unwrap_or_else(|| panic!("model '{}' does not fail", model.name));
        println!("'{}' fails in execution {}: {failure:.80}", model.name, outcome.executions);
    }
}
