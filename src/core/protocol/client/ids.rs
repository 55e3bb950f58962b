//! The requests and the reply about how long ids of events last. This file has only the types and their encodings.

use std::borrow::Cow;

use super::super::frame::{wire_choice, wire_struct};
use crate::base::limits::{ID_RULES_MAX, TOPIC_BYTES_MAX};

/// Most topics in one reply.
pub const ID_TOPICS_MAX: usize = 20;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum IdsChange<'a> {
    /// Changes the values for topics without a rule, and the limit for all ids. Zero leaves a value as it is.
    Defaults {
        age_ns: u64,
        /// Only clients of release 0.6 set this, and the leader refuses it.
        ids_max: u32,
        total: u32,
    },
    /// Adds or changes a rule. Zero leaves a value as it is; a new rule then gets the default reserve.
    SetRule {
        pattern: &'a str,
        age_ns: u64,
        reserve: u32,
    },
    RemoveRule {
        pattern: &'a str,
    },
}

wire_choice!(IdsChange<'a> {
    1 => Defaults { age_ns, ids_max, total },
    2 => SetRule { pattern: name(TOPIC_BYTES_MAX), age_ns, reserve },
    3 => RemoveRule { pattern: name(TOPIC_BYTES_MAX) },
});

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IdRuleRow<'a> {
    pub pattern: Cow<'a, str>,
    /// Zero: the topic keeps its newest `reserve` ids.
    pub age_ns: u64,
    pub reserve: u32,
    /// How much of the reserve is used.
    pub count: u64,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IdTopicRow<'a> {
    pub topic: Cow<'a, str>,
    pub count: u64,
    /// The age of its oldest id.
    pub oldest_age_ns: u64,
}

/// The committed ids of the leader. A client gets only the rules and topics that it may read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IdsReply<'a> {
    pub request_id: u64,
    /// For topics without a rule.
    pub age_ns: u64,
    pub total: u32,
    pub rules: Vec<IdRuleRow<'a>>,
    /// The largest topics without a rule, the largest first.
    pub topics: Vec<IdTopicRow<'a>>,
}

wire_struct!(IdRuleRow<'a> { pattern: name(TOPIC_BYTES_MAX), age_ns, reserve, count });
wire_struct!(IdTopicRow<'a> { topic: name(TOPIC_BYTES_MAX), count, oldest_age_ns });
wire_struct!(IdsReply<'a> { request_id, age_ns, total, rules: list(ID_RULES_MAX), topics: list(ID_TOPICS_MAX) });

impl IdsReply<'_> {
    /// A copy that owns its names.
    pub fn to_owned(&self) -> IdsReply<'static> {
        let own = |name: &str| Cow::Owned(name.to_owned());
        let rules =
            self.rules.iter().map(|rule| IdRuleRow { pattern: own(&rule.pattern), ..*rule }).collect();
        let topics = self.topics.iter().map(|row| IdTopicRow { topic: own(&row.topic), ..*row }).collect();
        IdsReply { rules, topics, ..*self }
    }
}
