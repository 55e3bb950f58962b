//! A copy of the sources with the injected bugs. It is a Git repository: its index has the patched sources, and
//! `refs/sources` the original ones.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::harness::error::{LabError, LabResult};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
const PATCH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/bugs.patch");
const CHECK_ONLY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/bugs/check-only");
/// Accepts moved lines, and changes near them.
const APPLY: &[&str] = &["apply", "--recount", "-C1", PATCH];
/// The files that the patch may change.
const PATCHED: &[&str] = &["--", "src", "tools/lab/src"];

pub struct SourceCopy {
    pub dir: PathBuf,
    /// The target directory of this build.
    target: PathBuf,
}

impl SourceCopy {
    pub fn locate() -> LabResult<Self> {
        let program = std::env::current_exe()?;
        let target = program.ancestors().nth(2).unwrap_or(Path::new("target")).to_owned();
        Ok(Self { dir: target.join("bugs"), target })
    }

    /// Runs Git on the copy's repository with the files in `work_tree`.
    fn git(&self, work_tree: &Path, args: &[&str]) -> LabResult<String> {
        let git_dir = self.dir.join(".git");
        let output = Command::new("git")
            .args(args)
            .current_dir(work_tree)
            .env("GIT_INDEX_FILE", git_dir.join("index"))
            .env("GIT_DIR", git_dir)
            .env("GIT_WORK_TREE", work_tree)
            .output()?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        Err(LabError::Failed(String::from_utf8_lossy(&output.stderr).into_owned()))
    }

    /// Copies the sources and applies the patch. Rewrites only files that have changed, so that Cargo rebuilds little.
    pub fn update(&self) -> LabResult<()> {
        let dir = self.dir.as_path();
        fs::create_dir_all(dir)?;
        self.git(dir, &["init", "--quiet"])?;
        let edited = self.git(dir, &[&["ls-files", "--modified", "--others"][..], PATCHED].concat())?;
        if !edited.is_empty() {
            return Err(LabError::Environment(format!(
                "{} has unsaved changes; run `tercet-lab bugs --save`, or delete the directory:\n{edited}",
                dir.display()
            )));
        }
        self.git(Path::new(ROOT), &["add", "--all"])?;
        let sources = self.git(dir, &["write-tree"])?;
        self.git(dir, &["update-ref", "refs/sources", sources.trim()])?;
        let applied = self.git(dir, &[APPLY, &["--cached"]].concat());
        self.git(dir, &["update-index", "--refresh", "-q"]).ok();
        self.git(dir, &["checkout-index", "--all", "--force", "--index"])?;
        self.git(dir, &["clean", "--force", "-d", "--quiet"])?;
        let Err(error) = applied else { return Ok(()) };
        // Applies all other hunks.
        self.git(dir, &[APPLY, &["--reject"]].concat()).ok();
        Err(LabError::Failed(format!(
            "{PATCH} does not apply:\n{error}In {}, each `.rej` file has the hunks that failed. Make their changes by hand \
             and delete the file. Then run `tercet-lab bugs --save`.",
            dir.display()
        )))
    }

    /// Writes the patch from the differences between the copy and the sources that it was made from.
    pub fn save_patch(&self) -> LabResult<()> {
        let rejected = self.git(&self.dir, &["ls-files", "--others", "*.rej"])?;
        if !rejected.is_empty() {
            return Err(LabError::Environment(format!(
                "make these changes by hand, then delete the files:\n{rejected}"
            )));
        }
        self.git(&self.dir, &["add", "--all"])?;
        let diff = [&["diff-index", "--cached", "--patch", "refs/sources"][..], PATCHED].concat();
        Ok(fs::write(PATCH, self.git(&self.dir, &diff)?)?)
    }

    pub fn check(&self) -> LabResult<()> {
        // With an example, Cargo gives the libraries the same features as for the tests, and so does not compile them again.
        self.run_cargo(&["--lib", "--example=publish"], CHECK_ONLY)
    }

    /// Returns the program with all injected bugs.
    pub fn build(&self) -> LabResult<PathBuf> {
        self.run_cargo(&["--profile=checked", "--bin=tercet-lab"], "/usr/bin/env")?;
        Ok(self.dir.join("target/checked/tercet-lab"))
    }

    fn run_cargo(&self, options: &[&str], wrapper: &str) -> LabResult<()> {
        let status = Command::new("cargo")
            .args(["build", "--locked"])
            .args(options)
            .current_dir(&self.dir)
            .env("CARGO_TARGET_DIR", self.dir.join("target"))
            // Shares the compiled dependencies with the normal build.
            .env("CARGO_BUILD_BUILD_DIR", &self.target)
            // With a wrapper, even one that does nothing, Cargo keeps our own crates apart from those of the normal build.
            .env("RUSTC_WORKSPACE_WRAPPER", wrapper)
            .status()?;
        if status.success() {
            Ok(())
        } else {
            Err(LabError::Failed(format!("cannot compile {}", self.dir.display())))
        }
    }
}
