//! The names in a history, and the random choices among them.

use std::ops::Range;

use tercet::base::prng::Prng;

use super::model::{ALL, Model, selects};

/// The topics of ordinary events. Only the rule `*` keeps prices.
pub const TOPICS: &[&str] = &["orders.new", "orders.new", "orders.paid", "fills", "prices"];
pub const DELAYED_TOPIC: &str = "orders.late";
/// Transactions put its only row. It matches `o*`, but not `orders.*`.
pub const TABLE: &str = "owners";
/// The dead letters of the first one also match `orders.*`.
pub const FAILING_CONSUMERS: &[&str] = &["orders", "mailer"];
pub const KEYS: &[&str] = &["ada", "bob", "cyd"];
pub const PARTITIONS: u64 = 3;
/// The patterns of rules. The most common ones are repeated.
pub const PATTERNS: &[&str] = &[
    "orders.new",
    "orders.new",
    "orders.paid",
    "orders.*",
    "orders.*",
    "o*",
    "fills",
    "fills",
    "*.dead-letter",
    ALL,
];
/// The topic `absent` has no event during a history.
pub const FILTER_PARTS: &[&str] = &[
    "orders.new",
    "orders.paid",
    "orders.late",
    "orders.dead-letter",
    "mailer.dead-letter",
    "fills",
    "prices",
    "absent",
    "orders.*",
    "o*",
    ALL,
];

pub struct Choices(Prng);

impl Choices {
    pub fn new(seed: u64) -> Self {
        Self(Prng::new(seed))
    }

    /// Choices that don't depend on how many these make later.
    pub fn fork(&mut self) -> Self {
        Self::new(self.0.next_u64())
    }

    pub fn between(&mut self, range: Range<u64>) -> u64 {
        range.start + self.0.below(range.end - range.start)
    }

    pub fn is_one_in(&mut self, count: u64) -> bool {
        self.0.below(count) == 0
    }

    pub fn pick<T: Copy>(&mut self, list: &[T]) -> T {
        list[self.0.below(list.len() as u64) as usize]
    }

    /// One of these parts of filters. Kept ones are preferred, because their reads have the most cases.
    pub fn filter_part(&mut self, model: &Model, is_allowed: impl Fn(&str) -> bool) -> &'static str {
        let allowed = Vec::from_iter(FILTER_PARTS.iter().copied().filter(|part| is_allowed(part)));
        let is_kept = |part: &&str| model.rules.iter().any(|rule| selects(rule, part));
        let kept = Vec::from_iter(allowed.iter().copied().filter(is_kept));
        if kept.is_empty() || self.is_one_in(3) { self.pick(&allowed) } else { self.pick(&kept) }
    }

    pub fn filter(&mut self, model: &Model) -> Vec<&'static str> {
        self.filter_of(model, |_| true)
    }

    /// A consumer that names a table is refused if a row's event is deleted. `cli::topic_changes` tests that.
    pub fn consumer_filter(&mut self, model: &Model) -> Vec<&'static str> {
        self.filter_of(model, |part| !selects(part, TABLE))
    }

    fn filter_of(&mut self, model: &Model, is_allowed: impl Fn(&str) -> bool) -> Vec<&'static str> {
        if self.is_one_in(8) {
            return vec![ALL];
        }
        let count = self.pick(&[1, 1, 2, 2, 3]);
        let mut filter = Vec::from_iter(
            (0..count).map(|_| self.filter_part(model, |part| part != ALL && is_allowed(part))),
        );
        filter.sort_unstable();
        filter.dedup();
        filter
    }
}
