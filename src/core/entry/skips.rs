//! The events that a service must not apply, because an operator has skipped them.
//!
//! The order comes after its event, but a service must know it before that event. So the skips are a part of the configuration, which each
//! node has whatever part of the log it still keeps.

use super::error::EntryError;
use crate::base::bytes::{ByteReader, ByteWriter};
use crate::base::ids::{COUNTER_MAX, Offset, ProducerId};

/// The first cluster version with skips.
pub const SKIPS_SINCE: u32 = 11;
/// Beyond this number, a new skip replaces those that a snapshot has passed.
pub const SKIPS_MAX: usize = 16;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Skips {
    /// The service's producer id.
    service: ProducerId,
    /// In the order in which they were given.
    offsets: [Offset; SKIPS_MAX],
    count: usize,
}

impl Skips {
    pub const fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub fn of(&self, service: ProducerId) -> &[Offset] {
        if service == self.service { &self.offsets[..self.count] } else { &[] }
    }

    /// Adds a skip. `first_needed` is the first event after the service's snapshot. `None`: too many skips follow that snapshot.
    pub fn with(&self, service: ProducerId, offset: Offset, first_needed: Offset) -> Option<Self> {
        let known = self.of(service);
        let kept = known.iter().filter(|known| self.count < SKIPS_MAX || **known >= first_needed);
        let mut next = Self { service, ..Self::default() };
        for offset in kept.chain([&offset]) {
            *next.offsets.get_mut(next.count)? = *offset;
            next.count += 1;
        }
        Some(next)
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(self.count as u8);
        if !self.is_empty() {
            out.put_u64(self.service.0);
            self.of(self.service).iter().for_each(|offset| out.put_u64(offset.0));
        }
    }

    pub(super) fn parse(reader: &mut ByteReader<'_>) -> Result<Self, EntryError> {
        let mut skips = Self { count: reader.u8()?.into(), ..Self::default() };
        if !skips.is_empty() {
            skips.service = ProducerId(reader.u64()?);
        }
        for offset in skips.offsets.get_mut(..skips.count).ok_or(EntryError::OutOfRange("skips"))? {
            *offset = Offset(reader.u64()?);
            if !(1..=COUNTER_MAX).contains(&offset.0) {
                return Err(EntryError::OutOfRange("skipped offset"));
            }
        }
        Ok(skips)
    }
}

#[cfg(test)]
mod tests {
    use super::{ByteReader, Offset, ProducerId, Skips};

    #[test]
    fn only_skips_before_the_snapshot_make_space() {
        let id = ProducerId(4);
        let full =
            (1..=16).fold(Skips::default(), |skips, at| skips.with(id, Offset(at), Offset(9)).unwrap());
        assert_eq!((full.of(id).len(), full.of(ProducerId(5)).len()), (16, 0));
        assert_eq!(full.with(id, Offset(20), Offset(1)), None);
        assert_eq!(full.with(id, Offset(20), Offset(16)).unwrap().of(id), [Offset(16), Offset(20)]);
        let mut bytes = Vec::new();
        full.encode(&mut bytes);
        assert_eq!(Skips::parse(&mut ByteReader::new(&bytes)), Ok(full));
    }
}
