//! Reads and writes the basic types of Kafka's protocol: big-endian numbers, varints, strings and arrays.
//!
//! Lengths and counts come from clients. So the reader checks them against the remaining bytes, and limits the items of a request.

/// Most items in all arrays of a request. An item needs more memory than its bytes, and so does its answer.
pub(super) const ITEMS_MAX: usize = 1 << 16;
/// Larger parts of a response are sent from their own buffer.
const COPIED_BYTES_MAX: usize = 16 << 10;

/// Why bytes can't be decoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Malformed {
    #[error("a length or count reaches beyond the end")]
    Truncated,
    #[error("a length or count is negative")]
    Negative,
    #[error("a number is too large")]
    LongNumber,
    #[error("a string is not UTF-8")]
    NotUtf8,
    #[error("it has more than {ITEMS_MAX} topics, partitions or other items")]
    TooManyItems,
}

#[derive(Clone, Debug)]
pub struct Reader<'a> {
    bytes: &'a [u8],
    /// How many more array items this request may have (`ITEMS_MAX`).
    items_left: usize,
}

impl<'a> Reader<'a> {
    pub const fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, items_left: ITEMS_MAX }
    }

    pub const fn rest(&self) -> &'a [u8] {
        self.bytes
    }

    pub fn take(&mut self, count: usize) -> Result<&'a [u8], Malformed> {
        self.bytes.split_off(..count).ok_or(Malformed::Truncated)
    }

    /// Skips a field that only some versions have.
    pub fn skip_if(&mut self, is_present: bool, count: usize) -> Result<(), Malformed> {
        self.take(if is_present { count } else { 0 }).map(drop)
    }

    fn fixed<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let (first, rest) = self.bytes.split_first_chunk().ok_or(Malformed::Truncated)?;
        self.bytes = rest;
        Ok(*first)
    }

    pub fn i8(&mut self) -> Result<i8, Malformed> {
        self.fixed().map(i8::from_be_bytes)
    }

    pub fn i16(&mut self) -> Result<i16, Malformed> {
        self.fixed().map(i16::from_be_bytes)
    }

    pub fn i32(&mut self) -> Result<i32, Malformed> {
        self.fixed().map(i32::from_be_bytes)
    }

    pub fn i64(&mut self) -> Result<i64, Malformed> {
        self.fixed().map(i64::from_be_bytes)
    }

    /// A zigzag varint. Each byte has seven bits of the value, and `0x80` says that more bytes follow. The value's lowest bit is the
    /// sign.
    #[inline]
    pub fn varint(&mut self) -> Result<i64, Malformed> {
        let mut value = 0_u64;
        for shift in (0..64).step_by(7) {
            let [byte] = self.fixed()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok((value >> 1).cast_signed() ^ -(value & 1).cast_signed());
            }
        }
        Err(Malformed::LongNumber)
    }

    #[inline]
    fn take_nullable(&mut self, length: i64) -> Result<Option<&'a [u8]>, Malformed> {
        match length {
            -1 => Ok(None),
            _ => self.take(usize::try_from(length).map_err(|_| Malformed::Negative)?).map(Some),
        }
    }

    /// Bytes after a length as [`varint`](Self::varint).
    #[inline]
    pub fn varint_bytes(&mut self) -> Result<Option<&'a [u8]>, Malformed> {
        self.varint().and_then(|length| self.take_nullable(length))
    }

    /// Null counts as empty.
    pub fn bytes(&mut self) -> Result<&'a [u8], Malformed> {
        let length = self.i32()?;
        Ok(self.take_nullable(length.into())?.unwrap_or_default())
    }

    pub fn nullable_string(&mut self) -> Result<Option<&'a str>, Malformed> {
        let length = self.i16()?;
        self.take_nullable(length.into())?.map(str::from_utf8).transpose().map_err(|_| Malformed::NotUtf8)
    }

    /// Null counts as empty.
    pub fn string(&mut self) -> Result<&'a str, Malformed> {
        self.nullable_string().map(Option::unwrap_or_default)
    }

    pub fn nullable_array<T>(
        &mut self,
        mut item: impl FnMut(&mut Self) -> Result<T, Malformed>,
    ) -> Result<Option<Vec<T>>, Malformed> {
        let count = match self.i32()? {
            -1 => return Ok(None),
            count => usize::try_from(count).map_err(|_| Malformed::Negative)?,
        };
        if count > self.bytes.len() {
            return Err(Malformed::Truncated);
        }
        self.items_left = self.items_left.checked_sub(count).ok_or(Malformed::TooManyItems)?;
        // The list grows only with the items that are really there.
        (0..count).map(|_| item(self)).collect::<Result<_, _>>().map(Some)
    }

    /// Null counts as empty.
    pub fn array<T>(
        &mut self,
        item: impl FnMut(&mut Self) -> Result<T, Malformed>,
    ) -> Result<Vec<T>, Malformed> {
        self.nullable_array(item).map(Option::unwrap_or_default)
    }
}

/// A request or a response, with its length before it.
#[derive(Debug)]
pub struct Writer {
    pub(super) version: i16,
    /// The finished parts, which precede `bytes`. The first four bytes of the message are reserved for its length.
    done: Vec<Vec<u8>>,
    bytes: Vec<u8>,
}

impl Writer {
    pub fn new(version: i16) -> Self {
        Self { version, done: Vec::new(), bytes: vec![0; 4] }
    }

    /// The parts to send, in order.
    pub fn finish(mut self) -> Vec<Vec<u8>> {
        self.done.push(self.bytes);
        let length = self.done.iter().map(Vec::len).sum::<usize>() - 4;
        self.done[0][..4].copy_from_slice(&(length as u32).to_be_bytes());
        self.done
    }

    /// Writes fields that exist from this version on.
    pub fn since(&mut self, version: i16, write: impl FnOnce(&mut Self) -> &mut Self) -> &mut Self {
        if self.version >= version { write(self) } else { self }
    }

    pub fn raw(&mut self, bytes: &[u8]) -> &mut Self {
        self.bytes.extend_from_slice(bytes);
        self
    }

    pub fn i8(&mut self, value: i8) -> &mut Self {
        self.raw(&value.to_be_bytes())
    }

    pub fn i16(&mut self, value: i16) -> &mut Self {
        self.raw(&value.to_be_bytes())
    }

    pub fn i32(&mut self, value: i32) -> &mut Self {
        self.raw(&value.to_be_bytes())
    }

    pub fn i64(&mut self, value: i64) -> &mut Self {
        self.raw(&value.to_be_bytes())
    }

    /// Shortens a text that doesn't fit.
    pub fn string(&mut self, text: &str) -> &mut Self {
        let text = &text[..text.floor_char_boundary(i16::MAX as usize)];
        self.i16(text.len() as i16).raw(text.as_bytes())
    }

    pub fn nullable_string(&mut self, text: Option<&str>) -> &mut Self {
        match text {
            Some(text) => self.string(text),
            None => self.i16(-1),
        }
    }

    pub fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.i32(bytes.len() as i32).raw(bytes)
    }

    /// Like [`bytes`](Self::bytes), but a large buffer is not copied.
    pub fn owned_bytes(&mut self, bytes: Vec<u8>) -> &mut Self {
        if bytes.len() <= COPIED_BYTES_MAX {
            return self.bytes(&bytes);
        }
        self.i32(bytes.len() as i32);
        self.done.extend([std::mem::take(&mut self.bytes), bytes]);
        self
    }

    pub fn array<T>(
        &mut self,
        items: impl IntoIterator<Item = T, IntoIter: ExactSizeIterator>,
        mut write: impl FnMut(&mut Self, T) -> &mut Self,
    ) -> &mut Self {
        let items = items.into_iter();
        self.i32(items.len() as i32);
        items.fold(self, &mut write)
    }
}

const fn zigzag(value: i64) -> u64 {
    ((value << 1) ^ (value >> 63)).cast_unsigned()
}

pub(super) const fn varint_bytes(value: i64) -> usize {
    (zigzag(value) | 1).ilog2() as usize / 7 + 1
}

#[inline]
pub(super) fn put_varint(out: &mut Vec<u8>, value: i64) {
    let mut value = zigzag(value);
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}
