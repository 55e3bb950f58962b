//! The tests of `cargo test` besides the unit tests: real nodes, and rules for the repository. They need no other program than
//! Cargo and a shell.

mod batches;
mod bindings;
// The tests of the examples run here, which saves linking other programs.
#[allow(dead_code)]
#[path = "../../tools/examples/book.rs"]
mod book;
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
#[allow(dead_code)]
#[path = "../../tools/examples/ledger.rs"]
mod ledger;
mod losses;
mod order_book;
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
