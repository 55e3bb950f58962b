//! Which rule of recovery applies to a disk.

use std::path::Path;

use crate::sim::disk::SimDisk;
use crate::sim::node::shape::{DATA_DIR, Shape};
use tercet::log;
use tercet::log::recovery_rules::{Found, Standing};

/// Name of a row of recovery's table; `None` if the entry is accepted or needs another version of the software.
const fn row_name(standing: Standing, found: Found) -> Option<&'static str> {
    Some(match (standing, found) {
        (_, Found::Whole | Found::Unsupported) => return None,
        (Standing::Durable, Found::Stale) => "row_durable_stale",
        (Standing::Durable, Found::DamagedBody) => "row_durable_damaged_body",
        (Standing::Durable, Found::DamagedHeader) => "row_durable_damaged_header",
        (Standing::Durable, Found::Hole | Found::Blank | Found::Leftover) => "row_durable_zeros",
        (Standing::Durable, Found::EndOfFile) => "row_durable_no_room",
        (Standing::Durable, Found::Unreadable) => "row_durable_unreadable",
        (Standing::Unproven, Found::Stale) => "row_unproven_stale",
        (Standing::Unproven, Found::DamagedBody) => "row_unproven_damaged_body",
        (Standing::Unproven, Found::DamagedHeader) => "row_unproven_damaged_header",
        (Standing::Unproven, Found::Hole) => "row_unproven_hole",
        (Standing::Unproven, Found::Blank) => "row_unproven_blank",
        (Standing::Unproven, Found::Leftover) => "row_unproven_leftover",
        (Standing::Unproven, Found::EndOfFile) => "row_unproven_no_room",
        (Standing::Unproven, Found::Unreadable) => "row_unproven_unreadable",
    })
}

/// The row of recovery's table that ends the recovery of this disk.
#[must_use]
pub fn recovery_row(disk: &SimDisk, shape: &Shape) -> Option<&'static str> {
    let copy = disk.snapshot(0);
    let (standing, found) = log::find_last_row(&copy, Path::new(DATA_DIR), &shape.log_options())?;
    row_name(standing, found)
}
