//! Backups and restores. [`back_up`] copies a running cluster; [`plan_restore`] and [`restore`] make a new cluster of a copy.
//!
//! A backup consists of *objects*, which never change, and one small *manifest*, which is written last (decision 0015). Both are in a
//! [`Store`]: a directory, or a bucket. [`BackupDisk`] shows them as the files of a data directory that belongs to no node. So the same code
//! reads a backup, the directory of a stopped node, and a backup of release 0.5 or earlier.
//!
//! The functions here return data, and print nothing. When one succeeds, all its changes are durable.

mod archive;
mod claim;
mod create;
mod directory;
mod disk;
mod downloads;
mod error;
mod history;
mod import;
mod input;
mod kept;
mod lineage;
mod log_builder;
mod manifest;
mod names;
mod new_log;
mod old;
mod options;
mod owner;
mod part_header;
mod plan;
mod point;
mod released;
mod restore;
mod rules;
mod service_needs;
mod store;
mod target;
mod tree;
mod uploads;

pub use self::archive::{
    ArchiveNeeds, check_origins, fill_archive, find_damage, gaps_before, open_archive, visit_archive,
    write_backup_rules,
};
pub use self::create::{Backup, Progress, Source, back_up, read_checkpoint};
pub use self::directory::DirectoryStore;
pub use self::disk::BackupDisk;
pub use self::error::BackupError;
pub use self::import::import_archive;
pub use self::input::Input;
pub use self::lineage::Lineage;
pub use self::manifest::{LAYOUTS, MANIFEST_NAME, Manifest};
pub use self::new_log::{NewLog, read_options};
pub use self::options::RestoreOptions;
pub use self::plan::{RestorePlan, plan_restore};
pub use self::point::{NoPoint, Point, PointSearch, Until};
pub use self::restore::{NewNode, Restored, restore, restore_to};
pub use self::rules::RulesPlan;
pub use self::store::{Listed, Listing, Store, StoreError, Tag, Versioned};
pub use self::target::Mode;
