//! Backups of release 0.5 and earlier, which are plain data directories. The first update *adopts* their files as objects.
//!
//! An update of those releases has made the new log in `update`, and has moved the old one to `update.old` for a moment. A killed one can
//! have left both. Previous backups are in the subdirectories `previous-N`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use tercet_core::base::bytes::ByteReader;

use super::kept::next_number;
use super::manifest::{Contents, Manifest, Object};
use super::names::{log_of, parse_previous_name};
use super::store::{Listing, Store, StoreError};
use crate::log::Identity;
use crate::log::layout::{HARD_STATE_NAME, IDENTITY_NAME};

const REPLACED_NAME: &str = "update.old";
/// With this file, `update.old` is not to be kept.
const OBSOLETE_NAME: &str = "obsolete";

fn is_in_backup(name: &str) -> bool {
    [IDENTITY_NAME, HARD_STATE_NAME].contains(&name) || Path::new(name) == log_of(Path::new(""))
}

/// Whether those releases have used this name in the backup's directory, apart from `previous-N`.
pub(super) fn is_reserved(name: &str) -> bool {
    is_in_backup(name) || ["update", REPLACED_NAME, "pruned"].contains(&name)
}

/// The directory to read: this one, or its subdirectory with the old backup if an update was killed while it exchanged the logs.
pub(super) fn find_backup(dir: &Path) -> PathBuf {
    let replaced = dir.join(REPLACED_NAME);
    let is_moved = !log_of(dir).exists() && log_of(&replaced).exists();
    if is_moved { replaced } else { dir.to_owned() }
}

/// `None`: the store has no intact data directory.
pub(super) fn read_identity(store: &dyn Store) -> Result<Option<Identity>, StoreError> {
    let bytes = store.read(IDENTITY_NAME, 0..Identity::BYTES as u64)?;
    Ok(bytes.and_then(|bytes| Identity::parse(&mut ByteReader::new(&bytes)).ok()))
}

/// Gives the listed files to a manifest that has no backup yet.
pub(super) fn adopt(manifest: &mut Manifest, listing: &Listing) {
    let mut root = Contents::default();
    let mut subdirectories = BTreeMap::<&str, Contents>::new();
    for (key, listed) in listing {
        let objects = vec![Object { key: key.clone(), bytes: listed.bytes, checksum: 0 }];
        let (first, rest) = key.split_once('/').unwrap_or((key, ""));
        if is_in_backup(first) {
            root.files.insert(key.clone(), objects);
        } else if !rest.is_empty() && (first == REPLACED_NAME || parse_previous_name(first).is_some()) {
            subdirectories.entry(first).or_default().files.insert(rest.to_owned(), objects);
        } else if !is_reserved(first) {
            continue;
        }
        manifest.adopted.insert(key.clone());
    }

    let has_log = |contents: &Contents| contents.files.keys().any(|name| name.contains('/'));
    let replaced = subdirectories.remove(REPLACED_NAME).filter(has_log);
    let numbered = subdirectories.into_iter().filter_map(|(name, it)| Some((parse_previous_name(name)?, it)));
    manifest.previous.extend(numbered);
    let is_kept = |replaced: &Contents| {
        replaced.files.contains_key(IDENTITY_NAME) && !replaced.files.contains_key(OBSOLETE_NAME)
    };
    manifest.current = match replaced {
        Some(replaced) if !has_log(&root) => Some(replaced),
        replaced => {
            let number = next_number(manifest, listing);
            manifest.previous.extend(replaced.filter(is_kept).map(|replaced| (number, replaced)));
            Some(root)
        }
    };
}

#[cfg(test)]
mod tests {
    use tercet_core::base::ids::{ClusterId, Incarnation};

    use super::{Contents, Manifest, adopt};
    use crate::backup::store::Listed;

    fn adopt_keys(keys: &str) -> Manifest {
        let listing = keys.split(' ').map(|key| (key.to_owned(), Listed { bytes: 1, tag: None })).collect();
        let mut manifest = Manifest::new(ClusterId(1), Incarnation(1));
        adopt(&mut manifest, &listing);
        manifest
    }

    fn find_segment(contents: &Contents) -> &str {
        &contents.files["group-0/seg"][0].key
    }

    #[test]
    fn killed_update_is_reverted_or_finished() {
        let moved = adopt_keys("identity update/group-0/seg update.old/identity update.old/group-0/seg");
        assert_eq!(find_segment(moved.current.as_ref().unwrap()), "update.old/group-0/seg");
        assert!(moved.previous.is_empty() && moved.adopted.contains("update/group-0/seg"));

        let keys = "identity group-0/seg update.old/identity update.old/group-0/seg previous-1/group-0/seg";
        let exchanged = adopt_keys(keys);
        assert_eq!(find_segment(exchanged.current.as_ref().unwrap()), "group-0/seg");
        let previous = Vec::from_iter(exchanged.previous.values().map(find_segment));
        assert_eq!(previous, ["previous-1/group-0/seg", "update.old/group-0/seg"]);
        assert_eq!(adopt_keys(&format!("{keys} update.old/obsolete")).previous.len(), 1);
    }

    #[test]
    fn files_of_the_user_are_not_adopted() {
        let manifest = adopt_keys("identity pruned notes monday/identity previous-2");
        assert_eq!(Vec::from_iter(manifest.adopted), ["identity", "pruned"]);
    }
}
