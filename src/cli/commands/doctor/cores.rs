//! The processor time that a node gets. A container or a service often has less than the machine.
//!
//! So this file reads the affinity, the cpuset and the CPU quota of the running node from `/proc` and `/sys`. If no node runs, it uses
//! the limits of this command.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use tercet_node::host::cores::{join_cores, parse_cores};
use tercet_node::log::layout::LOCK_NAME;
use tercet_node::settings::ThreadSettings;

use super::check::Check;
use super::host::Host;

/// The limits of one process.
#[derive(Default)]
pub struct Cores {
    /// All cores of the machine that are online. Empty: the list is unreadable, so the checks of this file are left out.
    online: Vec<usize>,
    /// The cores on which threads run that are not pinned.
    affinity: Vec<usize>,
    /// The cores to which threads can be pinned. Isolated cores are in this list, but not in `affinity`.
    cpuset: Vec<usize>,
    /// The lowest CPU quota of its control groups, in cores.
    quota: Option<f64>,
    /// `None`: no node runs, so the limits are those of this command.
    node_pid: Option<u32>,
}

/// The process that has locked the data directory.
pub fn find_node(host: &Host, data_dir: &Path) -> Option<u32> {
    let lock = data_dir.join(LOCK_NAME).metadata().ok()?;
    let major = rustix::fs::major(lock.dev());
    let minor = rustix::fs::minor(lock.dev());
    // `/proc/locks` names a file by its device and inode.
    let wanted = format!("{major:02x}:{minor:02x}:{}", lock.ino());
    host.read("proc/locks")?.lines().find_map(|line| match Vec::from_iter(line.split_whitespace())[..] {
        [_, "FLOCK", _, "WRITE", pid, file, ..] if file == wanted => pid.parse().ok(),
        _ => None,
    })
}

fn parse_list(text: &str) -> Option<Vec<usize>> {
    Some(parse_cores(text).ok()?.0)
}

/// The directories of the process's control groups, each before its parents. A container sees its own group as the root.
fn list_groups(host: &Host, process: &str) -> Vec<String> {
    let mut dirs = Vec::new();
    for line in host.read(&format!("proc/{process}/cgroup")).unwrap_or_default().lines() {
        if let [_, controllers, path] = Vec::from_iter(line.splitn(3, ':'))[..] {
            let to_dir = |group: &Path| format!("sys/fs/cgroup/{controllers}{}", group.display());
            dirs.extend(Path::new(path).ancestors().map(to_dir));
        }
    }
    dirs
}

/// The CPU quota of one control group, in cores. A group without a quota has `max` or `-1`, which doesn't parse and gives `None`.
fn read_quota(host: &Host, group: &str) -> Option<f64> {
    let read = |file: &str| host.read(&format!("{group}/{file}"));
    let of_version_1 = || Some(format!("{} {}", read("cpu.cfs_quota_us")?, read("cpu.cfs_period_us")?));
    let text = read("cpu.max").or_else(of_version_1)?;
    let (quota_us, period_us) = text.split_once(' ')?;
    Some(quota_us.parse::<u64>().ok()? as f64 / period_us.parse::<u64>().ok()? as f64)
}

impl Cores {
    pub fn read(host: &Host, node_pid: Option<u32>) -> Self {
        let node_pid = node_pid.filter(|pid| host.read(&format!("proc/{pid}/status")).is_some());
        let process = node_pid.map_or_else(|| "self".to_owned(), |pid| pid.to_string());
        let Some(online) = host.read("sys/devices/system/cpu/online").as_deref().and_then(parse_list) else {
            return Self::default();
        };
        let limit_to = |list: Option<&str>| match list.and_then(parse_list) {
            Some(cores) => cores.into_iter().filter(|core| online.contains(core)).collect(),
            None => online.clone(),
        };
        let status = host.read(&format!("proc/{process}/status")).unwrap_or_default();
        let affinity = limit_to(status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:")));
        let groups = list_groups(host, &process);
        let read_cpuset = |group: &String| {
            let files = ["cpuset.cpus.effective", "cpuset.effective_cpus"];
            files.iter().find_map(|file| host.read(&format!("{group}/{file}")))
        };
        let cpuset = limit_to(groups.iter().find_map(read_cpuset).as_deref());
        let quota = groups.iter().filter_map(|group| read_quota(host, group)).reduce(f64::min);
        Self { online, affinity, cpuset, quota, node_pid }
    }

    /// The cores on which threads of the node run.
    pub fn list_used(&self, pinned: &[usize]) -> Vec<usize> {
        let is_used = |core: &usize| self.affinity.contains(core) || pinned.contains(core);
        self.cpuset.iter().copied().filter(is_used).collect()
    }

    /// `threads` is `None` without a configuration file.
    pub fn checks(&self, host: &Host, threads: Option<&ThreadSettings>, peers: usize) -> Vec<Check> {
        let pinned = threads.map_or(&[][..], |threads| &threads.cores);
        let spinning = threads.map_or(0, |threads| threads.count_spinning(peers));
        let used = self.list_used(pinned);
        let checks =
            [self.check_count(pinned, spinning), self.check_quota(used.len()), check_governors(host, &used)];
        checks.into_iter().flatten().collect()
    }

    fn check_count(&self, pinned: &[usize], spinning: usize) -> Option<Check> {
        let usable = self.list_used(pinned).len();
        let advice = match pinned.iter().find(|core| !self.cpuset.contains(core)) {
            Some(core) if self.online.contains(core) => Some(format!(
                "the cpuset has no core {core}, so the node won't start: choose `threads.cores` from {}",
                join_cores(&self.cpuset)
            )),
            Some(core) => Some(format!("this machine has no core {core}, so the node won't start: change `threads.cores`")),
            None if spinning >= usable => {
                Some("spinning threads leave no core for other work: use `threads.mode = \"shared\"`, or `threads.idle = \"park\"`".to_owned())
            }
            None => None,
        };
        let user = self
            .node_pid
            .map_or_else(|| "this command".to_owned(), |pid| format!("the node (process {pid})"));
        let value = format!(
            "{usable} of {} usable by {user}, {} pinned, {spinning} threads spin",
            self.online.len(),
            pinned.len()
        );
        (!self.online.is_empty()).then(|| Check::new("cores", value, advice.as_deref()))
    }

    fn check_quota(&self, usable: usize) -> Option<Check> {
        let quota = self.quota?;
        let advice = "the kernel pauses the node when it has used this up: remove the limit (CPUQuota, --cpus or limits.cpu), or use a cpuset";
        Some(Check::new("CPU quota", format!("{quota:.2} cores"), (quota < usable as f64).then_some(advice)))
    }
}

/// `None`: the cores have no governor, as in most virtual machines.
fn check_governors(host: &Host, cores: &[usize]) -> Option<Check> {
    let name = "CPU governor";
    let read =
        |core: &usize| host.read(&format!("sys/devices/system/cpu/cpu{core}/cpufreq/scaling_governor"));
    let is_slow = |core: &usize| read(core).is_some_and(|governor| governor != "performance");
    let slow = Vec::from_iter(cores.iter().copied().filter(is_slow));
    if slow.is_empty() {
        return cores.iter().find_map(read).map(|governor| Check::good(name, governor));
    }
    let mut governors = Vec::from_iter(slow.iter().filter_map(read));
    governors.sort();
    governors.dedup();
    let advice = format!(
        "these cores wake up slowly: run `cpupower -c {} frequency-set -g performance`",
        join_cores(&slow)
    );
    Some(Check::new(name, governors.join(", "), Some(&advice)))
}

#[cfg(test)]
mod tests {
    use super::super::host::tests::host;
    use super::{Cores, check_governors};

    const ONLINE: (&str, &str) = ("sys/devices/system/cpu/online", "0-3");

    #[test]
    fn missing_and_too_few_cores_get_advice() {
        let (_dir, host) = host(&[
            ONLINE,
            ("proc/7/status", "Name:\ttercet\nCpus_allowed_list:\t1\n"),
            ("proc/7/cgroup", "0::/system.slice/tercet.service"),
            ("sys/fs/cgroup/cpuset.cpus.effective", "0-3"),
            ("sys/fs/cgroup/system.slice/cpuset.cpus.effective", "1-2"),
        ]);
        let check = |pinned, spinning| Cores::read(&host, Some(7)).check_count(pinned, spinning).unwrap();
        assert_eq!(check(&[], 0).value, "1 of 4 usable by the node (process 7), 0 pinned, 0 threads spin");
        assert_eq!(check(&[2], 1).advice, None, "an isolated core");
        assert!(check(&[3], 0).advice.unwrap().contains("the cpuset has no core 3"));
        assert!(check(&[7], 0).advice.unwrap().contains("this machine has no core 7"));
        assert!(check(&[], 1).advice.unwrap().contains("leave no core"));
    }

    #[test]
    fn lowest_quota_counts() {
        let version_2 = [
            ONLINE,
            ("proc/self/cgroup", "0::/pod/node"),
            ("sys/fs/cgroup/pod/node/cpu.max", "max 100000"),
            ("sys/fs/cgroup/pod/cpu.max", "50000 100000"),
            ("sys/fs/cgroup/cpu.max", "300000 100000"),
        ];
        let version_1 = [
            ONLINE,
            ("proc/self/cgroup", "3:cpu,cpuacct:/docker/1f"),
            ("sys/fs/cgroup/cpu,cpuacct/cpu.cfs_quota_us", "50000"),
            ("sys/fs/cgroup/cpu,cpuacct/cpu.cfs_period_us", "100000"),
        ];
        for files in [&version_2[..], &version_1] {
            let (_dir, host) = host(files);
            let check = Cores::read(&host, None).check_quota(1).unwrap();
            assert_eq!((check.value.as_str(), check.advice.is_some()), ("0.50 cores", true));
        }
    }

    #[test]
    fn governor_of_each_used_core_counts() {
        let (_dir, host) = host(&[
            ("sys/devices/system/cpu/cpu0/cpufreq/scaling_governor", "performance\n"),
            ("sys/devices/system/cpu/cpu1/cpufreq/scaling_governor", "powersave\n"),
        ]);
        assert_eq!(check_governors(&host, &[0]).unwrap().advice, None);
        assert!(check_governors(&host, &[0, 1]).unwrap().advice.unwrap().contains("-c 1 "));
        assert_eq!(check_governors(&host, &[2]), None, "a virtual machine has none");
    }
}
