//! The forms in which people and scripts write and read events, rows, transactions, places and numbers. The commands and HTTP share them,
//! so both accept and print the same.

pub mod call;
pub mod json;
pub mod place;
pub mod print;
pub mod rows;
pub mod show;
pub mod transaction;
pub mod values;
