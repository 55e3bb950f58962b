//! Describes this machine, and measures its loopback round trips and its disk. These numbers bound what a cluster can reach here.
//!
//! `tercet bench` and `tercet doctor` use the results. The measurements write only to a temporary file.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use tercet_core::base::prng::Prng;
use tercet_core::metrics::{LatencyRecorder, LatencySummary};

/// The duration of each of the three measurements.
const MEASURE: Duration = Duration::from_millis(500);
/// The measurements write to a file of this size. It is written once before, because overwrites are faster.
const FILE_BYTES: usize = 32 << 20;
const CHUNK_BYTES: usize = 1 << 20;
/// The size of a typical write to the log.
const FLUSH_BYTES: usize = 32 << 10;
const PING_BYTES: usize = 64;

/// A lower bound for latencies and an upper bound for throughput.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// A TCP round trip on the loopback interface.
    pub round_trip: LatencySummary,
    /// Overwriting 32 KiB and flushing them to the disk.
    pub flush: LatencySummary,
    /// Sequential overwrites, flushed at the end.
    pub disk_bytes_per_s: f64,
}

impl Limits {
    /// Measures for about 2 s. The file in `dir` has no name, so nothing remains after a crash.
    pub fn measure(dir: &Path) -> io::Result<Self> {
        let file = tempfile::tempfile_in(dir)?;
        let mut chunk = vec![0; CHUNK_BYTES];
        // Random bytes do not compress.
        Prng::new(1).fill(&mut chunk);
        write_all(&file, &chunk)?;
        Ok(Self {
            round_trip: measure_round_trips()?.summary(),
            flush: measure_flushes(&file, &chunk)?.summary(),
            disk_bytes_per_s: measure_bandwidth(&file, &chunk)?,
        })
    }
}

fn write_all(file: &File, chunk: &[u8]) -> io::Result<()> {
    for position in (0..FILE_BYTES).step_by(chunk.len()) {
        file.write_all_at(chunk, position as u64)?;
    }
    file.sync_data()
}

fn measure_round_trips() -> io::Result<LatencyRecorder> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let mut client = TcpStream::connect(listener.local_addr()?)?;
    let (mut server, _) = listener.accept()?;
    for stream in [&client, &server] {
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(Duration::from_secs(5)))?;
    }
    let echo = std::thread::spawn(move || {
        let mut ping = [0; PING_BYTES];
        while server.read_exact(&mut ping).is_ok() && server.write_all(&ping).is_ok() {}
    });
    let started = Instant::now();
    let mut ping = [0; PING_BYTES];
    let mut recorder = LatencyRecorder::new();
    while started.elapsed() < MEASURE {
        let sent = Instant::now();
        client.write_all(&ping)?;
        client.read_exact(&mut ping)?;
        recorder.record_ns(sent.elapsed().as_nanos() as u64);
    }
    // The other thread ends with the connection.
    drop(client);
    let _ = echo.join();
    Ok(recorder)
}

fn measure_flushes(file: &File, chunk: &[u8]) -> io::Result<LatencyRecorder> {
    let started = Instant::now();
    let mut recorder = LatencyRecorder::new();
    for position in (0..FILE_BYTES).step_by(FLUSH_BYTES).cycle() {
        let begun = Instant::now();
        file.write_all_at(&chunk[..FLUSH_BYTES], position as u64)?;
        file.sync_data()?;
        recorder.record_ns(begun.elapsed().as_nanos() as u64);
        if started.elapsed() >= MEASURE {
            break;
        }
    }
    Ok(recorder)
}

fn measure_bandwidth(file: &File, chunk: &[u8]) -> io::Result<f64> {
    let started = Instant::now();
    let mut bytes = 0;
    while bytes == 0 || started.elapsed() < MEASURE {
        write_all(file, chunk)?;
        bytes += FILE_BYTES;
    }
    Ok(bytes as f64 / started.elapsed().as_secs_f64())
}

/// The hardware and the operating system.
#[derive(Clone, Debug)]
pub struct Environment {
    pub cpu: String,
    /// CPUs that this process can use.
    pub cores: usize,
    pub kernel: String,
}

impl Environment {
    pub fn read() -> Self {
        let cpu = fs::read_to_string("/proc/cpuinfo").ok().and_then(|text| cpu_model(&text));
        let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
        Self {
            cpu: cpu.unwrap_or_else(|| std::env::consts::ARCH.to_owned()),
            cores: std::thread::available_parallelism().map_or(1, usize::from),
            kernel: format!("Linux {}", kernel.trim()),
        }
    }
}

fn cpu_model(cpuinfo: &str) -> Option<String> {
    let line = cpuinfo.lines().find(|line| line.starts_with("model name"))?;
    Some(line.split_once(':')?.1.trim().to_owned())
}

/// The type of the file system that contains `dir`, for example `ext4`.
pub fn file_system(dir: &Path) -> Option<String> {
    let mounts = fs::read_to_string("/proc/self/mountinfo").ok()?;
    find_mount(&mounts, &dir.canonicalize().ok()?).map(|mount| mount.kind)
}

/// A mounted file system.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Mount {
    /// Major and minor number, for example `254:0`.
    pub device: String,
    pub kind: String,
    /// The options of the mount and of the file system.
    pub options: String,
}

/// The file system that contains `dir`. `mountinfo` is described in `man 5 proc`.
pub fn find_mount(mountinfo: &str, dir: &Path) -> Option<Mount> {
    let mounts = mountinfo.lines().filter_map(|line| {
        let (mount, source) = line.split_once(" - ")?;
        // Field 2 is the device, field 4 the mount point, and field 5 has the options of the mount.
        let mount: Vec<&str> = mount.split(' ').collect();
        // Spaces in paths are written as \040.
        let point = mount.get(4)?.replace("\\040", " ");
        let kind = source.split(' ').next()?;
        let options = source.rsplit(' ').next()?;
        dir.starts_with(&point).then(|| {
            let device = (*mount.get(2)?).to_owned();
            let options = format!("{},{options}", mount.get(5)?);
            Some((point.len(), Mount { device, kind: kind.to_owned(), options }))
        })?
    });
    // A later mount covers an earlier one at the same place.
    mounts.max_by_key(|(length, _)| *length).map(|(_, mount)| mount)
}

#[cfg(test)]
mod tests {
    use super::{Limits, Path, cpu_model, find_mount};

    #[test]
    fn limits_are_measured_and_leave_no_file() {
        let dir = tempfile::tempdir().unwrap();
        let limits = Limits::measure(dir.path()).unwrap();
        assert!(limits.round_trip.count > 0 && limits.flush.count > 0, "{limits:?}");
        assert!(limits.disk_bytes_per_s > 0.0);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
        assert!(Limits::measure(&dir.path().join("missing")).is_err());
    }

    #[test]
    fn file_system_is_that_of_the_innermost_mount() {
        let mounts = "22 1 254:0 / / rw,relatime shared:1 - ext4 /dev/vda rw\n\
                      30 22 0:25 / /tmp rw - tmpfs tmpfs rw\n\
                      31 22 0:26 / /my\\040disk rw - btrfs /dev/vdb rw\n\
                      32 22 0:27 / /tmp rw - xfs /dev/vdc rw\n";
        let kind = |dir: &str| find_mount(mounts, Path::new(dir)).unwrap().kind;
        assert_eq!([kind("/tmp/a"), kind("/tmpfs"), kind("/my disk")], ["xfs", "ext4", "btrfs"]);
        assert_eq!(find_mount("", Path::new("/")), None);
        let root = find_mount(mounts, Path::new("/data")).unwrap();
        assert_eq!((root.device.as_str(), root.options.as_str()), ("254:0", "rw,relatime,rw"));
    }

    #[test]
    fn cpu_model_is_parsed() {
        let text = "processor\t: 0\nmodel name\t: Fast CPU: 3 GHz\nflags\t: a b\n";
        assert_eq!(cpu_model(text).as_deref(), Some("Fast CPU: 3 GHz"));
        assert_eq!(cpu_model("processor : 0\n"), None);
    }
}
