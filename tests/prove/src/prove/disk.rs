//! File systems that can lose power, fill up and slow down without effects on the rest of the machine.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Size of a file system: enough for a run, and small enough to fill quickly.
const IMAGE_BYTES: &str = "400M";

/// A Python script that simulates a power cut. It shuts down the file system of a given directory, and does not flush
/// the journal (`FS_IOC_SHUTDOWN` with `NOLOGFLUSH`).
const SHUT_DOWN: &str = "import fcntl,os,struct,sys
fcntl.ioctl(os.open(sys.argv[1], os.O_RDONLY), 0x8004587d, struct.pack('I', 2))";

/// A file system in an image file. Dropping a `Disk` unmounts the file system and deletes the image.
#[derive(Debug)]
pub(crate) struct Disk {
    image: PathBuf,
    /// Mount point.
    pub(crate) path: PathBuf,
}

impl Disk {
    /// Creates and mounts a file system below `dir`. Needs the right to mount.
    pub(crate) fn create(dir: &Path, name: &str) -> io::Result<Self> {
        let disk = Self { image: dir.join(format!("{name}.ext4")), path: dir.join(name) };
        run("python3", &["--version".as_ref()])?;
        run("truncate", &["-s".as_ref(), IMAGE_BYTES.as_ref(), disk.image.as_ref()])?;
        run("mkfs.ext4", &["-q".as_ref(), "-F".as_ref(), disk.image.as_ref()])?;
        fs::create_dir_all(&disk.path)?;
        disk.mount()?;
        Ok(disk)
    }

    /// Simulates a power cut, which loses all unsynced data. Processes with open files on this disk must exit before
    /// [`Disk::restore_power`] is called.
    pub(crate) fn cut_power(&self) -> io::Result<()> {
        run("python3", &["-c".as_ref(), SHUT_DOWN.as_ref(), self.path.as_ref()])
    }

    /// Mounts the file system again, with the data that survived.
    pub(crate) fn restore_power(&self) -> io::Result<()> {
        run("umount", &[self.path.as_ref()])?;
        self.mount()
    }

    /// Fills all free space.
    pub(crate) fn fill(&self) -> io::Result<()> {
        let free_bytes = rustix::fs::statvfs(&self.path).map(|space| space.f_bavail * space.f_frsize)?;
        let filler = fs::File::create(self.filler())?;
        let flags = rustix::fs::FallocateFlags::empty();
        Ok(rustix::fs::fallocate(filler, flags, 0, free_bytes.saturating_sub(64 * 1024).max(1))?)
    }

    /// Frees the space again.
    pub(crate) fn empty(&self) -> io::Result<()> {
        fs::remove_file(self.filler())
    }

    fn filler(&self) -> PathBuf {
        self.path.join("filler")
    }

    fn mount(&self) -> io::Result<()> {
        run("mount", &["-o".as_ref(), "loop".as_ref(), self.image.as_ref(), self.path.as_ref()])
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // This only unmounts the file system and deletes the image. The caller deletes the mount directory.
        run("umount", &["-l".as_ref(), self.path.as_ref()]).ok();
        fs::remove_file(&self.image).ok();
    }
}

/// Runs a program and checks that it succeeds.
fn run(program: &str, arguments: &[&std::ffi::OsStr]) -> io::Result<()> {
    let output = Command::new(program).args(arguments).output();
    let output = output.map_err(|error| io::Error::new(error.kind(), format!("{program}: {error}")))?;
    match output.status.success() {
        true => Ok(()),
        false => Err(io::Error::other(format!("{program}: {}", String::from_utf8_lossy(&output.stderr).trim()))),
    }
}
