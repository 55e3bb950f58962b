//! Changes of a plan that several profiles share.

use super::plan::Plan;
use tercet::agent::batcher::RetentionSettings;
use tercet::base::clock::NS_PER_MS;

/// Keeps as little as possible.
pub(super) const NO_HISTORY: RetentionSettings =
    RetentionSettings { bytes: Some(0), age_ns: None, slack_bytes: 0, slack_age_ns: None };

pub(super) const fn use_small_segments(plan: &mut Plan) {
    plan.shape.segment_bytes = 64 << 10;
}

pub(super) const fn delete_soon(plan: &mut Plan) {
    use_small_segments(plan);
    plan.shape.retention = [NO_HISTORY; 2];
}

/// Events take most of the time of a run.
pub(super) fn publish_little(plan: &mut Plan) {
    plan.publishers.truncate(2);
    for publisher in &mut plan.publishers {
        publisher.frame_events = publisher.frame_events.min(6);
        publisher.pause_ns = publisher.pause_ns.max(15 * NS_PER_MS);
    }
}
