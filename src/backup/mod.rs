//! Backups and restores. [`create`] and [`update`] copy a running cluster; [`plan_restore`] and [`restore`] make a new cluster of a copy.
//!
//! A backup is a data directory that belongs to no node. So `tercet log` reads it, and a restore also accepts the directory of a stopped
//! node. The functions here return data, and print nothing. When one succeeds, all its changes are on the disk.

mod archive;
mod copy;
mod create;
mod error;
mod files;
mod history;
mod import;
mod lineage;
mod options;
mod owner;
mod plan;
mod point;
mod previous;
mod restore;
mod rules;
mod service_needs;
mod update;

pub use self::archive::{
    ArchiveNeeds, check_origins, fill_archive, find_damage, gaps_before, open_archive, visit_archive,
    write_backup_rules,
};
pub use self::copy::{LogCopy, read_options};
pub use self::create::{Backup, Progress, Source, create, read_checkpoint, update};
pub use self::error::BackupError;
pub use self::files::find_backup;
pub use self::import::import_archive;
pub use self::lineage::Lineage;
pub use self::options::RestoreOptions;
pub use self::plan::{RestorePlan, plan_restore};
pub use self::point::{NoPoint, Point, PointSearch, Until};
pub use self::previous::PreviousBackup;
pub use self::restore::{NewNode, Restored, restore, restore_to};
pub use self::rules::RulesPlan;
