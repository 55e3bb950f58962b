//! Commands and programs with real nodes. These tests mostly wait, so they share one program, which runs several at a time.

mod applications;
mod batches;
mod calls;
#[path = "../certificates/mod.rs"]
mod certificates;
mod cli;
#[path = "../cluster/mod.rs"]
mod cluster;
#[path = "../files/mod.rs"]
mod files;
#[path = "../needs/mod.rs"]
mod needs;
mod programs;
mod second_site;
mod services;
mod shared_memory;
mod transactions;
mod workers;
