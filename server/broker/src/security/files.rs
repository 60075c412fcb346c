//! The files that security adds to a data directory. Both are text, and an open cluster has neither.
//!
//! | File | Content |
//! |---|---|
//! | `cluster.key` | the cluster secret |
//! | `access` | what the cluster required when the broker last knew it: `secret`, `login`, or `founding` |

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use tidelog_log::environment::{Environment, OpenMode};
use tidelog_proto::security::{SecretFile, SecretFileError};
use tidelog_raft::blocking;
use zeroize::Zeroizing;

use crate::access::gate::Requirement;
use crate::access::{ClusterSecret, ClusterSecretError};
use crate::replicas::Node;

const ACCESS_FILE: &str = "access";

/// The content of `access` from the first start with `admin_password_file` until the admin exists.
const FOUNDING: &str = "founding\n";

/// A data directory.
#[derive(Clone, Debug)]
pub struct Files {
    pub environment: Arc<dyn Environment>,
    pub dir: PathBuf,
}

/// A file of [`Files`] cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum FilesError {
    #[error(transparent)]
    Secret(#[from] ClusterSecretError),
    #[error(transparent)]
    File(#[from] SecretFileError),
    #[error("{}: {error}", path.display())]
    Io { path: PathBuf, error: io::Error },
}

impl Files {
    pub fn secret(&self) -> Result<Option<ClusterSecret>, FilesError> {
        let Some(bytes) = self.read(ClusterSecret::FILE)? else { return Ok(None) };
        // The mode of the file does not matter, because only the owner can enter the data directory.
        let path = self.dir.join(ClusterSecret::FILE);
        let text = SecretFile { path: &path, mode: 0, owner: 0, bytes: &bytes }.secret()?;
        Ok(Some(ClusterSecret::parse(&text).ok_or(ClusterSecretError::Malformed { path })?))
    }

    pub fn write_secret(&self, secret: &ClusterSecret) -> Result<(), FilesError> {
        self.write(ClusterSecret::FILE, secret.text().expose())
    }

    /// Removes both files, after the broker has left its cluster.
    pub fn clear(&self) -> Result<(), FilesError> {
        self.remember(Requirement::Nothing)?;
        if self.read(ClusterSecret::FILE)?.is_some() { self.remove(ClusterSecret::FILE) } else { Ok(()) }
    }

    /// Returns the remembered requirement, and whether the cluster's first admin has yet to be created. A damaged file
    /// counts as the strictest requirement.
    pub fn requirement(&self) -> Result<(Requirement, bool), FilesError> {
        Ok(match self.read(ACCESS_FILE)?.as_ref().map(|bytes| bytes.as_slice()) {
            None => (Requirement::Nothing, false),
            Some(b"secret\n") => (Requirement::Secret, false),
            Some(other) => (Requirement::Login, other == FOUNDING.as_bytes()),
        })
    }

    pub fn write_founding(&self) -> Result<(), FilesError> {
        self.write(ACCESS_FILE, FOUNDING)
    }

    /// Remembers a requirement, unless the file holds it already.
    pub fn remember(&self, requirement: Requirement) -> Result<(), FilesError> {
        match requirement {
            _ if self.requirement()? == (requirement, false) => Ok(()),
            Requirement::Login => self.write(ACCESS_FILE, "login\n"),
            Requirement::Secret => self.write(ACCESS_FILE, "secret\n"),
            Requirement::Nothing => self.remove(ACCESS_FILE),
        }
    }

    fn remove(&self, name: &str) -> Result<(), FilesError> {
        let path = self.dir.join(name);
        let removed = self.environment.remove_file(&path).and_then(|()| self.environment.sync_dir(&self.dir));
        removed.map_err(|error| FilesError::Io { path, error })
    }

    fn read(&self, name: &str) -> Result<Option<Zeroizing<Vec<u8>>>, FilesError> {
        let path = self.dir.join(name);
        let read = self.environment.open_file(&path, OpenMode::Read).and_then(|file| {
            let len = file.len_bytes()?.min(SecretFile::BYTES_MAX + 1);
            let mut bytes = Zeroizing::new(vec![0; usize::try_from(len).map_err(io::Error::other)?]);
            file.read_exact_at(&mut bytes, 0).map(|()| bytes)
        });
        match read {
            Ok(bytes) => Ok(Some(bytes)),
            // An unusable data directory is reported when it is opened.
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(None),
            Err(error) => Err(FilesError::Io { path, error }),
        }
    }

    /// Replaces a file atomically and durably.
    fn write(&self, name: &str, text: &str) -> Result<(), FilesError> {
        let (environment, path) = (&self.environment, self.dir.join(name));
        let temporary = self.dir.join(format!("{name}.new"));
        let written = || {
            environment.create_dir_all(&self.dir)?;
            let file = environment.open_file(&temporary, OpenMode::CreateEmpty)?;
            file.write_all_at(text.as_bytes(), 0)?;
            file.sync_data()?;
            environment.rename(&temporary, &path)?;
            environment.sync_dir(&self.dir)
        };
        written().map_err(|error| FilesError::Io { path: path.clone(), error })
    }
}

/// Stores what the cluster requires, for the time between the next start and the arrival of current metadata.
pub async fn remember_requirement(node: &Node) {
    /// Keeps a call that has read an older requirement from writing last.
    static WRITING: Mutex<()> = Mutex::new(());
    let gate = Arc::clone(&node.plane.gate);
    if !gate.is_current() || gate.security().borrow().version == 0 {
        return;
    }
    let files = Files { environment: Arc::clone(node.host.environment()), dir: node.config.data_dir.clone() };
    let write = move || {
        let _only = WRITING.lock();
        files.remember(gate.requirement())
    };
    if let Ok(Err(error)) = blocking(write).await {
        tracing::error!(%error, "failed to store the access mode; after a restart, the previous one applies briefly");
    }
}
