//! `GET /v1/topics`: one page of the list of topics. Further requests reuse the cluster's last answer for a few seconds.

use std::time::Instant;

use parking_lot::Mutex;
use serde_json::Value;
use tercet_client::{Cluster, Error, TopicStatus};
use tercet_ops::health::lists::topics_json;

use super::error::WebError;
use super::overview::SHARED_FOR;
use super::parameters::Parameters;

const COUNT_DEFAULT: usize = 1_000;
const COUNT_MAX: usize = 100_000;

struct Answer {
    at: Instant,
    filter: String,
    /// The topics, and a warning if the list can be incomplete.
    topics: Result<Vec<TopicStatus>, Error>,
}

/// Caches the latest answer. The lock is held during the whole request, so that only one list of perhaps a million topics is in memory.
#[derive(Default)]
pub struct Topics {
    last: Mutex<Option<Answer>>,
}

impl Topics {
    pub fn list(&self, mut parameters: Parameters, cluster: &Cluster) -> Result<Value, WebError> {
        let filter = parameters.take("topic").unwrap_or_default();
        let after = parameters.take("after");
        let count = parameters.take_number("count")?.unwrap_or(COUNT_DEFAULT);
        let suffix = parameters.take("suffix").unwrap_or_default();
        parameters.finish()?;
        if !(1..=COUNT_MAX).contains(&count) {
            return Err(WebError::bad_input(format!("bad count '{count}': use 1 to {COUNT_MAX}")));
        }

        let mut last = self.last.lock();
        // An outdated answer is dropped before the new answer is fetched.
        last.take_if(|last| last.filter != filter || last.at.elapsed() >= SHARED_FOR);
        let answer = last.get_or_insert_with(|| Answer {
            topics: cluster.topics(&filter),
            at: Instant::now(),
            filter,
        });

        let topics = answer.topics.as_ref().map_err(Error::clone)?;
        let start = after.map_or(0, |after| topics.partition_point(|topic| topic.name <= after));
        let topics = &topics[start..];
        let mut topics = topics.iter().filter(|topic| topic.name.ends_with(&suffix));
        let mut json = topics_json(topics.by_ref().take(count));
        json["has_more"] = topics.next().is_some().into();
        Ok(json)
    }
}
