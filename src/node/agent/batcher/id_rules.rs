//! The requests that show and change how long ids last. The rules are in the configuration, so they change like the members.

use std::borrow::Cow;

use tercet_core::base::limits::ID_RULES_MAX;
use tercet_core::entry::{Configuration, ID_TIMES_SINCE, strip_later};
use tercet_core::protocol::client::{
    ID_TOPICS_MAX, IdRuleRow, IdTopicRow, IdsChange, IdsReply, RequestErrorCode, ServerMessage,
};

use super::Batcher;
use super::context::Refusal;
use super::members::ConfigurationChange;
use crate::agent::connections::access::LimitedClient;
use crate::agent::rings::commands::{BatcherReply, ReplyTo};

/// The configuration with the change.
fn change_configuration(
    old: &Configuration,
    change: IdsChange<'_>,
) -> Result<Configuration, Refusal<RequestErrorCode>> {
    let mut rules = old.id_rules.clone();
    let changed = match change {
        IdsChange::Defaults { ids_max: 1.., .. } => Err("--max needs --topic".to_owned()),
        IdsChange::Defaults { age_ns, total, .. } => rules.set_defaults(age_ns, total),
        IdsChange::SetRule { pattern, age_ns, reserve } => rules.set_rule(pattern, age_ns, reserve),
        IdsChange::RemoveRule { pattern } => {
            rules.rules.retain(|rule| rule.pattern != pattern);
            Ok(())
        }
    };
    changed.map_err(|text| Refusal { code: RequestErrorCode::BadFilter, text })?;
    Ok(Configuration { id_rules: rules, ..old.clone() })
}

impl Batcher {
    /// If `next` ends the limit for the ids of each topic, the topics that are at this limit keep it as a rule. Otherwise the upgrade could
    /// make the cluster refuse a running publisher.
    pub(super) fn keep_limits_of_ids(&self, next: &mut Configuration) {
        let version = self.members.configurations().newest().cluster_version;
        if !(version + 1..=next.cluster_version).contains(&ID_TIMES_SINCE) {
            return;
        }
        let producers = self.publishing.producers();
        let ids_max = producers.ids_max();
        let now_ns = self.cx.log.log_time_ns(self.cx.now_ns);
        for ids in producers.id_usage().largest_topics(ID_RULES_MAX, |_| true) {
            if ids.count >= ids_max as usize && now_ns.saturating_sub(ids.oldest_ns) < next.id_rules.age_ns {
                next.id_rules.limit_by_count(strip_later(ids.topic), ids_max);
            }
        }
    }

    pub(super) fn change_ids(&mut self, reply_to: ReplyTo, change: IdsChange<'_>) {
        let newest = self.members.configurations().newest();
        let next = match (self.check_may_change(), change_configuration(newest, change)) {
            (Err(outcome), _) => Err(outcome),
            (Ok(()), Err(Refusal { code, text })) => return self.cx.refuse(reply_to, code, &text),
            (Ok(()), Ok(next)) => {
                Ok((next != *newest).then_some(ConfigurationChange { next, description: "have changed" }))
            }
        };
        self.change_members(reply_to, "the rules for ids", next);
    }

    pub(super) fn list_ids(
        &mut self,
        ReplyTo { connection, request_id }: ReplyTo,
        limited: Option<&LimitedClient>,
    ) {
        if !self.cx.raft.is_leader() {
            return self.cx.reply(BatcherReply::NotLeader { connection });
        }
        let usage = self.publishing.producers().id_usage();
        let may_see =
            |topic: &str| limited.is_none_or(|client| client.may_read(topic) || client.may_publish(topic));
        let rules = usage.rules().rules.iter().enumerate().filter(|(_, rule)| may_see(&rule.pattern));
        let rules = rules.map(|(place, rule)| IdRuleRow {
            pattern: Cow::Borrowed(&rule.pattern),
            age_ns: rule.age_ns.unwrap_or(0),
            reserve: rule.reserve,
            count: usage.count_of_rule(place) as u64,
        });
        let now_ns = self.cx.log.log_time_ns(self.cx.now_ns);
        let topics = usage.largest_topics(ID_TOPICS_MAX, may_see).into_iter().map(|found| IdTopicRow {
            topic: Cow::Borrowed(found.topic),
            count: found.count as u64,
            oldest_age_ns: now_ns.saturating_sub(found.oldest_ns),
        });
        let reply = IdsReply {
            request_id,
            age_ns: usage.rules().age_ns,
            total: usage.rules().total,
            rules: rules.collect(),
            topics: topics.collect(),
        };
        self.cx.answer(connection, &ServerMessage::Ids(Box::new(reply)));
    }
}
