//! CRC32 (IEEE) and the 64-bit function that computes the log's chain values.
//!
//! The chain can't be a CRC32, because it covers data that contains its own CRC32: such a value is constant. It is the finalizer of
//! SplitMix64 (Steele, Lea, Flood 2014), folded over the words. [`hash64`] does the same for any bytes, such as names, keys and boot ids.

/// CRC32 (IEEE polynomial) of `bytes`.
#[must_use]
pub fn crc32(bytes: &[u8]) -> u32 {
    crc32fast::hash(bytes)
}

/// CRC32 of the concatenated slices.
#[must_use]
pub fn crc32_of(parts: &[&[u8]]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    for part in parts {
        hasher.update(part);
    }
    hasher.finalize()
}

/// The finalizer of SplitMix64: a bijection on 64 bits in which every input bit affects every output bit.
#[must_use]
pub const fn mix64(mut x: u64) -> u64 {
    x ^= x >> 30;
    x = x.wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x ^= x >> 27;
    x = x.wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

/// Adds one word to a running hash.
#[must_use]
pub const fn fold64(state: u64, word: u64) -> u64 {
    mix64(state.wrapping_add(0x9e37_79b9_7f4a_7c15) ^ mix64(word.wrapping_add(1)))
}

/// A 64-bit hash of bytes, not cryptographic. Nodes store and compare these values, so the function must never
/// change.
#[must_use]
pub fn hash64(seed: u64, bytes: &[u8]) -> u64 {
    let mut state = seed;
    let (words, rest) = bytes.as_chunks::<8>();
    for word in words {
        state = fold64(state, u64::from_le_bytes(*word));
    }
    let mut tail = [0u8; 8];
    tail[..rest.len()].copy_from_slice(rest);
    state = fold64(state, u64::from_le_bytes(tail));
    fold64(state, bytes.len() as u64)
}

#[cfg(test)]
mod tests {
    use super::{crc32, crc32_of, fold64, hash64, mix64};

    #[test]
    fn crc32_uses_the_ieee_polynomial() {
        assert_eq!(crc32(b"123456789"), 0xcbf4_3926);
        assert_eq!(crc32_of(&[b"1234", b"", b"56789"]), 0xcbf4_3926);
    }

    #[test]
    fn mixing_function_never_changes() {
        // These values are on disks: a change here is a change of the disk format.
        assert_eq!(mix64(1), 0x5692_161d_100b_05e5);
        assert_ne!(fold64(0, 0), 0);
        assert_ne!(fold64(fold64(0, 1), 2), fold64(fold64(0, 2), 1));
        assert_ne!(hash64(0, b"a"), hash64(0, b"a\0"));
        assert_ne!(hash64(0, b""), hash64(0, b"\0\0\0\0\0\0\0\0"));
    }
}
