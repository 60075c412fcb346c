//! The disks that servers can be made to see, through the preloaded library `disk.c`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use clap::ValueEnum;
use tidelog_benches::Outcome;

/// How the disk behaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Disk {
    /// The disk as it is.
    Plain,
    /// The file system reports itself as XFS, so brokers do not use `syncfs`.
    NoSyncfs,
    /// Each sync takes 2 ms longer.
    SlowSyncs,
}

impl Disk {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Plain => "plain disk",
            Self::NoSyncfs => "no syncfs",
            Self::SlowSyncs => "syncs +2 ms",
        }
    }

    /// Compiles the library for this disk into `dir`, and returns its path. The plain disk needs none.
    pub(super) fn build_library(self, dir: &Path) -> Outcome<Option<PathBuf>> {
        let (file, macros) = match self {
            Self::Plain => return Ok(None),
            Self::NoSyncfs => ("no-syncfs.so", ["-DAS_XFS=1", "-DSYNC_DELAY_US=0"]),
            Self::SlowSyncs => ("slow-syncs.so", ["-DAS_XFS=0", "-DSYNC_DELAY_US=2000"]),
        };
        let source = dir.join("disk.c");
        fs::write(&source, include_str!("disk.c"))?;
        let library = dir.canonicalize()?.join(file);
        let mut compiler = Command::new("cc");
        compiler.args(["-O2", "-shared", "-fPIC"]).args(macros).arg("-o").arg(&library).arg(source);
        let output = compiler.output().map_err(|error| format!("{} needs the compiler cc: {error}", self.name()))?;
        if !output.status.success() {
            return Err(format!("cc: {}", String::from_utf8_lossy(&output.stderr)).into());
        }
        Ok(Some(library))
    }
}

/// Checks that a process has loaded `library`. A statically linked program ignores `LD_PRELOAD`.
pub(super) fn check_loaded(library: &Path, process_id: u32) -> Outcome<()> {
    let mappings = fs::read_to_string(format!("/proc/{process_id}/maps"))?;
    if mappings.contains(&*library.to_string_lossy()) {
        return Ok(());
    }
    Err(format!("a server has not loaded {}; only `--disks plain` works with it", library.display()).into())
}
