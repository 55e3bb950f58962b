//! The tests of `cargo test` besides the unit tests: real nodes, and rules for the repository. They need no other program than
//! Cargo and a shell.

mod batches;
mod bindings;
#[path = "../certificates/mod.rs"]
mod certificates;
#[path = "../cluster/mod.rs"]
mod cluster;
mod commands;
mod consumers;
mod endings;
#[path = "../files/mod.rs"]
mod files;
mod layers;
// Its test runs here, which saves linking another program.
#[allow(dead_code)]
#[path = "../../tools/examples/ledger.rs"]
mod ledger;
mod losses;
mod replays;
mod retries;
mod selections;
mod service_node;
mod service_script;
mod service_tests;
mod states;
mod takeovers;
mod tidy;
mod waiting;
