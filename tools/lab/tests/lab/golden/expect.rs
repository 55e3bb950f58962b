//! The command `expect`. It fails the test if the expectation does not hold, also while new output is recorded.
//!
//! `expect n1 leader` (any role, or `down`), `expect n1 term 4`, `expect n1 commit 3`, `expect n1 log 1 2 4` (terms),
//! `expect n1 follows n2` or `nobody`, `expect n1 voted n2` or `nobody`, `expect n1 unconfirmed 3@t2` or `nothing`,
//! `expect n1 has x=1`, `expect n1 lacks x=1`, `expect committed x=1`, `expect uncommitted x=1`,
//! `expect n1 voters 1,2,3`, `expect nobody leads`.

use tercet::raft::Role;

use super::commands::node;
use super::log::{Contents, Slot};
use super::words;
use super::world::World;

pub fn check(world: &World, args: &[&str]) -> Result<(), String> {
    match args {
        ["committed", event] => expect_equal("committed", is_committed(world, event), true),
        ["uncommitted", event] => expect_equal("committed", is_committed(world, event), false),
        ["nobody", "leads"] => {
            let mut up = world.nodes.iter().filter_map(|(id, node)| Some((id, node.raft.as_ref()?)));
            match up.find(|(_, raft)| raft.role() == Role::Leader) {
                Some((id, _)) => Err(format!("n{id} leads")),
                None => Ok(()),
            }
        }
        [id, rest @ ..] => check_node(world, node(id)?, rest),
        [] => Err("expect what?".to_owned()),
    }
}

fn check_node(world: &World, id: u16, args: &[&str]) -> Result<(), String> {
    if args == ["down"] {
        return expect_equal("down", world.nodes.get(&id).is_some_and(|node| node.raft.is_none()), true);
    }
    let raft = world.raft(id)?;
    let has = |event: &str| world.nodes[&id].log.slots.iter().any(|slot| is_event(slot, event));
    let nobody = || "nobody".to_owned();
    match args {
        ["term", term] => expect_equal("term", raft.term().to_string(), (*term).to_owned()),
        ["commit", index] => expect_equal("commit", raft.commit_index().to_string(), (*index).to_owned()),
        ["follows", of] => {
            expect_equal("follows", raft.leader().map_or_else(nobody, |n| format!("n{n}")), (*of).to_owned())
        }
        ["voted", of] => {
            let vote = raft.hard_state().voted_for;
            expect_equal("voted", vote.map_or_else(nobody, |n| format!("n{n}")), (*of).to_owned())
        }
        ["unconfirmed", tail] => {
            let now = raft.unconfirmed_tail().map_or("nothing".to_owned(), words::entry);
            expect_equal("unconfirmed", now, (*tail).to_owned())
        }
        ["log", terms @ ..] => {
            let slots = &world.nodes[&id].log.slots;
            let now: Vec<String> = slots.iter().map(|slot| slot.term.to_string()).collect();
            expect_equal("log", now.join(" "), terms.join(" "))
        }
        ["voters", ids] => {
            let now: Vec<String> = raft.membership().voters().iter().map(ToString::to_string).collect();
            expect_equal("voters", now.join(","), (*ids).to_owned())
        }
        ["has", event] => expect_equal("has it", has(event), true),
        ["lacks", event] => expect_equal("has it", has(event), false),
        [role] => expect_equal("role", words::role(raft.role()), *role),
        _ => Err("expect what?".to_owned()),
    }
}

fn is_event(slot: &Slot, event: &str) -> bool {
    matches!(&slot.contents, Contents::Event(word) if word == event)
}

fn is_committed(world: &World, event: &str) -> bool {
    world.committed.values().any(|slot| is_event(slot, event))
}

fn expect_equal<T: PartialEq + std::fmt::Display>(what: &str, actual: T, expected: T) -> Result<(), String> {
    if actual == expected { Ok(()) } else { Err(format!("{what}: expected '{expected}', is '{actual}'")) }
}
