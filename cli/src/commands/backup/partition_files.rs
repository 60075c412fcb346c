//! Writes the backup files of one partition.

use std::fs::{DirBuilder, File};
use std::io::{BufWriter, IntoInnerError, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use tidelog_client::Offset;
use tidelog_command::error::CommandError;
use tidelog_command::session::state_file;
use tidelog_proto::batch::BATCH_HEADER_BYTES;

use super::manifest::{first_file, next_file};

/// The files of one partition. The last one is open.
#[derive(Debug)]
pub(super) struct PartitionFiles {
    dir: PathBuf,
    partition: u32,
    bytes_max: u64,
    path: PathBuf,
    file: BufWriter<File>,
    bytes: u64,
    next_files: Vec<u64>,
}

impl PartitionFiles {
    /// Creates the first file. `write` starts another one before a file would exceed `bytes_max`.
    pub(super) fn create(dir: &Path, partition: u32, bytes_max: u64) -> Result<Self, CommandError> {
        let path = first_file(dir, partition);
        let file = create(&path)?;
        Ok(Self { dir: dir.to_owned(), partition, bytes_max, path, file, bytes: 0, next_files: Vec::new() })
    }

    /// Appends a batch. Every file holds at least one batch, even if that batch alone exceeds `bytes_max`.
    pub(super) fn write(&mut self, base_offset: Offset, batch: &[u8]) -> Result<(), CommandError> {
        let batch_bytes = batch.len() as u64;
        if self.bytes > 0 && self.bytes + batch_bytes > self.bytes_max {
            let path = next_file(&self.dir, self.partition, base_offset.get());
            let parent = path.parent().unwrap_or(&self.dir);
            DirBuilder::new().recursive(true).mode(0o700).create(parent).map_err(CommandError::at(parent))?;
            let file = std::mem::replace(&mut self.file, create(&path)?);
            sync(file, &std::mem::replace(&mut self.path, path))?;
            self.next_files.push(base_offset.get());
            self.bytes = 0;
        }
        self.bytes += batch_bytes;
        self.file.write_all(batch).map_err(CommandError::at(&self.path))
    }

    /// Syncs the last file. Returns the offset at which each file starts, leaving out the first file.
    pub(super) fn finish(self) -> Result<Vec<u64>, CommandError> {
        sync(self.file, &self.path)?;
        if !self.next_files.is_empty() {
            let dir = self.dir.join(self.partition.to_string());
            File::open(&dir).and_then(|dir| dir.sync_all()).map_err(CommandError::at(&dir))?;
        }
        Ok(self.next_files)
    }
}

/// A checksum of which batches each partition has at which offsets. The checksum of a batch covers only its records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Layout(u32);

impl Layout {
    pub(super) fn add(&mut self, partition: u32, batch: &[u8]) {
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&partition.to_le_bytes());
        hasher.update(&batch[..BATCH_HEADER_BYTES]);
        self.0 = self.0.wrapping_add(hasher.finalize());
    }
}

fn create(path: &Path) -> Result<BufWriter<File>, CommandError> {
    state_file::create_private(path).map(BufWriter::new).map_err(CommandError::at(path))
}

fn sync(file: BufWriter<File>, path: &Path) -> Result<(), CommandError> {
    let synced = file.into_inner().map_err(IntoInnerError::into_error).and_then(|file| file.sync_all());
    synced.map_err(CommandError::at(path))
}
