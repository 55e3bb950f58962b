//! Connects the tables with clients and clocks. The rows themselves are in `src/tables`, on a thread of their own.

mod requests;
mod timers;
