//! Carries out the plan of a restore: writes the log, the archive and the topic lists of a new data directory. It never changes the input.
//!
//! The hard state is written last. So a repeated restore recognizes the files of an interrupted one, and replaces them.

use std::path::Path;
use std::sync::Arc;

use tercet_core::base::ids::{Incarnation, NodeId, Term};
use tercet_core::entry::{Entry, EntryView};
use tercet_core::protocol::archive::{Piece, PieceRequest};

use super::archive::{fill_archive, open_archive};
use super::directory::check_unowned;
use super::disk::BackupDisk;
use super::error::BackupError;
use super::names::log_of;
use super::new_log::{NewLog, read_options, remove_copy};
use super::owner::{copy_owner, list_missing_parents};
use super::plan::RestorePlan;
use crate::config::Settings;
use crate::lifecycle::{NodeFailure, log_options, random_incarnation};
use crate::log::hard_state::HardStateFile;
use crate::log::layout::{HARD_STATE_NAME, IDENTITY_NAME, IDENTITY_TEMPORARY, LOCK_NAME, belongs_to_archive};
use crate::log::{self, Disk, DiskError, DiskFile, Identity, LogOptions, RealDisk};

/// What a restore has found in its directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Restored {
    Now,
    /// An earlier call has restored the directory with the same plan.
    Earlier,
    /// The node has also run since then.
    EarlierAndUsed,
}

/// The new data directory, and the node that it is for.
pub struct NewNode<'a, D> {
    pub disk: D,
    pub dir: &'a Path,
    pub options: LogOptions,
    pub node_id: NodeId,
    pub incarnation: Incarnation,
}

/// Makes the data directory of a node of the planned cluster. The call can be repeated, also after it was interrupted or the node was used.
///
/// # Errors
/// The data directory is not empty, or is inside the input; or the disk fails.
pub fn restore(plan: &mut RestorePlan<BackupDisk>, settings: &Settings) -> Result<Restored, BackupError> {
    let dir = &settings.data_dir;
    check_unowned(dir)?;
    // The nearest directory that exists tells where the new one will be.
    let parent =
        std::path::absolute(dir).ok().and_then(|dir| dir.ancestors().find_map(|dir| dir.canonicalize().ok()));
    if parent.zip(plan.dir.canonicalize().ok()).is_some_and(|(parent, input)| parent.starts_with(input)) {
        return Err(BackupError::BadDirectory(format!(
            "a restore never changes {}, but the data directory is there; move its files into a subdirectory and restore from that, or \
             choose another data directory",
            plan.dir.display()
        )));
    }
    let options = log_options(settings)?;
    let node = NewNode {
        disk: RealDisk,
        dir,
        options,
        node_id: settings.node_id,
        incarnation: random_incarnation()?,
    };
    let new_parents = list_missing_parents(dir);
    let restored = restore_to(plan, &node).map_err(|error| {
        // The input can be another one when the command is repeated. If the removal fails, the first error is still the cause.
        if Identity::read(&RealDisk, dir).is_ok_and(|identity| identity.incarnation == node.incarnation) {
            let _ = remove_copy(dir);
        }
        plan.disk.check().map_or_else(BackupError::from, |()| error.into())
    })?;
    copy_owner(&plan.dir, dir, &new_parents).map_err(|error| {
        let advice = "give it to the node's user with `chown -R`";
        BackupError::Failed(format!(
            "restored {}, but cannot change its owner: {error}; {advice}",
            dir.display()
        ))
    })?;
    Ok(restored)
}

/// [`restore`] for any disk.
///
/// # Errors
/// The data directory is not empty, or the disk fails.
pub fn restore_to<D: Disk + Clone>(
    plan: &mut RestorePlan<impl Disk>,
    node: &NewNode<'_, D>,
) -> Result<Restored, NodeFailure> {
    let NewNode { ref disk, dir, node_id, incarnation, .. } = *node;
    let identity = Identity { cluster_id: plan.configuration.cluster_id, node_id, incarnation };
    let restored = find_earlier_restore(disk, dir, identity, plan.last.header.term)?;
    if restored == Restored::Now {
        let copy = copy_entries(plan, node, identity)?;
        copy_archive(plan, node)?;
        copy.finish()?;
    }
    // The topic lists of deleted events follow the hard state. An earlier call may have been interrupted here, so they are copied again.
    if restored != Restored::EarlierAndUsed {
        log::copy_deleted_lists(&plan.disk, &log_of(&plan.dir), disk, &log_of(dir), plan.first_index)?;
    }
    Ok(restored)
}

/// Looks for a restore with the same plan, whose last entry has this term. Removes what an interrupted one has copied.
fn find_earlier_restore(
    disk: &impl Disk,
    dir: &Path,
    wanted: Identity,
    last_term: Term,
) -> Result<Restored, NodeFailure> {
    let is_same = |found: Identity| Identity { incarnation: wanted.incarnation, ..found } == wanted;
    if !Identity::read(disk, dir).is_ok_and(is_same) {
        return Ok(Restored::Now);
    }
    let path = dir.join(HARD_STATE_NAME);
    let (_, hard_state) = HardStateFile::open(disk, &path, false)?;
    if hard_state.start.count > 0 {
        return Ok(Restored::EarlierAndUsed);
    }
    if hard_state.term >= last_term {
        // The earlier call may have been killed before its last sync.
        disk.open(&path, false)?.sync_data()?;
        return Ok(Restored::Earlier);
    }

    let _lock = disk.lock(&dir.join(LOCK_NAME), true)?;
    remove_files(disk, &log_of(dir))?;
    // With this name, the directory looks like an unfinished `format`, whose remaining files the next `format` replaces.
    disk.rename(&dir.join(IDENTITY_NAME), &dir.join(IDENTITY_TEMPORARY))?;
    Ok(Restored::Now)
}

/// Removes all files of a log and its archive. The directories stay.
fn remove_files(disk: &impl Disk, dir: &Path) -> Result<(), DiskError> {
    for name in disk.list(dir)? {
        if belongs_to_archive(&name) {
            remove_files(disk, &dir.join(name))?;
        } else {
            disk.remove(&dir.join(name))?;
        }
    }
    Ok(())
}

/// Formats the new directory, copies the entries up to the point, and appends the new cluster's first configuration.
fn copy_entries<D: Disk + Clone>(
    plan: &mut RestorePlan<impl Disk>,
    node: &NewNode<'_, D>,
    identity: Identity,
) -> Result<NewLog<D>, NodeFailure> {
    let mut copy = None::<NewLog<D>>;
    let mut add = |view: &EntryView<'_>| {
        let entry = Entry::decode(view.bytes()).map_err(|error| NodeFailure::Damaged(error.to_string()))?;
        let copy = match &mut copy {
            Some(copy) => copy,
            None => {
                let checkpoint = plan.checkpoint.take();
                copy.insert(NewLog::create(
                    node.disk.clone(),
                    node.dir,
                    identity,
                    node.options,
                    &entry,
                    checkpoint,
                )?)
            }
        };
        copy.append(entry)
    };

    let last = plan.last.header.index;
    let mut added = Ok(());
    let mut is_complete = false;
    let verified = log::verify(&plan.disk, &plan.dir, &read_options(), &mut |entry, _| {
        if added.is_ok() && entry.header().index <= last {
            added = add(entry);
            is_complete = entry.header().index == last;
        }
    });
    added?;
    // Damage after the point does no harm.
    if !is_complete {
        verified?;
    }
    let mut copy = copy.ok_or_else(|| NodeFailure::Unusable("the log is empty".to_owned()))?;
    copy.append(plan.first_entry.clone())?;
    assert!(is_complete, "the new cluster's first entry continues only the log up to the point");
    Ok(copy)
}

/// Copies the kept events from before the log's start.
fn copy_archive<D: Disk + Clone>(
    plan: &mut RestorePlan<impl Disk>,
    node: &NewNode<'_, D>,
) -> Result<(), NodeFailure> {
    let Some(input) = &mut plan.archive else { return Ok(()) };
    let rules = Arc::clone(&plan.configuration.archive);
    let mut archive = open_archive(node.disk.clone(), node.dir, rules, &plan.configuration.history)?;
    fill_archive(&mut archive, plan.log_start, |_, request| {
        // The new rules have another index than the input's rules from which they are derived. So each archive gets the index that it
        // knows.
        let piece = input.read_piece(PieceRequest { rules_index: input.rules().index, ..request })?;
        Ok(Some(Piece { rules_index: request.rules_index, ..piece }))
    })
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use tercet_core::base::ids::{Incarnation, NodeId, Term};
    use tercet_core::entry::{SealContext, encode_configuration};

    use super::{BackupDisk, BackupError, NewLog, Restored, read_options, restore};
    use crate::backup::new_log::remove_copy;
    use crate::backup::options::RestoreOptions;
    use crate::backup::plan::plan_restore;
    use crate::config::{NodeAddresses, Settings};
    use crate::lifecycle::NO_NODE;
    use crate::log::hard_state::HardStateFile;
    use crate::log::layout::HARD_STATE_NAME;
    use crate::log::{Disk, Identity, RealDisk, StoredHardState};

    /// Settings with `dir/new` as data directory, and a backup of release 0.5 with two entries that only lacks its end.
    fn unfinished_backup(dir: &Path, name: &str) -> (Settings, NewLog) {
        let at = "127.0.0.1:9001".parse::<tercet_core::base::address::Address>().unwrap();
        let own = NodeAddresses { id: NodeId(1), client: at.clone(), peer: at };
        let settings = Settings::with_defaults("test", own.id, dir.join("new"), &[own]);
        let configuration = settings.first_configuration(settings.cluster_id());
        let first = encode_configuration(&SealContext::FIRST, &configuration).unwrap();
        let header = first.header();
        let context = SealContext {
            term: Term(1),
            index: header.index.next(),
            prev_chain: first.chain(),
            base_offset: header.base_offset,
            log_time_ns: header.log_time_ns,
            timestamp_unix_ns: header.timestamp_unix_ns,
        };
        let second = encode_configuration(&context, &configuration).unwrap();
        let identity =
            Identity { cluster_id: settings.cluster_id(), node_id: NO_NODE, incarnation: Incarnation(1) };
        let mut copy =
            NewLog::create(RealDisk, &dir.join(name), identity, read_options(), &first, None).unwrap();
        copy.append(first).unwrap();
        copy.append(second).unwrap();
        copy.flush().unwrap();
        (settings, copy)
    }

    fn run(settings: &Settings, input: &Path) -> Result<Restored, BackupError> {
        let wanted = settings.first_configuration(settings.cluster_id());
        restore(&mut plan_restore(&BackupDisk::Real, input, wanted, &RestoreOptions::default())?, settings)
    }

    #[test]
    fn restore_can_be_repeated() {
        let dir = tempfile::tempdir().unwrap();
        let (settings, copy) = unfinished_backup(dir.path(), "copy");
        copy.finish().unwrap();
        let restore = || run(&settings, &dir.path().join("copy")).unwrap();
        assert_eq!([restore(), restore()], [Restored::Now, Restored::Earlier]);
        // `restore` writes the final hard state last.
        let path = settings.data_dir.join(HARD_STATE_NAME);
        let unused = StoredHardState::default();
        std::fs::remove_file(&path).unwrap();
        HardStateFile::create(&RealDisk, &path, &unused).unwrap();
        std::fs::create_dir(settings.data_dir.join("group-0/archive")).unwrap();
        let left = settings.data_dir.join("group-0/archive/left");
        std::fs::write(&left, "").unwrap();
        assert_eq!(restore(), Restored::Now, "after an interruption");
        assert!(!left.exists());
        assert_eq!(restore(), Restored::Earlier);
    }

    #[test]
    fn interrupted_backup_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        for is_complete in [false, true] {
            let name = format!("copy-{is_complete}");
            let (settings, copy) = unfinished_backup(dir.path(), &name);
            let input = dir.path().join(name);
            if is_complete {
                copy.finish().unwrap();
            } else {
                drop(copy);
            }
            let restored = run(&settings, &input);
            assert_eq!(restored.is_ok(), is_complete, "{restored:?}");
            std::fs::write(input.join("notes"), "of the user").unwrap();
            remove_copy(&input).unwrap();
            let left = RealDisk.list(&input).unwrap();
            assert_eq!(left, ["notes"]);
        }
    }
}
