//! Faults of disks: slow, stalled, full and failing ones, and storage that loses or corrupts data.

use std::path::{Path, PathBuf};

use rustix::io::Errno;

use super::{Adversary, Damage, fault};
use crate::sim::disk::{Fault, SimDisk};
use crate::sim::node::{DATA_DIR, Shape, SimNode};
use tercet::base::clock::NS_PER_MS;
use tercet::base::ids::Incarnation;
use tercet::base::prng::Prng;
use tercet::entry::{EntryHeader, EntryView};
use tercet::log::StoredHardState;
use tercet::log::hard_state::SlotFound;
use tercet::log::layout::{BLOCK_BYTES, ENTRIES_POSITION, HARD_STATE_NAME, Slot, parse_segment_name};

const PAGE_BYTES: u64 = 4096;

/// A range of a file whose bytes are durable and in use.
struct Target {
    path: PathBuf,
    begins: u64,
    ends: u64,
    must_go: bool,
}

impl Adversary {
    pub(super) fn inject_disk_fault(&mut self, now_ns: u64, nodes: &mut [SimNode]) {
        let place = self.prng.below(nodes.len() as u64) as usize;
        let may_lose_power = self.is_durable || self.damaged_disks.can_damage(nodes, place, true);
        let node = &mut nodes[place];
        // With traffic, small numbers hit between a write and its flush.
        let nth = self.prng.between(1, 6) * self.prng.between(1, 6);
        match self.prng.below(8) {
            0 if self.is_enabled(fault::SLOW_DISK) => {
                let most_ns = self.prng.between(5 * NS_PER_MS, 400 * NS_PER_MS);
                if self.prng.chance(500_000) {
                    node.disk_delay_ns = (most_ns / 10, most_ns);
                    self.count(fault::SLOW_DISK);
                } else {
                    node.report_delay_ns = 5 * most_ns;
                    self.count(fault::LATE_REPORTS);
                }
            }
            1 => {
                node.disk_delay_ns = (20_000, 2 * NS_PER_MS);
                node.report_delay_ns = 0;
            }
            2..=4 if may_lose_power && self.is_enabled(fault::POWER_LOSS_MID_WRITE) => {
                if self.prng.chance(300_000) {
                    node.disk.crash_after_rename();
                } else {
                    node.disk.plan(nth, Fault::Crash);
                }
            }
            // A failed flush drops pages from the cache, like a power loss. In a `memory` cluster their entries are
            // acknowledged already.
            5 if may_lose_power && self.is_enabled(fault::DISK_ERROR) => {
                let is_memory = !self.is_durable;
                let gives_up = self.plan.stops_nodes || (is_memory && self.prng.chance(500_000));
                node.disk.plan(nth, if gives_up { Fault::ReadOnly } else { Fault::Io });
            }
            6 if self.is_enabled(fault::STALLED_DISK) => {
                let until_ns = now_ns + self.prng.between(50 * NS_PER_MS, 3000 * NS_PER_MS);
                if !self.is_durable && self.prng.chance(500_000) {
                    node.stall_reader(until_ns);
                } else {
                    node.stalled_until_ns = until_ns;
                }
                self.count(fault::STALLED_DISK);
            }
            7 => {
                let is_full = self.prng.chance(500_000);
                let name = if is_full { fault::DISK_FULL } else { fault::FILES_REFUSED };
                if !self.is_enabled(name) {
                    return;
                }
                if is_full {
                    node.disk.set_capacity(node.disk.allocated_bytes());
                } else {
                    node.disk.refuse_files(Some(Errno::MFILE));
                }
                node.space_at_ns = Some(now_ns + self.prng.between(100 * NS_PER_MS, 3000 * NS_PER_MS));
                self.count(name);
            }
            _ => {}
        }
    }

    /// Damages one disk, but only if a quorum can still repair it.
    pub(super) fn inject_storage_fault(&mut self, now_ns: u64, nodes: &mut [SimNode], shape: &Shape) {
        let place = self.prng.below(nodes.len() as u64) as usize;
        if !self.damaged_disks.can_damage(nodes, place, !self.is_durable) || !all_incarnations_pinned(nodes) {
            return;
        }
        if self.prng.chance(350_000) {
            self.lose_disk(now_ns, nodes, place, shape);
        } else if self.prng.chance(250_000) {
            self.rot_tail(now_ns, nodes, place);
        } else if self.damaged_disks.is_whole(place) && !self.misdirect(now_ns, &mut nodes[place]) {
            self.damage(now_ns, nodes, place);
            self.damage_neighbour(now_ns, nodes, place);
        }
    }

    /// Two nodes start with damage at the same time, so each is asked for copies during its own repair.
    fn damage_neighbour(&mut self, now_ns: u64, nodes: &mut [SimNode], place: usize) {
        /// An attempt does nothing if it draws a disabled fault, or changes no byte.
        const ATTEMPTS: usize = 8;
        let other = (place + 1) % nodes.len();
        let restart_at_ns = nodes[place].restart_at_ns;
        if restart_at_ns.is_none()
            || !self.damaged_disks.is_whole(other)
            || !self.damaged_disks.can_damage(nodes, other, !self.is_durable)
        {
            return;
        }
        for _ in 0..ATTEMPTS {
            self.damage(now_ns, nodes, other);
            if self.damaged_disks.is_whole(other) {
                continue;
            }
            if nodes[other].running.is_some() {
                self.crash_node(now_ns, &mut nodes[other], super::Crash::Killed);
                self.count(fault::KILL);
            }
            nodes[other].restart_at_ns = nodes[other].restart_at_ns.and(restart_at_ns);
            return;
        }
    }

    fn lose_disk(&mut self, now_ns: u64, nodes: &mut [SimNode], place: usize, shape: &Shape) {
        if self.is_enabled(fault::DISK_LOST) {
            self.count(fault::DISK_LOST);
            self.replace_disk(now_ns, nodes, place, shape);
        }
    }

    pub fn replace_disk(&mut self, now_ns: u64, nodes: &mut [SimNode], place: usize, shape: &Shape) {
        nodes[place].replace_disk(shape);
        self.damaged_disks.add_replaced(place, nodes[place].incarnation);
        nodes[place].restart_at_ns = Some(now_ns + self.prng.between(NS_PER_MS, 500 * NS_PER_MS));
    }

    /// Damages a flushed entry just above the watermark. A start takes it for a torn write, and only the intact
    /// header shows that an entry was there. The node dies at once, before another flush raises the watermark.
    pub fn rot_tail(&mut self, now_ns: u64, nodes: &mut [SimNode], place: usize) {
        let node = &mut nodes[place];
        if !self.damaged_disks.is_whole(place) || !self.is_enabled(fault::TAIL_ROT) {
            return;
        }
        let Some((path, range)) =
            node.serving().and_then(|serving| serving.writer.store().range_above_watermark())
        else {
            return;
        };
        let bytes = node.disk.peek(&path, range.start, (range.end - range.start) as usize);
        let mut bodies = Vec::new();
        let mut at = 0;
        while let Some(header) = bytes.get(at..).and_then(|rest| EntryHeader::decode(rest).ok()) {
            let end = at + header.total_bytes as usize;
            bodies.push(at + EntryHeader::BYTES..end);
            at = end;
        }
        if bodies.is_empty() {
            return;
        }
        // The first one is where a clean stop said that the log ends.
        let is_first = self.plan.stops_nodes && self.prng.chance(700_000);
        let at = if is_first { 0 } else { self.prng.below(bodies.len() as u64) as usize };
        let body = bodies.swap_remove(at);
        let position = range.start + self.prng.between(body.start as u64, body.end as u64 - 1);
        let mut bytes = node.disk.peek(&path, position, 1);
        bytes.iter_mut().for_each(|byte| *byte ^= 1 << self.prng.below(8));
        node.disk.corrupt(&path, position, &bytes);
        let settles_after = Some(node.start_count);
        self.damaged_disks
            .add_damaged(place, Damage { path, position, bytes, must_go: false, settles_after });
        self.count(fault::TAIL_ROT);
        self.crash_node(now_ns, &mut nodes[place], super::Crash::Killed);
    }

    /// Sometimes writes another page's contents where an entry begins or the log ends, and kills the process. An
    /// intact entry is then there, but it does not continue the log. Returns whether it did so.
    fn misdirect(&mut self, now_ns: u64, node: &mut SimNode) -> bool {
        if !self.is_enabled(fault::MISDIRECTED_WRITE) || !self.prng.chance(250_000) {
            return false;
        }
        let Some((path, position, bytes)) = find_misdirected_entry(&mut self.prng, &node.disk) else {
            return false;
        };
        node.disk.corrupt(&path, position, &bytes);
        let place = usize::from(node.id.0) - 1;
        self.damaged_disks
            .add_damaged(place, Damage { path, position, bytes, must_go: false, settles_after: None });
        self.count(fault::MISDIRECTED_WRITE);
        self.crash_node(now_ns, node, super::Crash::Killed);
        self.count(fault::KILL);
        true
    }

    fn damage(&mut self, now_ns: u64, nodes: &mut [SimNode], place: usize) {
        let node = &mut nodes[place];
        let Some(target) = pick_target(&mut self.prng, &node.disk) else { return };
        let first = self.prng.chance(200_000);
        let at = if first { target.begins } else { self.prng.between(target.begins, target.ends - 1) };
        let page = at / PAGE_BYTES * PAGE_BYTES;
        let begins = page.max(target.begins);
        let ends = (page + PAGE_BYTES).min(target.ends);
        let disk = &node.disk;
        let old = disk.peek(&target.path, begins, (ends - begins) as usize);
        let (name, position, bytes) = match self.prng.below(6) {
            0 => (fault::LOST_WRITE, begins, lost_write(disk, &target, begins, ends)),
            1 => {
                let pages = target.ends / PAGE_BYTES + 1;
                let from = self.prng.below(pages) * PAGE_BYTES + begins % PAGE_BYTES;
                (fault::MISDIRECTED_WRITE, begins, disk.peek(&target.path, from, old.len()))
            }
            2 => (fault::READ_ERROR, begins, Vec::new()),
            _ => {
                let len = self.prng.between(1, 8).min(target.ends - at);
                let mut bytes = disk.peek(&target.path, at, len as usize);
                bytes.iter_mut().for_each(|byte| *byte ^= 1 << self.prng.below(8));
                (fault::BIT_ROT, at, bytes)
            }
        };
        if !self.is_enabled(name) {
            return;
        }
        let Target { path, must_go, ends: end, .. } = target;
        if name == fault::READ_ERROR {
            // Sometimes above the watermark, where a torn write would be.
            let behind = !must_go && self.prng.chance(300_000);
            let bad = if behind { end..end + PAGE_BYTES } else { begins..ends };
            disk.fail_reads(&path, bad);
        } else if bytes.is_empty() || bytes == disk.peek(&path, position, bytes.len()) {
            return;
        } else {
            disk.corrupt(&path, position, &bytes);
        }
        let must_go = must_go && !bytes.is_empty();
        if let Some(what) = small_file_fault(&path) {
            self.count(what);
        }
        self.damaged_disks.add_damaged(place, Damage { path, position, bytes, must_go, settles_after: None });
        self.count(name);
        // Otherwise a reader finds the damage sooner or later.
        if self.prng.chance(600_000) {
            self.crash_node(now_ns, &mut nodes[place], super::Crash::Killed);
            self.count(fault::KILL);
        }
    }
}

/// The name of the fault if this file is no segment.
fn small_file_fault(path: &Path) -> Option<&'static str> {
    match path.file_name()?.to_str()? {
        HARD_STATE_NAME => Some(fault::HARD_STATE_HIT),
        name if name.starts_with("checkpoint-") => Some(fault::CHECKPOINT_HIT),
        _ => None,
    }
}

/// The target's part of the page as it was before its first sync.
fn lost_write(disk: &SimDisk, target: &Target, begins: u64, ends: u64) -> Vec<u8> {
    let page = disk.page_before(&target.path, begins).unwrap_or_default();
    let from = (begins % PAGE_BYTES) as usize;
    page.get(from..from + (ends - begins) as usize).unwrap_or_default().to_vec()
}

/// Whether a committed configuration pins the incarnations of all voters. Before that, a reformatted disk cannot be
/// told from the original one.
pub(super) fn all_incarnations_pinned(nodes: &[SimNode]) -> bool {
    nodes.iter().filter_map(SimNode::serving).any(|serving| {
        let committed = serving.batcher.configurations().committed();
        committed.voters.iter().all(|voter| voter.incarnation != Incarnation(0))
    })
}

/// Finds a position in the newest segment and a page of this disk that begins with an intact entry when written
/// there. The position is the end of the log or the start of a durable entry. Returns `None` if entries lie above the
/// watermark: the write would destroy their headers, and no node could tell that they existed.
fn find_misdirected_entry(prng: &mut Prng, disk: &SimDisk) -> Option<(PathBuf, u64, Vec<u8>)> {
    let files = disk.files();
    let is_segment = |path: &&PathBuf| {
        path.file_name().is_some_and(|name| parse_segment_name(&name.to_string_lossy()).is_some())
    };
    let segments: Vec<&PathBuf> = files.iter().filter(is_segment).collect();
    let last = *segments.last()?;
    let end = newest_slot(disk, last)?.end_position;
    let bytes_of = |path: &PathBuf, at: u64, most: u64| {
        let in_page = PAGE_BYTES - at % PAGE_BYTES;
        disk.peek(path, at, in_page.min(most) as usize)
    };
    if disk.is_dirty(last) || EntryHeader::decode(&bytes_of(last, end, PAGE_BYTES)).is_ok() {
        return None;
    }
    let (position, most) = match prng.below(3) {
        0 | 1 => (end, PAGE_BYTES),
        _ => entry_start(prng, &disk.bytes(last), end).map(|start| (start, end - start))?,
    };
    let right = bytes_of(last, position, most);
    let places = segments.iter().flat_map(|path| {
        let pages = disk.bytes(path).len() as u64 / PAGE_BYTES;
        (ENTRIES_POSITION / PAGE_BYTES..pages)
            .map(move |page| (*path, page * PAGE_BYTES + position % PAGE_BYTES))
    });
    let mut pages = places.map(|(path, at)| bytes_of(path, at, most));
    let wrong = pages.find(|bytes| *bytes != right && EntryView::parse(bytes).is_ok())?;
    Some((last.clone(), position, wrong))
}

/// The position of a random entry before `end`.
fn entry_start(prng: &mut Prng, segment: &[u8], end: u64) -> Option<u64> {
    let next = |at: &u64| {
        let header = EntryHeader::decode(segment.get(*at as usize..)?).ok()?;
        Some(at + u64::from(header.total_bytes)).filter(|at| *at < end)
    };
    let starts: Vec<u64> = std::iter::successors(Some(ENTRIES_POSITION), next).collect();
    starts.get(prng.below(starts.len() as u64) as usize).copied().filter(|start| *start < end)
}

fn newest_slot(disk: &SimDisk, path: &Path) -> Option<Slot> {
    let slots = [BLOCK_BYTES, 2 * BLOCK_BYTES].map(|at| Slot::decode(&disk.peek(path, at, 512)));
    slots.into_iter().flatten().max_by_key(|slot| slot.number)
}

/// Chooses a range of a file of this disk, most often of a segment.
fn pick_target(prng: &mut Prng, disk: &SimDisk) -> Option<Target> {
    let kind = prng.below(100);
    if kind < 8 {
        let path = Path::new(DATA_DIR).join(HARD_STATE_NAME);
        let begins = prng.below(2) * BLOCK_BYTES;
        // A power loss can have dropped the second copy. Then the file is clean, but one slot has the only copy of a vote.
        let slots = [0, BLOCK_BYTES].map(|at| StoredHardState::decode(&disk.peek(&path, at, 512)));
        let has_one_copy =
            matches!(&slots, [SlotFound::Good(_, even), SlotFound::Good(_, odd)] if even != odd);
        let is_settled = !disk.is_dirty(&path) && !has_one_copy;
        return is_settled.then_some(Target { path, begins, ends: begins + 512, must_go: true });
    }
    let files = disk.files();
    let name = |path: &PathBuf| path.file_name().map(|name| name.to_string_lossy().into_owned());
    let is_of = |path: &&PathBuf, checkpoint: bool| {
        name(path).is_some_and(|name| {
            if checkpoint { name.starts_with("checkpoint-") } else { parse_segment_name(&name).is_some() }
        })
    };
    let checkpoint = kind < 20;
    let files: Vec<&PathBuf> = files.iter().filter(|path| is_of(path, checkpoint)).collect();
    if files.is_empty() {
        return None;
    }
    let path = files[prng.below(files.len() as u64) as usize].clone();
    if checkpoint {
        let len = disk.bytes(&path).len() as u64;
        return (len > 0 && !disk.is_dirty(&path)).then_some(Target {
            path,
            begins: 0,
            ends: len,
            must_go: true,
        });
    }
    let last = files.last().is_some_and(|last| **last == path);
    segment_target(prng, disk, path, last)
}

/// The entries up to the watermark, or one of the header blocks before them.
fn segment_target(prng: &mut Prng, disk: &SimDisk, path: PathBuf, last: bool) -> Option<Target> {
    let newest = newest_slot(disk, &path)?;
    if prng.chance(150_000) {
        let begins = prng.below(3) * BLOCK_BYTES;
        // The block may belong to a write that is still in progress.
        let is_settled = !disk.is_dirty(&path);
        return is_settled.then_some(Target { path, begins, ends: begins + 128, must_go: last });
    }
    let target = Target { path, begins: ENTRIES_POSITION, ends: newest.end_position, must_go: false };
    (target.ends > target.begins).then_some(target)
}
