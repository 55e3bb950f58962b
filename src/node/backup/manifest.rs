//! The manifest, which says which objects are the backup. This file only encodes and decodes; `docs/internals/PROTOCOL.md` has the format.
//!
//! A *run* is one `tercet backup`. The key of each object has the number of the run that has written it, so no key is used twice.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path};

use tercet_core::base::bytes::{ByteReader, ByteWriter};
use tercet_core::base::checksum::crc32;
use tercet_core::base::ids::{COUNTER_MAX, ClusterId, Incarnation, LogIndex};
use tercet_core::base::layout::{Layout, LayoutError, layout};
use twox_hash::XxHash3_64;

use super::part_header::PartHeader;
use super::store::Tag;
use crate::lifecycle::NO_NODE;
use crate::log::Identity;

pub const MANIFEST_NAME: &str = "manifest";
pub(super) const OBJECTS_NAME: &str = "objects";
/// The largest object that a run writes. An update rewrites at most two of the log, and memory has about a dozen.
pub(super) const OBJECT_BYTES: usize = 8 << 20;
/// For the tables of `docs/internals/PROTOCOL.md`.
pub const LAYOUTS: &[Layout] = &[ManifestHeader::LAYOUT, PartHeader::LAYOUT];

layout! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub struct ManifestHeader [magic b"TERCMAN\0", version 1] {
        /// CRC32 of all bytes after this header.
        pub body_crc: u32;
        pub cluster_id: ClusterId;
        /// As in the backup's file `identity`.
        pub incarnation: Incarnation;
        /// The number of the last run that has claimed the manifest.
        pub run: u64, to COUNTER_MAX;
        /// A random number of that run, so that two runs never write the same bytes.
        pub nonce: u64;
        /// A previous backup reaches this entry, or `--prune` has accepted the changes of rules up to here.
        pub covered_index: LogIndex, reserved 4;
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Object {
    pub key: String,
    pub bytes: u64,
    /// See [`extend_checksum`]. Zero: the object is a file of release 0.5 or earlier that no run has read yet.
    pub checksum: u64,
}

/// An object's checksum begins with zero, and is extended by each [`OBJECT_BYTES`] of it.
pub(super) fn extend_checksum(checksum: u64, bytes: &[u8]) -> u64 {
    XxHash3_64::oneshot_with_seed(checksum, bytes)
}

pub(super) fn to_key(run: u64, number: u64) -> String {
    format!("{OBJECTS_NAME}/{run}-{number}")
}

/// The run that has written an object. `None`: no run has made this key.
pub(super) fn parse_run(key: &str) -> Option<u64> {
    let (run, number) = key.strip_prefix(OBJECTS_NAME)?.strip_prefix('/')?.split_once('-')?;
    let run = run.parse().ok()?;
    (to_key(run, number.parse().ok()?) == key).then_some(run)
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogPart {
    pub header: PartHeader,
    pub object: Object,
}

/// The data directory of one backup.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Contents {
    /// In order. Empty for a backup of release 0.5 or earlier, whose segments are among `files`.
    pub log: Vec<LogPart>,
    /// Each relative path, and the objects that have the file's bytes.
    pub files: BTreeMap<String, Vec<Object>>,
}

impl Contents {
    pub fn objects(&self) -> impl Iterator<Item = &Object> {
        self.log.iter().map(|part| &part.object).chain(self.files.values().flatten())
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Manifest {
    pub(super) header: ManifestHeader,
    /// `None`: no run has finished yet.
    pub current: Option<Contents>,
    /// By the number in the name `previous-N`, which is at least 1.
    pub previous: BTreeMap<u32, Contents>,
    /// What the store has said of each object when it was known to be intact.
    pub(super) tags: BTreeMap<String, Tag>,
    /// The files of a backup of release 0.5 or earlier. Runs delete them like objects.
    pub(super) adopted: BTreeSet<String>,
}

impl Manifest {
    pub(super) fn new(cluster_id: ClusterId, incarnation: Incarnation) -> Self {
        let header = ManifestHeader {
            body_crc: 0,
            cluster_id,
            incarnation,
            run: 0,
            nonce: 0,
            covered_index: LogIndex::ZERO,
        };
        Self {
            header,
            current: None,
            previous: BTreeMap::new(),
            tags: BTreeMap::new(),
            adopted: BTreeSet::new(),
        }
    }

    pub(super) const fn identity(&self) -> Identity {
        Identity {
            node_id: NO_NODE,
            cluster_id: self.header.cluster_id,
            incarnation: self.header.incarnation,
        }
    }

    /// The keys of all objects that belong to the backup, or to a previous one.
    pub fn list_keys(&self) -> BTreeSet<&str> {
        let all = self.current.iter().chain(self.previous.values());
        all.flat_map(Contents::objects).map(|object| &*object.key).collect()
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut body = Vec::new();
        let put_object = |out: &mut Vec<u8>, object: &Object| {
            put_path(out, &object.key);
            out.put_u64(object.bytes);
            out.put_u64(object.checksum);
            out.put_u64(self.tags.get(&object.key).map_or(0, |tag| tag.0));
        };
        let backups = Vec::from_iter(self.current.iter().map(|it| (&0, it)).chain(&self.previous));
        put_list(&mut body, backups.into_iter(), |out, (number, contents)| {
            out.put_u32(*number);
            put_list(out, contents.log.iter(), |out, part| {
                out.put(&part.header.encode());
                put_object(out, &part.object);
            });
            put_list(out, contents.files.iter(), |out, (path, objects)| {
                put_path(out, path);
                put_list(out, objects.iter(), put_object);
            });
        });
        put_list(&mut body, self.adopted.iter(), |out, key| put_path(out, key));
        [&ManifestHeader { body_crc: crc32(&body), ..self.header }.encode()[..], &body].concat()
    }

    /// Accepts any input.
    ///
    /// # Errors
    /// The bytes are damaged, or from a later release.
    pub fn decode(bytes: &[u8]) -> Result<Self, LayoutError> {
        let mut reader = ByteReader::new(bytes);
        let header = ManifestHeader::parse(&mut reader)?;
        if crc32(reader.clone().rest()) != header.body_crc {
            return Err(LayoutError::Damaged);
        }
        let mut tags = BTreeMap::new();
        let mut parse_object = |reader: &mut ByteReader<'_>| {
            let object = Object { key: parse_path(reader)?, bytes: reader.u64()?, checksum: reader.u64()? };
            tags.extend(
                Some(reader.u64()?).filter(|tag| *tag != 0).map(|tag| (object.key.clone(), Tag(tag))),
            );
            Ok(object)
        };
        let mut previous: BTreeMap<_, _> = parse_list(&mut reader, |reader| {
            let number = reader.u32()?;
            let log = parse_list(reader, |reader| {
                Ok(LogPart { header: PartHeader::parse(reader)?, object: parse_object(reader)? })
            })?;
            let files = parse_list(reader, |reader| {
                Ok((parse_path(reader)?, parse_list(reader, &mut parse_object)?))
            })?;
            Ok((number, Contents { log, files }))
        })?;
        let adopted = parse_list(&mut reader, parse_path)?;
        let header = ManifestHeader { body_crc: 0, ..header };
        Ok(Self { header, current: previous.remove(&0), previous, tags, adopted })
    }
}

fn put_list<T>(out: &mut Vec<u8>, items: impl ExactSizeIterator<Item = T>, put: impl Fn(&mut Vec<u8>, T)) {
    out.put_u32(items.len() as u32);
    items.for_each(|item| put(out, item));
}

fn parse_list<T, C: FromIterator<T>>(
    reader: &mut ByteReader<'_>,
    mut parse: impl FnMut(&mut ByteReader<'_>) -> Result<T, LayoutError>,
) -> Result<C, LayoutError> {
    (0..reader.u32()?).map(|_| parse(reader)).collect()
}

fn put_path(out: &mut Vec<u8>, path: &str) {
    out.put_u16(path.len() as u16);
    out.put(path.as_bytes());
}

/// Refuses a path that leaves the backup.
fn parse_path(reader: &mut ByteReader<'_>) -> Result<String, LayoutError> {
    let bytes = reader.u16()?;
    let is_inside =
        |path: &&str| Path::new(path).components().all(|part| matches!(part, Component::Normal(_)));
    let path = str::from_utf8(reader.take(bytes.into())?).ok().filter(is_inside);
    path.map(str::to_owned).ok_or(LayoutError::OutOfRange("path"))
}

#[cfg(test)]
mod tests {
    use super::{ClusterId, Contents, Incarnation, Manifest, Object, Tag, parse_run, to_key};

    fn make_manifest(key: &str) -> Manifest {
        let object = Object { key: key.to_owned(), bytes: 5, checksum: 6 };
        let contents = Contents { log: Vec::new(), files: [("identity".to_owned(), vec![object])].into() };
        let mut manifest = Manifest::new(ClusterId(1), Incarnation(2));
        manifest.previous.insert(3, Contents::default());
        manifest.tags.insert(key.to_owned(), Tag(7));
        manifest.adopted.insert("pruned".to_owned());
        Manifest { current: Some(contents), ..manifest }
    }

    #[test]
    fn manifest_decodes_and_detects_bit_flips() {
        let manifest = make_manifest("objects/1-1");
        let bytes = manifest.encode();
        assert_eq!(Manifest::decode(&bytes), Ok(manifest));
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(Manifest::decode(&flipped).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn key_outside_the_backup_is_refused() {
        for key in ["../other/identity", "/etc/passwd", "objects/../../x"] {
            assert!(Manifest::decode(&make_manifest(key).encode()).is_err(), "{key}");
        }
    }

    #[test]
    fn only_keys_of_runs_have_a_run() {
        assert_eq!(parse_run(&to_key(12, 3)), Some(12));
        for key in ["objects/012-3", "objects/12-3.bak", "objects/12-3/manifest", "objects/notes", "12-3"] {
            assert_eq!(parse_run(key), None, "{key}");
        }
    }
}
