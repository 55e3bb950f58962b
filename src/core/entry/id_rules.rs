//! How long the ids of events last (decision 0023). These values are a part of the configuration, so all nodes forget the same ids.

use super::error::EntryError;
use super::names::validate_topic;
use super::row_time::strip_later;
use crate::base::bytes::{ByteReader, ByteWriter};
use crate::base::clock::NS_PER_S;
use crate::base::ids::COUNTER_MAX;
use crate::base::layout::layout;
use crate::base::limits::{ID_RULES_MAX, IDS_TOTAL_MAX, TOPIC_BYTES_MAX};
use crate::base::text::shown;

/// The number of ids for which a new rule reserves space, unless its user gives one.
const DEFAULT_RESERVE: u32 = 1_000_000;

layout! {
    pub(super) struct IdRulesHeader {
        /// How long an id lasts in a topic without a rule.
        age_ns: u64, from 1, to COUNTER_MAX;
        /// The limit for the ids of all topics, including the reserves of the rules.
        total: u32, from 1, to IDS_TOTAL_MAX;
        rule_count: u8, to ID_RULES_MAX;
    }
}

layout! {
    pub(super) struct IdRuleHeader {
        /// How long the ids of its topics last. 0, from cluster version 11 on: until `reserve` newer ids have followed.
        age_ns: u64, to COUNTER_MAX;
        /// The limit for the ids of all its topics.
        reserve: u32, from 1;
        pattern_bytes: u8, from 1;
    }
}

/// Promises that the ids of some topics last for a time, however many follow.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct IdRule {
    /// A topic, or a prefix that ends in `*`.
    pub pattern: String,
    /// `None`: the topic keeps its newest `reserve` ids, and none is refused. Only the upgrade to cluster version 11 adds such a rule.
    pub age_ns: Option<u64>,
    /// At this many ids, the leader refuses further ones for these topics.
    pub reserve: u32,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct IdRules {
    /// For topics without a rule.
    pub age_ns: u64,
    /// The limit for all ids, including the reserves.
    pub total: u32,
    /// Ordered by pattern.
    pub rules: Vec<IdRule>,
}

impl Default for IdRules {
    fn default() -> Self {
        Self { age_ns: 3600 * NS_PER_S, total: 4_000_000, rules: Vec::new() }
    }
}

fn is_id_pattern(pattern: &str) -> bool {
    let start = pattern.strip_suffix('*').unwrap_or(pattern);
    pattern == "*" || (validate_topic(start).is_ok() && pattern.len() <= TOPIC_BYTES_MAX)
}

impl IdRules {
    /// The place of the narrowest rule that selects the topic. A delayed event follows the rule of its topic.
    pub fn find(&self, topic: &str) -> Option<usize> {
        let narrowness = |rule: &IdRule| match rule.pattern.strip_suffix('*') {
            Some(prefix) => strip_later(topic).starts_with(prefix).then_some(prefix.len()),
            None => (strip_later(topic) == rule.pattern).then_some(usize::MAX),
        };
        let matching =
            self.rules.iter().enumerate().filter_map(|(place, rule)| Some((narrowness(rule)?, place)));
        matching.max().map(|(_, place)| place)
    }

    /// Changes the time for topics without a rule, and the limit for all ids. Zero leaves a value as it is.
    ///
    /// # Errors
    /// A line for the user. The rules are then not valid.
    pub fn set_defaults(&mut self, age_ns: u64, total: u32) -> Result<(), String> {
        self.age_ns = if age_ns == 0 { self.age_ns } else { age_ns };
        self.total = if total == 0 { self.total } else { total };
        self.explain_problem()
    }

    /// Adds or changes a rule. Zero leaves a value as it is; a new rule then gets the default reserve.
    ///
    /// # Errors
    /// A line for the user. The rules are then not valid.
    pub fn set_rule(&mut self, pattern: &str, age_ns: u64, reserve: u32) -> Result<(), String> {
        let age_ns = (age_ns > 0).then_some(age_ns);
        let place = match self.search(pattern) {
            Ok(place) => place,
            Err(_) if age_ns.is_none() && is_id_pattern(pattern) => {
                return Err(format!("'{pattern}' has no rule yet; give it a time"));
            }
            Err(place) => {
                let rule = IdRule { pattern: pattern.to_owned(), age_ns, reserve: DEFAULT_RESERVE };
                self.rules.insert(place, rule);
                place
            }
        };
        let rule = &mut self.rules[place];
        rule.age_ns = age_ns.or(rule.age_ns);
        rule.reserve = if reserve == 0 { rule.reserve } else { reserve };
        self.explain_problem()
    }

    /// Lets a topic without a rule keep its newest `count` ids, if there is space for such a rule.
    pub fn limit_by_count(&mut self, topic: &str, count: u32) {
        let Err(place) = self.search(topic) else { return };
        self.rules.insert(place, IdRule { pattern: topic.to_owned(), age_ns: None, reserve: count });
        // A name that ends in `*` would select other topics too.
        if topic.ends_with('*') || self.explain_problem().is_err() {
            self.rules.remove(place);
        }
    }

    fn search(&self, pattern: &str) -> Result<usize, usize> {
        self.rules.binary_search_by(|rule| rule.pattern.as_str().cmp(pattern))
    }

    fn explain_problem(&self) -> Result<(), String> {
        let Self { age_ns, total, ref rules } = *self;
        let reserved = self.reserved();
        Err(if let Some(rule) = rules.iter().find(|rule| !is_id_pattern(&rule.pattern)) {
            format!("bad pattern '{}': use a topic, or a prefix that ends in `*`", shown(&rule.pattern))
        } else if age_ns > COUNTER_MAX || rules.iter().any(|rule| rule.age_ns > Some(COUNTER_MAX)) {
            "the time is too long".to_owned()
        } else if rules.len() > ID_RULES_MAX {
            format!("a cluster can have {ID_RULES_MAX} rules for ids; use a pattern for several topics")
        } else if total > IDS_TOTAL_MAX {
            format!("a cluster can have at most {IDS_TOTAL_MAX} ids")
        } else if self.unreserved() == 0 {
            format!(
                "the rules would reserve {reserved} of the cluster's {total} ids, and leave none for other topics; reserve fewer with \
                 --max, or raise --total"
            )
        } else {
            return Ok(());
        })
    }

    pub fn reserved(&self) -> u64 {
        self.rules.iter().map(|rule| u64::from(rule.reserve)).sum()
    }

    /// The limit for the ids of all topics without a rule.
    pub fn unreserved(&self) -> u32 {
        u64::from(self.total).saturating_sub(self.reserved()) as u32
    }

    pub(super) fn check(&self) -> Result<(), EntryError> {
        if self.explain_problem().is_ok() && self.rules.is_sorted_by(|rule, next| rule.pattern < next.pattern)
        {
            return Ok(());
        }
        Err(EntryError::Malformed("the rules for ids are not valid"))
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let rule_count = self.rules.len() as u8;
        out.put(&IdRulesHeader { age_ns: self.age_ns, total: self.total, rule_count }.encode());
        for &IdRule { ref pattern, age_ns, reserve } in &self.rules {
            let age_ns = age_ns.unwrap_or(0);
            out.put(&IdRuleHeader { age_ns, reserve, pattern_bytes: pattern.len() as u8 }.encode());
            out.put(pattern.as_bytes());
        }
    }

    /// The caller must check the result.
    pub(super) fn parse(reader: &mut ByteReader<'_>) -> Result<Self, EntryError> {
        let IdRulesHeader { age_ns, total, rule_count } = IdRulesHeader::parse(reader)?;
        let mut rules = Vec::new();
        for _ in 0..rule_count {
            let IdRuleHeader { age_ns, reserve, pattern_bytes } = IdRuleHeader::parse(reader)?;
            let pattern = str::from_utf8(reader.take(pattern_bytes.into())?);
            let pattern = pattern.map_err(|_| EntryError::Topic("is not UTF-8"))?.to_owned();
            rules.push(IdRule { pattern, age_ns: (age_ns > 0).then_some(age_ns), reserve });
        }
        Ok(Self { age_ns, total, rules })
    }
}
