//! The warning of archive files that somebody has copied into a data directory or a backup.
//!
//! An archive file doesn't name its cluster, so a copied file can have the events of another cluster or history.

use std::path::Path;

use crate::archive::Marks;
use crate::cli::terminal::output::print_stderr;
use crate::log::RealDisk;
use crate::log::layout::group_dir;
use crate::node::GROUP;

pub fn warn_of_copied_files(data_dir: &Path) {
    let marks = Marks::new(&RealDisk, &group_dir(data_dir, GROUP));
    for warning in marks.check().into_iter().chain(marks.check_adoption()) {
        print_stderr(format_args!("warning: {warning}"));
    }
}
