//! The types that `include/tercet.h` describes. `tests/clients/c_and_cpp/header.rs` includes this file too, and compares
//! both.
//!
//! The caller of a C function passes valid pointers, or null. So the functions take references: `Option<&T>` has the layout of a
//! pointer.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::mem::MaybeUninit;
use std::{slice, str};

/// Where a function puts a result. It may be uninitialized before.
pub type Out<'a, T> = Option<&'a mut MaybeUninit<T>>;

/// A `const char *`.
#[repr(transparent)]
#[derive(Clone, Copy)]
pub struct Text(*const c_char);

impl Text {
    /// Null is an empty text. `None`: it isn't UTF-8.
    pub fn get(&self) -> Option<&str> {
        str::from_utf8(self.bytes()).ok()
    }

    /// For texts of errors, which can come from anywhere.
    pub fn to_lossy(self) -> String {
        String::from_utf8_lossy(self.bytes()).into_owned()
    }

    fn bytes(&self) -> &[u8] {
        if self.0.is_null() {
            return &[];
        }
        // SAFETY: the caller of the C function has passed a text that ends with a zero, and keeps it until the function returns.
        unsafe { CStr::from_ptr(self.0) }.to_bytes()
    }

    pub fn is_null(&self) -> bool {
        self.0.is_null()
    }
}

/// Bytes of the caller, or bytes that live as long as the event to which they belong.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct Bytes {
    pub data: *const c_void,
    pub size: usize,
}

impl Bytes {
    /// C functions such as `memcpy` need a valid pointer, also for no bytes.
    pub const EMPTY: Self = Self { data: c"".as_ptr().cast(), size: 0 };

    pub const fn of(bytes: &[u8]) -> Self {
        if bytes.is_empty() { Self::EMPTY } else { Self { data: bytes.as_ptr().cast(), size: bytes.len() } }
    }

    /// `None`: no memory can have this size, or there is none. A size of -1 looks like that.
    pub fn get(&self) -> Option<&[u8]> {
        if self.size == 0 {
            return Some(&[]);
        }
        let is_valid = !self.data.is_null() && isize::try_from(self.size).is_ok();
        // SAFETY: the caller of the C function keeps them until the function returns.
        is_valid.then(|| unsafe { slice::from_raw_parts(self.data.cast(), self.size) })
    }

    /// `None`: it isn't UTF-8.
    pub fn text(&self) -> Option<&str> {
        str::from_utf8(self.get()?).ok()
    }
}

#[repr(C)]
#[derive(Clone, Copy)]
pub struct Attribute {
    pub name: Bytes,
    pub value: Bytes,
}

#[repr(C)]
pub struct StoredEvent {
    pub offset: u64,
    pub sequence: u64,
    pub timestamp_unix_ns: u64,
    pub written_unix_ns: u64,
    pub topic: Bytes,
    pub producer: Bytes,
    pub body: Bytes,
    pub attributes: *const Attribute,
    pub attribute_count: usize,
    pub priority: u8,
    pub key: Bytes,
}

/// The optional parts of an event. Later versions use reserved bytes for more of them.
#[repr(C)]
pub struct Options {
    pub attributes: *const Attribute,
    pub attribute_count: usize,
    /// Zero: now.
    pub timestamp_unix_ns: u64,
    pub priority: u8,
    pub reserved: [u8; 39],
}

impl Options {
    /// `None`: there are none where they should be.
    pub fn attributes(&self) -> Option<&[Attribute]> {
        if self.attribute_count == 0 {
            return Some(&[]);
        }
        // SAFETY: the caller of the C function has passed this many, and keeps them until the function returns.
        (!self.attributes.is_null())
            .then(|| unsafe { slice::from_raw_parts(self.attributes, self.attribute_count) })
    }
}

#[repr(C)]
#[derive(Clone, Copy)]
pub struct Ack {
    pub sequence: u64,
    /// Zero: not known.
    pub offset: u64,
    pub is_duplicate: u8,
}

#[repr(C)]
pub struct Reply {
    pub body: Bytes,
    pub sequence: u64,
    /// Zero: not known.
    pub offset: u64,
    pub is_duplicate: u8,
}

#[repr(C)]
pub struct Row {
    pub key: Bytes,
    pub value: Bytes,
    pub offset: u64,
}

#[repr(C)]
pub struct TableStatus {
    /// It ends with a zero.
    pub name: [u8; 256],
    pub rows: u64,
    pub bytes: u64,
}

#[repr(C)]
#[derive(Clone, Copy)]
pub struct Due {
    pub kind: c_int,
    pub ns: i64,
    pub name: Bytes,
}

#[repr(C)]
pub struct Timer {
    pub topic: Bytes,
    pub body: Bytes,
    pub due: Due,
    pub offset: u64,
}

#[repr(C)]
pub struct Condition {
    pub table: Bytes,
    pub key: Bytes,
    /// Zero: the key must have no row.
    pub offset: u64,
    pub reserved: [u8; 24],
}

#[repr(C)]
pub struct Write {
    pub kind: c_int,
    pub topic: Bytes,
    pub key: Bytes,
    pub body: Bytes,
    pub options: *const Options,
    pub due: Due,
    pub reserved: [u8; 32],
}

#[repr(C)]
pub struct Committed {
    pub offset: u64,
    pub is_duplicate: u8,
    pub reserved: [u8; 23],
}
