//! Resource usage of node processes on this machine, read from `/proc`.
//!
//! A benchmark reports the nodes' CPU time and memory. This file also reads what can distort its result: CPU limits, time that the
//! hypervisor has taken, and interrupts. It changes nothing.

use std::collections::BTreeMap;
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

/// Ticks per second in `/proc/PID/stat`. Linux guarantees this value.
const TICKS_PER_SECOND: f64 = 100.0;
/// The state of a listening socket in `/proc/net/tcp`.
const LISTEN: &str = "0A";

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Usage {
    /// User and system CPU time.
    pub cpu_s: f64,
    /// The greatest sum of `anonymous_bytes` and `mapped_bytes`.
    pub rss_peak_bytes: u64,
    /// The memory that the process needs.
    pub anonymous_bytes: u64,
    /// Pages of mapped files, such as the log. They belong to the system's cache.
    pub mapped_bytes: u64,
}

/// The process that listens on a loopback address, if it can be found.
pub fn listener(address: SocketAddr) -> Option<u32> {
    if !address.ip().is_loopback() {
        return None;
    }
    let table = match address.ip() {
        IpAddr::V4(_) => fs::read_to_string("/proc/net/tcp").ok()?,
        IpAddr::V6(_) => fs::read_to_string("/proc/net/tcp6").ok()?,
    };
    let socket = format!("socket:[{}]", listening_inode(&table, address.port())?);
    let processes = fs::read_dir("/proc").ok()?.filter_map(Result::ok);
    let pids = processes.filter_map(|process| process.file_name().to_str()?.parse::<u32>().ok());
    pids.into_iter().find(|pid| has_open_socket(*pid, &socket))
}

fn has_open_socket(pid: u32, socket: &str) -> bool {
    // Other users' processes are not readable.
    let Ok(descriptors) = fs::read_dir(format!("/proc/{pid}/fd")) else { return false };
    let mut targets = descriptors.filter_map(Result::ok).filter_map(|fd| fs::read_link(fd.path()).ok());
    targets.any(|target| target == Path::new(socket))
}

/// The inode of the socket that listens on `port`, on any address.
fn listening_inode(table: &str, port: u16) -> Option<u64> {
    let port = format!("{port:04X}");
    table.lines().skip(1).find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let local = fields.get(1)?.rsplit_once(':')?.1;
        // Field 1 is the local address, field 3 the state, and field 9 the inode.
        (local == port && *fields.get(3)? == LISTEN).then(|| fields.get(9)?.parse().ok())?
    })
}

/// The usage of a process, or `None` if it has ended.
pub fn usage(pid: u32) -> Option<Usage> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    Some(Usage {
        cpu_s: cpu_s(&stat)?,
        rss_peak_bytes: status_bytes(&status, "VmHWM:")?,
        anonymous_bytes: status_bytes(&status, "RssAnon:")?,
        mapped_bytes: status_bytes(&status, "RssFile:")? + status_bytes(&status, "RssShmem:")?,
    })
}

/// How long a CPU limit has stopped the cgroup of this process, for example in a container. `None` if that is unknown.
pub fn throttled_time() -> Option<Duration> {
    find_throttled_time(Path::new("/sys/fs/cgroup"), &fs::read_to_string("/proc/self/cgroup").ok()?)
}

/// `cgroups` is described in `man 7 cgroups`.
fn find_throttled_time(root: &Path, cgroups: &str) -> Option<Duration> {
    let read = |dir: &Path| {
        fs::read_to_string(dir.join("cpu.stat")).ok()?.lines().find_map(|line| {
            match line.split_once(' ')? {
                ("throttled_usec", us) => us.parse().ok().map(Duration::from_micros),
                ("throttled_time", ns) => ns.parse().ok().map(Duration::from_nanos),
                _ => None,
            }
        })
    };
    let groups = cgroups.lines().filter_map(|line| line.split_once(':')?.1.split_once(":/"));
    // The limit may be that of a parent. A container sees its own group as the root.
    let dirs = groups.flat_map(|(controllers, group)| {
        Path::new(group).ancestors().map(move |group| root.join(controllers).join(group))
    });
    dirs.filter_map(|dir| read(&dir)).reduce(|sum, time| sum + time)
}

/// CPU time of this machine since its start, in ticks, over all CPUs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MachineTicks {
    total: u64,
    /// Time that the hypervisor gave to other virtual machines (steal).
    stolen: u64,
}

impl MachineTicks {
    /// The current values, if `/proc/stat` can be read.
    pub fn now() -> Option<Self> {
        Self::parse(&fs::read_to_string("/proc/stat").ok()?)
    }

    fn parse(stat: &str) -> Option<Self> {
        let fields = stat.lines().next()?.strip_prefix("cpu ")?.split_whitespace();
        // user nice system idle iowait irq softirq steal. The later fields are already part of user and nice.
        let ticks: Vec<u64> = fields.take(8).map(str::parse).collect::<Result<_, _>>().ok()?;
        Some(Self { total: ticks.iter().sum(), stolen: *ticks.get(7)? })
    }

    /// Stolen CPU time since `before`, in percent.
    pub fn stolen_pct_since(&self, before: &Self) -> f64 {
        let total = self.total.saturating_sub(before.total);
        self.stolen.saturating_sub(before.stolen) as f64 * 100.0 / total.max(1) as f64
    }
}

/// How many interrupts of devices each core has handled since the start of this machine.
#[derive(Clone, Debug, Default)]
pub struct Interrupts(BTreeMap<usize, u64>);

impl Interrupts {
    /// Empty if `/proc/interrupts` can't be read.
    pub fn now() -> Self {
        Self::parse(&fs::read_to_string("/proc/interrupts").unwrap_or_default())
    }

    fn parse(table: &str) -> Self {
        let mut lines = table.lines().map(str::split_whitespace);
        // Cores that are offline have no column.
        let cores: Vec<usize> = lines
            .next()
            .into_iter()
            .flatten()
            .map_while(|name| name.strip_prefix("CPU")?.parse().ok())
            .collect();
        let mut counts = BTreeMap::new();
        for mut fields in lines {
            // Devices have numbers. Timers and other cores have names.
            if fields.next().is_some_and(|name| name.trim_end_matches(':').parse::<u32>().is_ok()) {
                for (core, count) in cores.iter().zip(fields.map_while(|count| count.parse::<u64>().ok())) {
                    *counts.entry(*core).or_default() += count;
                }
            }
        }
        Self(counts)
    }

    /// The core that has handled most interrupts since `before`.
    pub fn busiest_core_since(&self, before: &Self) -> Option<usize> {
        let growth = |core| self.0[core].saturating_sub(before.0.get(core).copied().unwrap_or(0));
        self.0.keys().filter(|core| growth(*core) > 0).max_by_key(|core| growth(*core)).copied()
    }
}

/// The cores on which this thread may run.
pub fn own_cores() -> Vec<usize> {
    core_affinity::get_core_ids().unwrap_or_default().iter().map(|core| core.id).collect()
}

fn cpu_s(stat: &str) -> Option<f64> {
    // The process name can contain parentheses, so the fields are counted from the last one.
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    // Fields 11 and 12 after the name are the user time and the system time.
    let ticks: u64 = fields.get(11)?.parse::<u64>().ok()? + fields.get(12)?.parse::<u64>().ok()?;
    Some(ticks as f64 / TICKS_PER_SECOND)
}

fn status_bytes(status: &str, name: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(name))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib << 10)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::{
        Duration, Interrupts, MachineTicks, cpu_s, find_throttled_time, fs, listener, listening_inode,
        status_bytes, usage,
    };

    #[test]
    fn throttled_time_is_found_in_both_versions() {
        let root = tempfile::tempdir().unwrap();
        let write = |group: &str, text: &str| {
            fs::create_dir_all(root.path().join(group)).unwrap();
            fs::write(root.path().join(group).join("cpu.stat"), text).unwrap();
        };
        write("", "usage_usec 900\n");
        write("limited", "nr_throttled 2\nthrottled_usec 7000\n");
        write("limited/own", "throttled_usec 0\n");
        write("cpu,cpuacct", "throttled_time 3000000\n");
        let find = |cgroups| find_throttled_time(root.path(), cgroups);
        assert_eq!(find("0::/limited/own\n"), Some(Duration::from_millis(7)));
        assert_eq!(
            find("4:memory:/a\n3:cpu,cpuacct:/outside/of/the/container\n"),
            Some(Duration::from_millis(3))
        );
        assert_eq!((find("0::/\n"), find("garbage")), (None, None));
    }

    #[test]
    fn steal_is_percent_of_cpu_time() {
        let at = |text: &str| MachineTicks::parse(text).unwrap();
        let before = at("cpu  100 0 50 800 10 0 20 20 7 0\ncpu0 1 2 3\n");
        let after = at("cpu  150 0 70 900 10 0 20 50 9 0\n");
        assert!((after.stolen_pct_since(&before) - 15.0).abs() < 1e-9);
        assert!(before.stolen_pct_since(&after).abs() < 1e-9, "counters that ran backwards count as zero");
        for broken in ["", "cpu0 1 2 3 4 5 6 7 8", "cpu  1 2 3 4 5 6 7", "cpu  1 2 3 4 5 6 7 x"] {
            assert_eq!(MachineTicks::parse(broken), None, "{broken}");
        }
    }

    #[test]
    fn core_with_most_new_interrupts_is_found() {
        let at = |network: u32, disk: u32, timer: u32| {
            Interrupts::parse(&format!(
                "      CPU0 CPU2\n 35: {network} 0 PCI-MSIX 1-edge eth0\n 36: 4 {disk} 17 Edge disk\nLOC: {timer} 0 Local timer\nERR: 0\n"
            ))
        };
        let before = at(9_000, 10, 0);
        assert_eq!(at(9_005, 50, 700).busiest_core_since(&before), Some(2));
        assert_eq!(at(9_500, 50, 700).busiest_core_since(&before), Some(0));
        assert_eq!(at(9_000, 10, 700).busiest_core_since(&before), None);
        assert_eq!(Interrupts::parse("garbage\n1: 5\n").busiest_core_since(&before), None);
    }

    #[test]
    fn process_is_found_by_its_port() {
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = socket.local_addr().unwrap();
        assert_eq!(listener(address), Some(std::process::id()));
        drop(socket);
        assert_eq!(listener(address), None);
        assert_eq!(listener("192.0.2.1:9001".parse().unwrap()), None, "address of another machine");
        assert!(usage(std::process::id()).unwrap().rss_peak_bytes > 0);
    }

    #[test]
    fn proc_files_are_parsed() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n\
                     0: 0100007F:2329 0100007F:9C40 01 00000000:00000000 00:00000000 00000000     0        0 111 1\n\
                     1: 0100007F:2329 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 222 1\n";
        assert_eq!(listening_inode(table, 9001), Some(222));
        assert_eq!(listening_inode(table, 9002), None);
        let stat = "77 (a) b (c) S 1 77 77 0 -1 4194304 100 0 0 0 250 50 0 0 20 0 5 0 1 1 1";
        assert_eq!(cpu_s(stat), Some(3.0));
        assert_eq!(cpu_s("garbage"), None);
        assert_eq!(status_bytes("Name:\tx\nVmHWM:\t    2048 kB\n", "VmHWM:"), Some(2 << 20));
        assert_eq!(status_bytes("Name:\tx\n", "VmHWM:"), None);
    }
}
