//! The retention settings in force: for each setting the largest value among this node and the connected voters. So the
//! settings file of one node never deletes what another one keeps.
//!
//! A voter that restarts must still count, but a dead one could fill the disks of the others. So an absent voter counts for 30 seconds.

use tercet_core::base::clock::NS_PER_S;
use tercet_core::base::ids::{NodeId, StartId};
use tercet_core::base::units::{duration_text, size_text};

use crate::agent::batcher::peers::PeerRetention;
use crate::protocol::peer::RetentionSettings;

/// A voter counts for this long after its last message, so that nothing is deleted because it restarts.
const ABSENCE_NS_MAX: u64 = 30 * NS_PER_S;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VoterSettings {
    Known(RetentionSettings),
    /// It will send them, or has just gone down.
    Expected,
    /// It is down.
    Ignored,
}

/// This node's connection to a voter.
#[derive(Clone, Copy)]
pub struct VoterLink {
    /// The start of the voter's process.
    pub start: StartId,
    pub linked_ns: u64,
}

/// Decides whether a voter's settings count. `sent` is its last report, and `started_ns` is when this node started.
pub fn judge_voter(
    sent: Option<PeerRetention>,
    link: Option<VoterLink>,
    started_ns: u64,
    now_ns: u64,
) -> VoterSettings {
    let is_recent = |at_ns: u64| now_ns < at_ns + ABSENCE_NS_MAX;
    let sent = sent.filter(|sent| link.is_none_or(|link| link.start == sent.start));
    match (sent, link) {
        (Some(sent), _) if is_recent(sent.received_ns) => VoterSettings::Known(sent.settings),
        (_, Some(link)) if is_recent(link.linked_ns) => VoterSettings::Expected,
        (None, None) if is_recent(started_ns) => VoterSettings::Expected,
        _ => VoterSettings::Ignored,
    }
}

struct ShownSetting {
    name: &'static str,
    value: String,
}

/// The name and the value of each setting.
fn describe(settings: &RetentionSettings) -> [ShownSetting; 4] {
    let shown = |value: Option<String>| value.unwrap_or_else(|| "not set".to_owned());
    [
        ShownSetting { name: "log.retention_bytes", value: shown(settings.bytes.map(size_text)) },
        ShownSetting { name: "log.retention_age", value: shown(settings.age_ns.map(duration_text)) },
        ShownSetting { name: "log.retention_slack_bytes", value: size_text(settings.slack_bytes) },
        ShownSetting {
            name: "log.retention_slack_age",
            value: shown(settings.slack_age_ns.map(duration_text)),
        },
    ]
}

/// Names the settings that differ, with the value of each node and the one in force. Empty if all are equal.
pub fn describe_differences(voters: &[(NodeId, RetentionSettings)], in_force: &RetentionSettings) -> String {
    let voters: Vec<_> = voters.iter().map(|(node, settings)| (node, describe(settings))).collect();
    let mut differences = Vec::new();
    for (at, ShownSetting { name, value: largest }) in describe(in_force).into_iter().enumerate() {
        if voters.iter().any(|(_, values)| values[at].value != largest) {
            let nodes: Vec<String> =
                voters.iter().map(|(node, values)| format!("node {node}: {}", values[at].value)).collect();
            differences.push(format!("{name} is {largest} for the whole cluster ({})", nodes.join(", ")));
        }
    }
    differences.join("; ")
}

#[cfg(test)]
mod tests {
    use tercet_core::base::clock::NS_PER_S;
    use tercet_core::base::ids::{NodeId, StartId};

    use super::{ABSENCE_NS_MAX, PeerRetention, VoterLink, VoterSettings, describe_differences, judge_voter};
    use crate::protocol::peer::RetentionSettings;

    const fn start(count: u64) -> StartId {
        StartId { count, nonce: 7 }
    }

    const fn keep(gib: u64) -> RetentionSettings {
        RetentionSettings { bytes: Some(gib << 30), age_ns: None, slack_bytes: 0, slack_age_ns: None }
    }

    #[test]
    fn voter_counts_while_it_is_connected_or_restarts() {
        let sent = Some(PeerRetention { start: start(1), settings: keep(1), received_ns: 100 });
        let linked = |count, linked_ns| Some(VoterLink { start: start(count), linked_ns });
        let soon = 100 + ABSENCE_NS_MAX - 1;
        let late = 100 + ABSENCE_NS_MAX;
        assert_eq!(judge_voter(sent, linked(1, 0), 0, soon), VoterSettings::Known(keep(1)));
        assert_eq!(judge_voter(sent, None, 0, soon), VoterSettings::Known(keep(1)), "it may be restarting");
        assert_eq!(judge_voter(sent, None, 0, late), VoterSettings::Ignored, "it is down");
        assert_eq!(
            judge_voter(sent, linked(1, 0), 0, late),
            VoterSettings::Ignored,
            "the connection is dead"
        );
        assert_eq!(
            judge_voter(sent, linked(1, 200), 0, late),
            VoterSettings::Expected,
            "it is connected again"
        );
        assert_eq!(
            judge_voter(sent, linked(2, 200), 0, soon),
            VoterSettings::Expected,
            "it has other settings now"
        );
    }

    #[test]
    fn new_leader_waits_for_settings_of_voters() {
        let soon = 50 + ABSENCE_NS_MAX - 1;
        let late = 50 + ABSENCE_NS_MAX;
        let linked = Some(VoterLink { start: start(1), linked_ns: 60 });
        assert_eq!(judge_voter(None, None, 50, soon), VoterSettings::Expected, "it may still connect");
        assert_eq!(judge_voter(None, None, 50, late), VoterSettings::Ignored);
        assert_eq!(judge_voter(None, linked, 50, late), VoterSettings::Expected);
    }

    #[test]
    fn largest_value_is_in_force_and_differences_are_named() {
        let aged = RetentionSettings { age_ns: Some(3600 * NS_PER_S), ..keep(10) };
        let voters = [(NodeId(1), keep(1)), (NodeId(2), aged)];
        let in_force = keep(1).max(aged);
        assert_eq!(in_force, keep(10));
        assert_eq!(
            describe_differences(&voters, &in_force),
            "log.retention_bytes is 10GiB for the whole cluster (node 1: 1GiB, node 2: 10GiB); log.retention_age is not set \
             for the whole cluster (node 1: not set, node 2: 1h)"
        );
        assert_eq!(describe_differences(&[(NodeId(1), aged), (NodeId(2), aged)], &aged), "");
        assert_eq!(keep(1).max(RetentionSettings::default()), RetentionSettings::default());
    }
}
