//! Faults of topic lists. They only repeat the log, so any number of nodes can lose them.

use super::{Adversary, fault};
use crate::sim::node::SimNode;
use tercet::base::checksum::crc32;
use tercet::log::ListHeader;

impl Adversary {
    pub(super) fn damage_topic_list(&mut self, nodes: &[SimNode]) {
        if !self.is_enabled(fault::TOPIC_LIST) || !self.prng.chance(400_000) {
            return;
        }
        let disk = &nodes[self.prng.below(nodes.len() as u64) as usize].disk;
        let with_header =
            |path: std::path::PathBuf| Some((ListHeader::from_name(path.file_name()?.to_str()?)?, path));
        let lists: Vec<_> = disk.files().into_iter().filter_map(with_header).collect();
        let Some((list, path)) = lists.get(self.prng.below(lists.len().max(1) as u64) as usize) else {
            return;
        };
        match self.prng.below(3) {
            0 => disk.remove_durably(path),
            // After a power loss, it can be empty.
            1 if !disk.bytes(path).is_empty() => {
                disk.flip_bit(path, self.prng.below(disk.bytes(path).len() as u64), 0)
            }
            _ => {
                let other =
                    ListHeader { chain: self.prng.next_u64(), rows_bytes: 0, rows_crc: crc32(&[]), ..*list };
                disk.remove_durably(path);
                disk.put(&path.with_file_name(other.name()), &other.encode());
            }
        }
        self.count(fault::TOPIC_LIST);
    }
}
