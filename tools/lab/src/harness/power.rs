//! Disks whose power can be cut: each is an ext4 file system in a file, behind a loop device.
//!
//! A cut is ext4's own shutdown call, without a flush of the journal. From then on nothing reaches the device, and
//! unsynced writes are lost. (`kill -9` does not test syncs, because the page cache survives the process.) Flushed
//! data is always kept, so disks that lose it are not tested here.
//!
//! This needs root, loop devices and `mkfs.ext4`. The mounts are private to the calling thread and its children, so
//! that they always end with the tool; see [`enter_private_mounts`].

use std::ffi::OsStr;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::ioctl::{Setter, ioctl, opcode};
use rustix::thread::{UnshareFlags, unshare_unsafe};

use super::error::{LabError, LabResult};

/// `EXT4_IOC_SHUTDOWN`: `_IOR('X', 125, __u32)`.
const SHUTDOWN: rustix::ioctl::Opcode = opcode::read::<u32>(b'X', 125);
/// `EXT4_GOING_FLAGS_NOLOGFLUSH`: without a flush of the journal.
const NO_LOG_FLUSH: u32 = 2;
/// How long a dead process may keep a file system busy.
const BUSY_LIMIT: Duration = Duration::from_secs(10);
const LOOK: Duration = Duration::from_millis(10);

/// Gives this thread a private mount namespace. The processes and threads that it starts share it, and its mounts end
/// with the last of them.
///
/// # Errors
/// [`LabError::Environment`] if the system does not allow it.
pub fn enter_private_mounts() -> LabResult<()> {
    // SAFETY: no other thread shares memory that depends on the mount namespace, and no file descriptor is touched.
    let entered = unsafe { unshare_unsafe(UnshareFlags::NEWNS) };
    entered.map_err(|error| {
        LabError::Environment(format!("power cuts need root and a private mount namespace: {error}"))
    })?;
    run("mount", ["--make-rprivate", "/"])
}

/// Runs a system tool. Its error output becomes one line.
fn run<S: AsRef<OsStr>>(tool: &str, arguments: impl IntoIterator<Item = S>) -> LabResult<()> {
    let output = Command::new(tool).args(arguments).stdin(Stdio::null()).output();
    let said = match output {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => String::from_utf8_lossy(&output.stderr).trim().replace('\n', "; "),
        Err(error) => error.to_string(),
    };
    Err(LabError::Environment(format!(
        "power cuts need root, loop devices and mkfs.ext4; {tool} failed: {said}"
    )))
}

/// A file system in a file. Dropping it unmounts the file system, but does not delete the file.
#[derive(Debug)]
pub struct LossyDisk {
    image: PathBuf,
    mount_point: PathBuf,
    is_mounted: bool,
}

impl LossyDisk {
    /// The programs that it runs.
    pub const PROGRAMS: &[&str] =
        &["fallocate", "filefrag", "fsfreeze", "mkfs.ext4", "mount", "sync", "umount"];

    /// Creates and mounts an empty file system of `bytes` bytes. Its file lies beside the mount point.
    ///
    /// # Errors
    /// [`LabError::Environment`] if the machine does not support it.
    pub fn create(mount_point: &Path, bytes: u64) -> LabResult<Self> {
        fs::create_dir_all(mount_point)?;
        let image = mount_point.with_extension("image");
        File::create(&image)?.set_len(bytes)?;
        // Initialize everything now, so that the kernel writes nothing in the background later.
        let lazy = "lazy_itable_init=0,lazy_journal_init=0,nodiscard";
        // Small file systems would get blocks of 1 KiB. Then `make_thin` could take away the end of a file's data.
        let options = ["-q", "-F", "-b", "4096", "-E", lazy].map(OsStr::new);
        run("mkfs.ext4", options.into_iter().chain([image.as_os_str()]))?;
        let mut disk = Self { image, mount_point: mount_point.to_owned(), is_mounted: false };
        disk.mount()?;
        // `format` needs an empty data directory.
        fs::remove_dir(mount_point.join("lost+found"))?;
        run("sync", ["-f".as_ref(), mount_point.as_os_str()])?;
        Ok(disk)
    }

    fn mount(&mut self) -> LabResult<()> {
        run(
            "mount",
            [
                OsStr::new("-o"),
                "loop,errors=remount-ro".as_ref(),
                self.image.as_os_str(),
                self.mount_point.as_os_str(),
            ],
        )?;
        self.is_mounted = true;
        Ok(())
    }

    #[must_use]
    pub fn mount_point(&self) -> &Path {
        &self.mount_point
    }

    /// Opens the handle for a power cut. The cut itself is then a single system call.
    ///
    /// # Errors
    /// The mount point cannot be opened.
    pub fn switch(&self) -> LabResult<Switch> {
        Ok(Switch(File::open(&self.mount_point)?))
    }

    /// Makes the file system read-only, as ext4 does when it finds errors in its own structures. (`mount -o
    /// remount,ro` fails while files are open for writing.) Returns false if the kernel does not support this.
    ///
    /// # Errors
    /// The file system is not mounted, or the kernel refuses.
    pub fn break_to_read_only(&self) -> LabResult<bool> {
        let trigger = PathBuf::from(format!("/sys/fs/ext4/{}/trigger_fs_error", self.device()?));
        if !trigger.exists() {
            return Ok(false);
        }
        fs::write(trigger, "error injected by tercet-lab")?;
        Ok(true)
    }

    /// Name of the loop device.
    fn device(&self) -> LabResult<String> {
        let table = fs::read_to_string("/proc/thread-self/mounts")?;
        let point = self.mount_point.display().to_string();
        let device = table.lines().find_map(|line| {
            let mut words = line.split(' ');
            let device = words.next()?;
            (words.next()? == point).then(|| device.rsplit('/').next().unwrap_or(device).to_owned())
        });
        device.ok_or_else(|| LabError::Failed(format!("{point} is not mounted")))
    }

    /// Takes the device's space away from the end of a file, which contains only zeros from `from` on. Like on a thin volume,
    /// later writes there need space in the file system that holds the image.
    ///
    /// # Errors
    /// `filefrag` or `fallocate` is missing, or the kernel refuses.
    pub fn make_thin(&self, file: &Path, from: u64) -> LabResult<()> {
        // The loop device reports a write as successful if only its first part has space. So each page is written alone.
        fs::write(format!("/sys/block/{}/queue/max_sectors_kb", self.device()?), "4")?;
        // Everything else in the image keeps its space, so that ext4 can write its own structures.
        let bytes = format!("--length={}", fs::metadata(&self.image)?.len());
        run("fallocate", [OsStr::new(&bytes), self.image.as_os_str()])?;
        let found = Command::new("filefrag").args(["-v", "-b4096"]).arg(file).output()?;
        let first = from.div_ceil(4096);
        for line in String::from_utf8_lossy(&found.stdout).lines().filter(|line| line.contains("..")) {
            let numbers: Vec<u64> =
                line.split(|c: char| !c.is_ascii_digit()).filter_map(|word| word.parse().ok()).collect();
            let &[_, begins, ends, device, ..] = &numbers[..] else { continue };
            let begin = begins.max(first);
            if begin <= ends {
                let offset = format!("--offset={}", (device + begin - begins) * 4096);
                let length = format!("--length={}", (ends + 1 - begin) * 4096);
                let range = ["--punch-hole", &offset, &length].map(OsStr::new);
                run("fallocate", range.into_iter().chain([self.image.as_os_str()]))?;
            }
        }
        Ok(())
    }

    /// Makes all writes wait, like a disk that hangs, until the result is dropped.
    ///
    /// # Errors
    /// `fsfreeze` is missing, or the kernel refuses.
    pub fn freeze(&self) -> LabResult<Frozen<'_>> {
        run("fsfreeze", [OsStr::new("--freeze"), self.mount_point.as_os_str()])?;
        Ok(Frozen(&self.mount_point))
    }

    /// Unmounts the file system after a power cut and mounts it again, which replays the journal. All processes that
    /// use it must have ended.
    ///
    /// # Errors
    /// It stays busy, or cannot be mounted.
    pub fn restore(&mut self) -> LabResult<()> {
        let deadline = Instant::now() + BUSY_LIMIT;
        while let Err(error) = run("umount", [&self.mount_point]) {
            if Instant::now() >= deadline {
                return Err(error);
            }
            std::thread::sleep(LOOK);
        }
        self.is_mounted = false;
        self.mount()
    }
}

impl Drop for LossyDisk {
    fn drop(&mut self) {
        if self.is_mounted {
            let _ = run("umount", [OsStr::new("-l"), self.mount_point.as_os_str()]);
        }
    }
}

/// A file system on which all writes wait.
#[derive(Debug)]
pub struct Frozen<'a>(&'a Path);

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        let _ = run("fsfreeze", [OsStr::new("--unfreeze"), self.0.as_os_str()]);
    }
}

/// The handle for the power cut of one file system.
#[derive(Debug)]
pub struct Switch(File);

impl Switch {
    /// Cuts the power: nothing reaches the device any more.
    ///
    /// # Errors
    /// [`LabError::Environment`] if the file system does not support it.
    pub fn cut(&self) -> LabResult<()> {
        // SAFETY: the opcode takes a pointer to a u32, which `Setter` passes; nothing is written through it.
        let done = unsafe { ioctl(&self.0, Setter::<SHUTDOWN, u32>::new(NO_LOG_FLUSH)) };
        done.map_err(|error| {
            LabError::Environment(format!("cannot shut down the file system (this needs root): {error}"))
        })
    }
}

/// Cuts the power of several file systems at almost the same moment.
///
/// # Errors
/// The first error.
pub fn cut_all(switches: &[Switch]) -> LabResult<()> {
    let start = std::sync::Barrier::new(switches.len());
    let cut = |switch: &Switch| {
        start.wait();
        switch.cut()
    };
    std::thread::scope(|scope| {
        let cuts: Vec<_> = switches.iter().map(|switch| scope.spawn(move || cut(switch))).collect();
        for thread in cuts {
            thread
                .join()
                .map_err(|_| LabError::Failed("the thread of a power cut panicked".to_owned()))??;
        }
        Ok(())
    })
}
