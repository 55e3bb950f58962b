//! Faults of archive files. They count as damage of the disk, until the node has its events again.

use super::damaged_disks::Damage;
use super::{Adversary, fault};
use crate::sim::node::SimNode;
use tercet::archive::FileHeader;

impl Adversary {
    pub(super) fn damage_archive(&mut self, nodes: &mut [SimNode]) {
        let has_archive =
            |node: &SimNode| node.serving().is_some_and(|it| it.reader.archive().file_count() > 0);
        if !self.is_enabled(fault::ARCHIVE_FILE)
            || !nodes.iter().any(has_archive)
            || !self.prng.chance(300_000)
        {
            return;
        }
        let place = self.prng.below(nodes.len() as u64) as usize;
        let node = &nodes[place];
        let is_archived = |path: &std::path::PathBuf| {
            path.file_name().and_then(|name| FileHeader::from_name(name.to_str()?)).is_some()
        };
        let files: Vec<_> = node.disk.durable_files().into_iter().filter(is_archived).collect();
        let Some(path) = files.get(self.prng.below(files.len().max(1) as u64) as usize) else { return };
        if !self.damaged_disks.can_damage(nodes, place, true) || !self.damaged_disks.is_whole(place) {
            return;
        }
        let position = self.prng.below(node.disk.bytes(path).len() as u64);
        match self.prng.below(4) {
            0 => node.disk.remove_durably(path),
            _ => node.disk.flip_bit(path, position, 0),
        }
        let damage =
            Damage { path: path.clone(), position, bytes: vec![0], must_go: false, settles_after: None };
        self.damaged_disks.add_damaged(place, damage);
        nodes[place].archive_damage += 1;
        self.count(fault::ARCHIVE_FILE);
    }
}
