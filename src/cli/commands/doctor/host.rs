//! Checks the file system, the disk, the clock source, the limit of open files and huge pages for `tercet doctor`.
//!
//! [`Host`] reads `/proc` and `/sys` below a root directory, so that tests can supply their own files. The checks give advice, and
//! change no setting.

use std::fs;
use std::path::{Path, PathBuf};

use rustix::process::{Resource, getrlimit};
use tercet_node::host::machine::{Mount, find_mount};

use super::check::Check;

/// Each segment and each client needs a file.
const OPEN_FILES_MIN: u64 = 65_536;

/// The system's files, or copies of them.
pub struct Host {
    root: PathBuf,
}

impl Default for Host {
    fn default() -> Self {
        Self { root: PathBuf::from("/") }
    }
}

impl Host {
    pub fn read(&self, path: &str) -> Option<String> {
        let text = fs::read_to_string(self.root.join(path)).ok()?;
        Some(text.trim().to_owned()).filter(|text| !text.is_empty())
    }

    /// Runs all checks of this file. A check is left out if the system lacks its files.
    pub fn checks(&self, data_dir: &Path) -> Vec<Check> {
        let mount = fs::canonicalize(data_dir)
            .ok()
            .and_then(|dir| find_mount(&self.read("proc/self/mountinfo").unwrap_or_default(), &dir));
        let mut checks = Vec::new();
        checks.extend(mount.as_ref().map(check_file_system));
        checks.extend(mount.as_ref().and_then(|mount| self.check_device(mount)));
        checks.extend(self.check_clock_source());
        checks.push(check_open_files(getrlimit(Resource::Nofile).maximum));
        checks.extend(self.check_huge_pages());
        checks
    }

    fn check_device(&self, mount: &Mount) -> Option<Check> {
        // A partition has no queue of its own.
        let read = |name: &str| {
            let own = format!("sys/dev/block/{}/queue/{name}", mount.device);
            let of_disk = format!("sys/dev/block/{}/../queue/{name}", mount.device);
            self.read(&own).or_else(|| self.read(&of_disk))
        };
        let kind = if read("rotational")? == "1" { "hard disk, or unknown" } else { "solid state" };
        let cache = read("write_cache").unwrap_or_default();
        let value = if cache.is_empty() { kind.to_owned() } else { format!("{kind}, {cache} cache") };
        Some(Check::good("disk", value))
    }

    fn check_clock_source(&self) -> Option<Check> {
        let source = self.read("sys/devices/system/clocksource/clocksource0/current_clocksource")?;
        let is_slow = !matches!(
            source.as_str(),
            "tsc" | "kvm-clock" | "arch_sys_counter" | "hyperv_clocksource_tsc_page"
        );
        let advice = "reading this clock is slow: use `tsc`, if the processor has a stable one";
        Some(Check::new("clock source", source, is_slow.then_some(advice)))
    }

    fn check_huge_pages(&self) -> Option<Check> {
        let choices = self.read("sys/kernel/mm/transparent_hugepage/enabled")?;
        // The active choice is in brackets, as in `always [madvise] never`.
        let chosen = choices.split(['[', ']']).nth(1)?.to_owned();
        let advice = "the kernel may pause threads to build huge pages: set `madvise`";
        let is_always = chosen == "always";
        Some(Check::new("transparent huge pages", chosen, is_always.then_some(advice)))
    }
}

fn check_file_system(mount: &Mount) -> Check {
    let has_option = |wanted: &str| mount.options.split(',').any(|option| option == wanted);
    // The type can have a subtype, for example `fuse.sshfs`.
    let advice = match mount.kind.split('.').next().unwrap_or_default() {
        "tmpfs" | "ramfs" | "overlay" => {
            Some("the data is lost with the machine or the container: use a disk")
        }
        "nfs" | "nfs4" | "cifs" | "9p" | "fuse" => {
            Some("use a local disk: flushes over a network are slow or unsafe")
        }
        _ if has_option("nobarrier") || has_option("barrier=0") => {
            Some("flushes do not reach the disk, so a power failure can lose events: remove `nobarrier`")
        }
        _ if has_option("sync") => Some("each write is flushed on its own: remove `sync`"),
        _ => None,
    };
    Check::new("file system", format!("{} ({})", mount.kind, mount.options), advice)
}

fn check_open_files(limit: Option<u64>) -> Check {
    let value = limit.map_or_else(|| "unlimited".to_owned(), |limit| limit.to_string());
    let advice =
        "each client and each log file needs one: raise the hard limit to 65536 (LimitNOFILE in systemd)";
    let is_low = limit.is_some_and(|limit| limit < OPEN_FILES_MIN);
    Check::new("open files", value, is_low.then_some(advice))
}

#[cfg(test)]
pub mod tests {
    use std::fs;

    use super::{Host, Mount, check_file_system, check_open_files};

    pub fn host(files: &[(&str, &str)]) -> (tempfile::TempDir, Host) {
        let dir = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = dir.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let root = dir.path().to_owned();
        (dir, Host { root })
    }

    #[test]
    fn slow_settings_get_advice() {
        let (_dir, host) = host(&[
            ("sys/devices/system/clocksource/clocksource0/current_clocksource", "hpet\n"),
            ("sys/kernel/mm/transparent_hugepage/enabled", "[always] madvise never\n"),
        ]);
        for check in [host.check_clock_source(), host.check_huge_pages()] {
            assert!(check.as_ref().is_some_and(|check| check.advice.is_some()), "{check:?}");
        }
    }

    #[test]
    fn good_settings_need_no_change() {
        let (_dir, host) = host(&[
            ("sys/devices/system/clocksource/clocksource0/current_clocksource", "tsc\n"),
            ("sys/kernel/mm/transparent_hugepage/enabled", "always [madvise] never\n"),
            ("sys/dev/block/8:1/queue/rotational", "0\n"),
            ("sys/dev/block/8:1/queue/write_cache", "write through\n"),
        ]);
        let mount =
            Mount { device: "8:1".to_owned(), kind: "ext4".to_owned(), options: "rw,noatime".to_owned() };
        let disk = host.check_device(&mount).unwrap();
        assert_eq!((disk.value.as_str(), disk.advice), ("solid state, write through cache", None));
        assert_eq!(host.check_huge_pages().unwrap().advice, None);
        assert_eq!(check_file_system(&mount).advice, None);
        assert_eq!(check_open_files(None).advice, None);
    }

    #[test]
    fn unsafe_file_systems_get_advice() {
        let advice = |kind: &str, options: &str| {
            let mount = Mount { device: String::new(), kind: kind.to_owned(), options: options.to_owned() };
            check_file_system(&mount).advice.unwrap_or_default()
        };
        assert!(advice("ext4", "rw,nobarrier").contains("power failure"));
        assert!(advice("tmpfs", "rw").contains("use a disk"));
        for over_a_network in ["nfs4", "fuse.sshfs"] {
            assert!(advice(over_a_network, "rw").contains("local disk"));
        }
    }
}
