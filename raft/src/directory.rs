//! Identity of a data directory: written once, checked at every start.

pub(crate) mod fork;
pub(crate) mod marks;
mod twin_file;

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use tidelog_log::environment::Environment;
use tidelog_log::small_file::{SmallFileError, SmallFileKind};
use tidelog_proto::ids::BrokerId;
use tidelog_state::metadata::{ClusterId, DirectoryId};

use self::fork::Fork;

const FILE: &str = "identity";

/// Payload of the identity file: `cluster_id [16] | directory_id [16] | broker_id u32 | is_founder u32`, little-endian.
/// A [`Fork`] follows in a forked directory, which earlier releases then refuse to open.
const PAYLOAD_BYTES: usize = 40;

const BOOT_FILE: &str = "boot";

/// The identity of a broker's data directory. It prevents a broker from starting on another broker's directory, and
/// thus from using that broker's Raft votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DirectoryIdentity {
    /// Random ID of the cluster. It never changes.
    pub cluster_id: ClusterId,
    /// Random ID of the directory. Distinguishes a wiped directory from the original.
    pub directory_id: DirectoryId,
    /// Broker that owns the directory.
    pub broker_id: BrokerId,
    /// Whether this broker created the cluster. All others joined it.
    pub is_founder: bool,
    /// The fork of the cluster that the directory belongs to.
    pub fork: Fork,
}

impl DirectoryIdentity {
    /// Reads the identity; `None` if the directory is new.
    ///
    /// # Errors
    /// Fails if the file cannot be read or is damaged.
    pub fn read(environment: &dyn Environment, dir: &Path) -> Result<Option<Self>, DirectoryError> {
        let path = dir.join(FILE);
        let payload = twin_file::read(environment, &path, SmallFileKind::DirectoryIdentity);
        let Some(payload) = payload.map_err(DirectoryError::File)? else { return Ok(None) };
        let Some(fork) = payload.get(PAYLOAD_BYTES..).and_then(Fork::decode) else {
            return Err(DirectoryError::Length { path, len_bytes: payload.len() });
        };
        let id_at = |start: usize| std::array::from_fn(|at| payload[start + at]);
        let number_at = |start: usize| u32::from_le_bytes(std::array::from_fn(|at| payload[start + at]));
        Ok(Some(Self {
            cluster_id: ClusterId::new(id_at(0)),
            directory_id: DirectoryId::new(id_at(16)),
            broker_id: BrokerId::new(number_at(32)),
            is_founder: number_at(36) != 0,
            fork,
        }))
    }

    /// Returns what this cluster adds to the producer IDs that it counts, so that no ID means something in two clusters.
    /// A producer that reaches a standby under the same name is then not taken for another producer.
    ///
    /// Kafka and earlier releases count from 0. All IDs stay below 2^53, which JavaScript holds exactly.
    #[must_use]
    pub fn producer_id_base(&self) -> u64 {
        let bytes = self.cluster_id.get();
        let random = u64::from_le_bytes(std::array::from_fn(|at| bytes[at])) ^ self.fork.id().unwrap_or(0);
        (1 << 40) + random % (1 << 52)
    }

    /// Creates an identity for the given cluster, or for a new one if `cluster_id` is `None`.
    pub(crate) fn new(environment: &dyn Environment, broker_id: BrokerId, cluster_id: Option<ClusterId>) -> Self {
        Self {
            cluster_id: cluster_id.unwrap_or_else(|| ClusterId::new(random_id(environment))),
            directory_id: DirectoryId::new(random_id(environment)),
            broker_id,
            is_founder: cluster_id.is_none(),
            fork: Fork::default(),
        }
    }

    /// Writes the identity into a new directory, durably.
    pub(crate) fn write(&self, environment: &dyn Environment, dir: &Path) -> io::Result<()> {
        let mut payload = Vec::with_capacity(PAYLOAD_BYTES);
        payload.extend_from_slice(&self.cluster_id.get());
        payload.extend_from_slice(&self.directory_id.get());
        payload.extend_from_slice(&self.broker_id.get().to_le_bytes());
        payload.extend_from_slice(&u32::from(self.is_founder).to_le_bytes());
        self.fork.encode(&mut payload);
        twin_file::write(environment, &dir.join(FILE), SmallFileKind::DirectoryIdentity, &payload)
    }

    /// Writes the identity again if one of its two files is missing or damaged.
    pub(crate) fn repair(&self, environment: &dyn Environment, dir: &Path) -> io::Result<()> {
        if twin_file::is_whole(environment, &dir.join(FILE), SmallFileKind::DirectoryIdentity) {
            return Ok(());
        }
        self.write(environment, dir)
    }

    /// Removes the identity, durably. The directory then belongs to no cluster.
    pub(crate) fn remove(environment: &dyn Environment, dir: &Path) -> io::Result<()> {
        environment.remove_file(&dir.join(FILE))?;
        environment.sync_dir(dir)
    }

    /// Returns this identity if it belongs to `broker_id`.
    pub(crate) fn of(self, broker_id: BrokerId, dir: &Path) -> Result<Self, DirectoryError> {
        if self.broker_id == broker_id {
            return Ok(self);
        }
        Err(DirectoryError::Foreign { path: dir.to_owned(), found: self.broker_id, wanted: broker_id })
    }
}

/// Increments the directory's boot counter, durably, and returns the new value.
///
/// # Errors
/// Fails if the file cannot be read or written, or is damaged.
pub(crate) fn count_boot(environment: &dyn Environment, dir: &Path) -> Result<u64, DirectoryError> {
    let counter = read_boot(environment, dir)?.saturating_add(1);
    write_boot(environment, dir, counter)
        .map_err(|error| DirectoryError::File(SmallFileError::Io { path: dir.join(BOOT_FILE), error }))?;
    Ok(counter)
}

pub(crate) fn read_boot(environment: &dyn Environment, dir: &Path) -> Result<u64, DirectoryError> {
    let path = dir.join(BOOT_FILE);
    let payload = twin_file::read(environment, &path, SmallFileKind::BootCounter).map_err(DirectoryError::File)?;
    let Some(payload) = payload else { return Ok(0) };
    let bytes = payload.as_slice().try_into().map_err(|_| DirectoryError::Length { path, len_bytes: payload.len() })?;
    Ok(u64::from_le_bytes(bytes))
}

pub(crate) fn write_boot(environment: &dyn Environment, dir: &Path, counter: u64) -> io::Result<()> {
    twin_file::write(environment, &dir.join(BOOT_FILE), SmallFileKind::BootCounter, &counter.to_le_bytes())
}

/// Undoes the increment of [`count_boot`] after the cluster has rejected the broker. Otherwise, repeated starts from an
/// outdated copy of the directory would raise its boot counter until the cluster accepts it.
///
/// # Errors
/// Fails if the file cannot be written.
pub(crate) fn uncount_boot(environment: &dyn Environment, dir: &Path, counted: u64) -> io::Result<()> {
    write_boot(environment, dir, counted.saturating_sub(1))
}

pub(crate) fn random_id(environment: &dyn Environment) -> [u8; 16] {
    let number = u128::from(environment.random_u64()) << 64 | u128::from(environment.random_u64());
    number.to_le_bytes()
}

impl fmt::Display for DirectoryIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "broker {} of cluster {}", self.broker_id, self.cluster_id)
    }
}

/// Error from reading or checking the identity of a data directory.
#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    /// The file cannot be read.
    #[error("{0}")]
    File(SmallFileError),
    /// The checksum is valid, but the payload has an unexpected length.
    #[error("{}: unexpected payload length of {len_bytes} bytes", .path.display())]
    Length {
        /// File.
        path: PathBuf,
        /// Length of the payload.
        len_bytes: usize,
    },
    /// The directory belongs to another broker.
    #[error(
        "data directory {} belongs to broker {found}, not to broker {wanted}; start it with node_id {found}, or use \
         another directory for broker {wanted}",
        .path.display()
    )]
    Foreign {
        /// Data directory.
        path: PathBuf,
        /// Broker that owns it.
        found: BrokerId,
        /// Broker that was started.
        wanted: BrokerId,
    },
}
