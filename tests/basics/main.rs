//! The tests of `cargo test` besides the unit tests: real nodes, the released API, and rules for the repository. They need no
//! other program than Cargo and a shell.

mod batches;
#[path = "../certificates/mod.rs"]
mod certificates;
#[path = "../cluster/mod.rs"]
mod cluster;
mod commands;
mod consumers;
#[path = "../files/mod.rs"]
mod files;
mod layers;
mod losses;
mod released_api;
mod selections;
mod states;
mod takeovers;
mod tidy;
mod waiting;
