//! The key of a row. It is ordered like its bytes, and a short key needs no allocation.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::sync::Arc;

/// With a byte each for the length and the variant, a short key fills the 24 bytes that the enum needs for a long key anyway.
const SHORT_KEY_BYTES: usize = 22;

pub(super) type Bytes = Arc<[u8]>;

/// Short keys are inside the map's nodes. So a search reads no other memory, which would take most of its time.
#[derive(Clone)]
pub(super) enum Key {
    Short { length: u8, bytes: [u8; SHORT_KEY_BYTES] },
    Long(Bytes),
}

impl From<&[u8]> for Key {
    fn from(key: &[u8]) -> Self {
        let mut bytes = [0; SHORT_KEY_BYTES];
        let Some(start) = bytes.get_mut(..key.len()) else { return Self::Long(key.into()) };
        start.copy_from_slice(key);
        Self::Short { length: key.len() as u8, bytes }
    }
}

impl Borrow<[u8]> for Key {
    fn borrow(&self) -> &[u8] {
        match self {
            Self::Short { length, bytes } => &bytes[..usize::from(*length)],
            Self::Long(bytes) => bytes,
        }
    }
}

impl Ord for Key {
    fn cmp(&self, other: &Self) -> Ordering {
        // Compares the first 16 bytes as one number. The zeros that pad a short key don't change the order.
        let head = |bytes: &[u8; SHORT_KEY_BYTES]| bytes.first_chunk().copied().map(u128::from_be_bytes);
        match (self, other) {
            (Self::Short { bytes: one, .. }, Self::Short { bytes: other, .. })
                if head(one) != head(other) =>
            {
                head(one).cmp(&head(other))
            }
            _ => <[u8]>::cmp(self.borrow(), other.borrow()),
        }
    }
}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Key {}
