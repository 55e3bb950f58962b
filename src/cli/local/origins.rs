//! Warns of archive files that somebody has copied into a data directory or a backup. It only reads the directory, and prints to
//! stderr.
//!
//! An archive file doesn't name its cluster, so a copied file can have the events of another cluster or history. To recognize such
//! files, a node or backup keeps a *mark*, an empty file, for each archive file of known origin.
//!
//! `Marks::check` reports the files without a mark. `Marks::check_adoption` reports an archive that has files but no marks at all, as
//! release 0.4 writes it. Neither call creates a mark.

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
