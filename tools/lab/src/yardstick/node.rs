//! A node stores all bytes that it receives, and reports how many it has flushed.
//!
//! The leader also sends them to its followers, and reports what a majority has flushed. A report is the number of
//! bytes since the start, as 8 bytes.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use parking_lot::{Condvar, Mutex};
use tercet::base::checksum::crc32;

/// The file is written once before the measurement, because overwrites are faster.
const FILE_BYTES: usize = 256 << 20;
const CHUNK_BYTES: usize = 256 << 10;

/// Serves one connection until it closes.
///
/// # Errors
/// The file cannot be written, or a follower has stopped.
pub fn run(followers: &[SocketAddr]) -> io::Result<()> {
    let file = create_file()?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    println!("{}", listener.local_addr()?);
    let followers: Vec<TcpStream> = followers.iter().map(connect).collect::<io::Result<_>>()?;
    let (input, _) = listener.accept()?;
    input.set_nodelay(true)?;
    let progress =
        Progress { flushed: vec![0; 1 + followers.len()], reported: 0, output: input.try_clone()? };
    let progress = Arc::new(Mutex::new(progress));
    for (place, follower) in followers.iter().enumerate() {
        let mut reports = follower.try_clone()?;
        let progress = Arc::clone(&progress);
        std::thread::spawn(move || {
            while let Ok(flushed) = read_report(&mut reports) {
                progress.lock().raise(1 + place, flushed);
            }
        });
    }
    store(input, &followers, file, progress)
}

pub fn connect(address: &SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// The file has no name, so it disappears with the process.
fn create_file() -> io::Result<File> {
    let file = tempfile::tempfile()?;
    for position in (0..FILE_BYTES).step_by(CHUNK_BYTES) {
        file.write_all_at(&[0; CHUNK_BYTES], position as u64)?;
    }
    file.sync_all()?;
    Ok(file)
}

/// Reads the next report.
///
/// # Errors
/// The connection closed.
fn read_report(stream: &mut TcpStream) -> io::Result<u64> {
    let mut report = [0; 8];
    stream.read_exact(&mut report)?;
    Ok(u64::from_le_bytes(report))
}

/// Forwards and writes the bytes of the input. Another thread flushes them.
fn store(
    mut input: TcpStream,
    followers: &[TcpStream],
    file: File,
    progress: Arc<Mutex<Progress>>,
) -> io::Result<()> {
    let file = Arc::new(file);
    let written = Arc::new(Written::default());
    {
        let file = Arc::clone(&file);
        let written = Arc::clone(&written);
        std::thread::spawn(move || flush(&file, &written, &progress));
    }
    let mut chunk = vec![0; CHUNK_BYTES];
    let mut position = 0;
    loop {
        let Ok(length @ 1..) = input.read(&mut chunk) else { return Ok(()) };
        let bytes = &chunk[..length];
        for mut follower in followers {
            follower.write_all(bytes)?;
        }
        std::hint::black_box(crc32(bytes));
        if position + length > FILE_BYTES {
            position = 0;
        }
        file.write_all_at(bytes, position as u64)?;
        position += length;
        *written.bytes.lock() += length as u64;
        written.has_grown.notify_one();
    }
}

/// Bytes that are in the file, but not necessarily on the disk.
#[derive(Default)]
struct Written {
    bytes: Mutex<u64>,
    has_grown: Condvar,
}

/// Each flush covers what was written during the one before.
fn flush(file: &File, written: &Written, progress: &Mutex<Progress>) {
    let mut flushed = 0;
    loop {
        let mut bytes = written.bytes.lock();
        written.has_grown.wait_while(&mut bytes, |bytes| *bytes == flushed);
        flushed = *bytes;
        drop(bytes);
        if let Err(error) = file.sync_data() {
            eprintln!("tercet-lab: cannot flush: {error}");
            std::process::exit(1);
        }
        progress.lock().raise(0, flushed);
    }
}

/// How many bytes each node has flushed. Reports when a majority has more.
struct Progress {
    flushed: Vec<u64>,
    reported: u64,
    output: TcpStream,
}

impl Progress {
    fn raise(&mut self, node: usize, bytes: u64) {
        self.flushed[node] = bytes;
        let mut sorted = self.flushed.clone();
        sorted.sort_unstable();
        let by_majority = sorted[(sorted.len() - 1) / 2];
        if by_majority > self.reported {
            self.reported = by_majority;
            // At the end of the measurement, the connection is closed.
            let _ = self.output.write_all(&by_majority.to_le_bytes());
        }
    }
}
