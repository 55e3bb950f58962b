use std::time::Duration;

use tercet_core::base::prng::Prng;

use super::Group;
use crate::kafka::wire::response::{Joined, Member};
use crate::kafka::wire::{Caller, Code, Join};

const SESSION_MS: u64 = 1000;
const REBALANCE_MS: u64 = 3000;

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

const fn caller(member_id: &str, generation: i32) -> Caller<'_> {
    Caller { group: "g", generation, member_id, instance_id: None }
}

fn request<'a>(caller: Caller<'a>, protocols: &[&'a str]) -> Join<'a> {
    Join {
        caller,
        session_timeout_ms: SESSION_MS as i32,
        rebalance_timeout_ms: REBALANCE_MS as i32,
        protocol_type: "consumer",
        protocols: protocols.iter().map(|name| (*name, name.as_bytes())).collect(),
        asks_for_id: false,
    }
}

fn named(id: &str) -> Member {
    Member { id: id.to_owned(), ..Member::default() }
}

/// The member `a`, with generation 1.
fn stable_group() -> Group {
    let mut group = Group::default();
    group.join(&request(caller("", -1), &["sticky", "range"]), named("a"), ms(0)).unwrap();
    assert_eq!(group.sync(&caller("a", 1), &[("a", b"all")], ms(0)), Ok(Some(b"all".to_vec())));
    group
}

#[test]
fn second_member_gets_its_assignment() {
    let mut group = stable_group();
    assert_eq!(
        group.join(&request(caller("", -1), &["other"]), named("c"), ms(1)),
        Err(Code::InconsistentGroupProtocol)
    );
    group.join(&request(caller("", -1), &["range"]), named("b"), ms(1)).unwrap();
    assert_eq!(group.poll_join(&caller("b", -1)), Ok(None));
    assert_eq!(group.heartbeat(&caller("a", 1), ms(2)), Err(Code::RebalanceInProgress));
    assert_eq!(
        group.check_commit(&caller("a", 1), ms(2)),
        Ok(()),
        "it commits before it gives up its topics"
    );
    group.join(&request(caller("a", -1), &["sticky", "range"]), named("unused"), ms(3)).unwrap();
    let [a, b] = ["a", "b"].map(|id| group.poll_join(&caller(id, -1)).unwrap().unwrap());
    assert_eq!(
        (a.generation, &*a.protocol, &*b.leader_id, a.members.len(), b.members.len()),
        (2, "range", "a", 2, 0)
    );
    assert_eq!(group.sync(&caller("b", 2), &[], ms(4)), Ok(None));
    assert_eq!(group.check_commit(&caller("b", 2), ms(4)), Err(Code::RebalanceInProgress));
    group.sync(&caller("a", 2), &[("b", b"1"), ("a", b"2")], ms(5)).unwrap();
    assert_eq!(group.sync(&caller("b", 2), &[], ms(5)), Ok(Some(b"1".to_vec())));
    assert_eq!(group.check_commit(&caller("a", 1), ms(6)), Err(Code::IllegalGeneration));
    assert_eq!(group.check_commit(&caller("", -1), ms(6)), Err(Code::UnknownMemberId));
}

#[test]
fn member_that_never_joins_is_removed() {
    let mut group = stable_group();
    group.join(&request(caller("", -1), &["range"]), named("b"), ms(0)).unwrap();
    for now in (0..REBALANCE_MS).step_by(100).map(ms) {
        assert_eq!(
            (group.tick(now), group.heartbeat(&caller("a", 1), now)),
            (false, Err(Code::RebalanceInProgress))
        );
    }
    assert!(group.tick(ms(REBALANCE_MS)));
    assert_eq!(group.poll_join(&caller("b", -1)).unwrap().unwrap().leader_id, "b");
    assert_eq!(group.heartbeat(&caller("a", 1), ms(REBALANCE_MS)), Err(Code::UnknownMemberId));
}

#[test]
fn instance_replaces_its_earlier_member() {
    let mut group = Group::default();
    let instance = |id| Caller { instance_id: Some("host"), ..caller(id, 2) };
    for id in ["old", "new"] {
        group.join(&request(instance(""), &["range"]), named(id), ms(0)).unwrap();
    }
    assert_eq!(
        ["old", "new"].map(|id| group.heartbeat(&instance(id), ms(1))),
        [Err(Code::FencedInstanceId), Ok(())]
    );
    assert_eq!((group.leave(&instance(""), ms(2)), group.is_empty()), (Ok(()), true));
}

#[test]
fn instance_restarts_without_a_rebalance() {
    let mut group = Group::default();
    let instance = |id| Caller { instance_id: Some("host"), ..caller(id, 1) };
    let join = |subscription| Join { protocols: vec![("range", subscription)], ..request(instance(""), &[]) };
    // A version, the topic `t`, and the rest.
    group.join(&join(b"\0\0\0\0\0\x01\0\x01t owns t"), named("old"), ms(0)).unwrap();
    group.sync(&instance("old"), &[("old", b"t")], ms(0)).unwrap();
    group.join(&join(b"\0\0\0\0\0\x01\0\x01t"), named("new"), ms(1)).unwrap();
    let joined = group.poll_join(&instance("new")).unwrap().unwrap();
    assert_eq!((joined.generation, &*joined.leader_id, joined.members.len()), (1, "old", 0));
    assert_eq!(group.sync(&instance("new"), &[], ms(1)), Ok(Some(b"t".to_vec())));
    group.join(&join(b"\0\0\0\0\0\x01\0\x01u"), named("other topic"), ms(2)).unwrap();
    assert_eq!(group.poll_join(&instance("other topic")).unwrap().unwrap().generation, 2);
}

enum Step {
    Join,
    WaitForOthers,
    Sync(Joined),
    /// With its generation, and its assignment: its place in the group, and the number of members.
    Work(i32, Vec<u8>),
}

/// A client that follows the protocol.
struct Client {
    id: String,
    step: Step,
}

impl Client {
    fn act(&mut self, group: &mut Group, now: Duration) -> Result<(), Code> {
        match &self.step {
            Step::Join => {
                let newcomer = named(&format!("{now:?}"));
                self.id = group.join(&request(caller(&self.id, -1), &["range"]), newcomer, now)?;
                self.step = Step::WaitForOthers;
            }
            Step::WaitForOthers => {
                self.step = group.poll_join(&caller(&self.id, -1))?.map_or(Step::WaitForOthers, Step::Sync)
            }
            Step::Sync(Joined { generation, members, .. }) => {
                let shares: Vec<_> =
                    (0..members.len()).map(|place| [place as u8, members.len() as u8]).collect();
                let all: Vec<_> =
                    members.iter().zip(&shares).map(|(member, share)| (&*member.id, &share[..])).collect();
                if let Some(share) = group.sync(&caller(&self.id, *generation), &all, now)? {
                    self.step = Step::Work(*generation, share);
                }
            }
            Step::Work(generation, _) => group.heartbeat(&caller(&self.id, *generation), now)?,
        }
        Ok(())
    }
}

#[test]
fn members_settle_after_crashes_and_pauses() {
    for seed in 0..200 {
        let mut prng = Prng::new(seed);
        let mut group = Group::default();
        let new_client = || Client { id: String::new(), step: Step::Join };
        let mut clients: Vec<_> = (0..prng.between(1, 5)).map(|_| new_client()).collect();
        let mut now = 0;
        for round in 0..3000 {
            let has_faults = round < 1000;
            now += if has_faults && prng.chance(10_000) { prng.between(1, 2 * SESSION_MS) } else { 10 };
            group.tick(ms(now));
            let place =
                if has_faults { prng.below(clients.len() as u64) as usize } else { round % clients.len() };
            let client = &mut clients[place];
            if has_faults && prng.chance(30_000) {
                if prng.chance(500_000) {
                    let _ = group.leave(&caller(&client.id, -1), ms(now));
                }
                *client = new_client();
            }
            match client.act(&mut group, ms(now)) {
                Ok(()) => {}
                Err(Code::UnknownMemberId) => *client = new_client(),
                Err(_) => client.step = Step::Join,
            }
            // Members that can commit at the same time never have the same share.
            let mut shares: Vec<&[u8]> = Vec::new();
            for client in &clients {
                if let Step::Work(generation, share) = &client.step
                    && *generation == group.generation
                {
                    assert!(!share.is_empty() && !shares.contains(&&share[..]), "seed {seed}");
                    shares.push(share);
                }
            }
            let is_settled = shares.len() == clients.len()
                && shares.iter().all(|share| usize::from(share[1]) == clients.len());
            assert!(round < 2500 || is_settled, "seed {seed}: {group:?}");
        }
    }
}
