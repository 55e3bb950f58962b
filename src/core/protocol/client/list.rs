//! Lists of items with a fixed encoded size, which need no allocation.
//!
//! Acknowledgements are on the data path, where a `Vec` would cost an allocation for each message. So a decoded list checks its
//! items once, and reads them from the receive buffer.

use std::fmt;
use std::marker::PhantomData;

use crate::base::bytes::ByteWriter;

use super::super::frame::{Fields, ProtocolError};

/// An item with a fixed encoded size.
pub trait WireItem: Copy + PartialEq + fmt::Debug {
    /// The encoded size.
    const BYTES: usize;

    /// Writes exactly [`WireItem::BYTES`].
    fn put(&self, out: &mut dyn ByteWriter);

    /// Decodes exactly [`WireItem::BYTES`]; `None` if the value is invalid.
    fn read(bytes: &[u8]) -> Option<Self>;
}

/// A list of items. It borrows a slice when it is encoded, and the receive buffer when it was decoded.
#[derive(Clone, Copy)]
pub struct List<'a, T>(Repr<'a, T>);

#[derive(Clone, Copy)]
enum Repr<'a, T> {
    Slice(&'a [T]),
    /// Encoded items. All of them were checked.
    Wire(&'a [u8], PhantomData<T>),
}

impl<'a, T: WireItem> List<'a, T> {
    pub const fn from_slice(items: &'a [T]) -> Self {
        Self(Repr::Slice(items))
    }

    pub fn len(&self) -> usize {
        match self.0 {
            Repr::Slice(items) => items.len(),
            Repr::Wire(bytes, _) => bytes.len() / T::BYTES,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn iter(&self) -> impl Iterator<Item = T> + 'a {
        let (slice, bytes): (&[T], &[u8]) = match self.0 {
            Repr::Slice(items) => (items, &[]),
            Repr::Wire(bytes, _) => (&[], bytes),
        };
        slice.iter().copied().chain(bytes.chunks_exact(T::BYTES).filter_map(T::read))
    }

    pub(super) fn put(&self, out: &mut impl ByteWriter, max: usize) {
        assert!(self.len() <= max, "list has {} items, the limit is {max}", self.len());
        out.put_u16(self.len() as u16);
        for item in self.iter() {
            item.put(out);
        }
    }

    /// Reads a `u16` count of at most `max` and checks all items.
    pub(super) fn read(f: &mut Fields<'a>, field: &'static str, max: usize) -> Result<Self, ProtocolError> {
        let count = f.count(field, max)?;
        let bytes = f.take(field, count * T::BYTES)?;
        if let Some(at) = bytes.chunks_exact(T::BYTES).position(|item| T::read(item).is_none()) {
            return Err(f.bad_field(field, at as u64));
        }
        Ok(Self(Repr::Wire(bytes, PhantomData)))
    }
}

impl<T: WireItem> PartialEq for List<'_, T> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<T: WireItem> Eq for List<'_, T> {}

impl<T: WireItem> fmt::Debug for List<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}
