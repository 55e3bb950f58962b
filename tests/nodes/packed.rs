//! Packs data directories into one small file, so that the repository can store the data of released programs.

#![allow(clippy::unwrap_used)]

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;

/// Shorter runs of equal bytes are not worth a block of their own.
const RUN_BYTES_MIN: usize = 16;

/// Appends a file: its name and length, then blocks. A block is a count, a length, and bytes that are repeated as often
/// as the count says. So the long runs of equal bytes in a log need no space.
pub fn pack(name: &str, bytes: &[u8], out: &mut Vec<u8>) {
    writeln!(out, "{name} {}", bytes.len()).unwrap();
    let mut add = |count: usize, block: &[u8]| {
        if !block.is_empty() {
            out.extend((count as u32).to_le_bytes());
            out.extend((block.len() as u32).to_le_bytes());
            out.extend(block);
        }
    };
    let mut packed = 0;
    let mut at = 0;
    for equal in bytes.chunk_by(|a, b| a == b) {
        if equal.len() >= RUN_BYTES_MIN {
            add(1, &bytes[packed..at]);
            add(equal.len(), &equal[..1]);
            packed = at + equal.len();
        }
        at += equal.len();
    }
    add(1, &bytes[packed..]);
}

/// Writes the files of a packed file into a directory. A name that ends in `.gz` means that the file is also compressed.
pub fn unpack(file: &Path, dir: &Path) {
    let mut bytes = fs::read(file).unwrap();
    if file.extension().is_some_and(|extension| extension == "gz") {
        let compressed = std::mem::take(&mut bytes);
        GzDecoder::new(&compressed[..]).read_to_end(&mut bytes).unwrap();
    }
    let mut packed = &bytes[..];
    while let Some(end) = packed.iter().position(|byte| *byte == b'\n') {
        let (name, length) = std::str::from_utf8(&packed[..end]).unwrap().rsplit_once(' ').unwrap();
        let path = dir.join(name);
        let length = length.parse().unwrap();
        packed = &packed[end + 1..];
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        let file = File::create(path).unwrap();
        file.set_len(length).unwrap();
        let mut at = 0;
        while at < length {
            let number =
                |from: usize| u32::from_le_bytes(packed[from..from + 4].try_into().unwrap()) as usize;
            let count = number(0);
            let len = number(4);
            let block = &packed[8..8 + len];
            // Zeros stay holes.
            if block != [0] {
                file.write_all_at(&block.repeat(count), at).unwrap();
            }
            at += (count * len) as u64;
            packed = &packed[8 + len..];
        }
    }
}

pub fn pack_dir(dir: &Path, name: &str, out: &mut Vec<u8>) {
    let mut entries: Vec<_> = fs::read_dir(dir.join(name)).unwrap().map(|entry| entry.unwrap()).collect();
    entries.sort_by_key(fs::DirEntry::file_name);
    for entry in entries {
        let name = format!("{name}/{}", entry.file_name().to_str().unwrap());
        match entry.file_type().unwrap().is_dir() {
            true => pack_dir(dir, &name, out),
            false => pack(&name, &fs::read(entry.path()).unwrap(), out),
        }
    }
}

pub fn compress(packed: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
    encoder.write_all(packed).unwrap();
    encoder.finish().unwrap()
}

/// With `TERCET_WRITE_RELEASE`, writes a new file. `name` gets the version of this program.
pub fn write_if_asked(dir: &Path, name: fn(&str) -> String, pack_release: fn() -> Vec<u8>) {
    if std::env::var_os("TERCET_WRITE_RELEASE").is_some() {
        let packed = pack_release();
        fs::create_dir_all(dir).unwrap();
        File::create_new(dir.join(name(env!("CARGO_PKG_VERSION")))).unwrap().write_all(&packed).unwrap();
    }
}

pub fn list_files(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir).unwrap().map(|file| file.unwrap().path()).filter(|path| path.is_file()).collect()
}

/// The files of all releases in this directory of the test's package. With `TERCET_WRITE_RELEASE`, it first adds that of this version.
pub fn list_releases(dir: &str, pack_release: fn() -> Vec<u8>) -> Vec<PathBuf> {
    let dir = Path::new(dir);
    write_if_asked(dir, str::to_owned, pack_release);
    let releases = list_files(dir);
    assert!(!releases.is_empty(), "{}", dir.display());
    releases
}
