//! The requests that show and change how long ids last. The rules are in the configuration, so they change like the members.

use std::borrow::Cow;

use tercet_core::base::limits::IDS_MAX;
use tercet_core::entry::Configuration;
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
    let mut ids_max = old.ids_max;
    let changed = match change {
        IdsChange::Defaults { ids_max: wanted, .. } if wanted > IDS_MAX => {
            Err(format!("a topic without a rule can have at most {IDS_MAX} ids"))
        }
        IdsChange::Defaults { age_ns, ids_max: wanted, total } => {
            ids_max = if wanted == 0 { ids_max } else { wanted };
            rules.set_defaults(age_ns, total)
        }
        IdsChange::SetRule { pattern, age_ns, reserve } => rules.set_rule(pattern, age_ns, reserve),
        IdsChange::RemoveRule { pattern } => {
            rules.rules.retain(|rule| rule.pattern != pattern);
            Ok(())
        }
    };
    changed.map_err(|text| Refusal { code: RequestErrorCode::BadFilter, text })?;
    Ok(Configuration { ids_max, id_rules: rules, ..old.clone() })
}

impl Batcher {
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
            age_ns: rule.age_ns,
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
