//! A store in a directory, which several processes and machines can share.

mod files;

use std::io;
use std::ops::Range;
use std::path::PathBuf;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use self::files::Files;
use crate::error::StoreError;
use crate::store::{Listing, Store, check_key, key_prefix};
use crate::threads::Threads;

/// More than the downloads and uploads that a broker runs at a time. A hanging mount holds no more threads than this.
const THREADS_MAX: usize = 64;

/// Stores each object as a file. Only [`Store::create`] creates the root: a missing root may be an unmounted share.
#[derive(Debug)]
pub struct Directory {
    root: PathBuf,
    threads: Threads,
}

impl Directory {
    /// Returns the store below `root`, without accessing the disk.
    pub fn new(root: PathBuf) -> Self {
        Self { root, threads: Threads::new(THREADS_MAX) }
    }

    /// Runs `work` for a key or folder on another thread.
    async fn run<T: Send + 'static>(
        &self,
        action: &'static str,
        key: &str,
        work: impl FnOnce(&Files) -> io::Result<T> + Send + 'static,
    ) -> Result<T, StoreError> {
        let root = self.root.clone();
        let owned_key = key.to_owned();
        let outcome = self.threads.run(move |progress| {
            let files = Files { root, key: owned_key, progress: progress.clone() };
            let result = work(&files);
            // Whatever was absent, it counts as absent only if the root is there.
            let lacks_root = result.as_ref().err().is_none_or(files::is_absent) && !files.has_root()?;
            if lacks_root { Ok(None) } else { result.map(Some) }
        });
        match outcome.await.flatten() {
            Ok(Some(output)) => Ok(output),
            Ok(None) => Err(StoreError::MissingDirectory { path: self.root.clone() }),
            Err(error) if error.kind() == io::ErrorKind::TimedOut => {
                Err(StoreError::TimedOut { place: self.root.display().to_string() })
            }
            Err(error) => Err(StoreError::Io { action, path: self.root.join(key), cause: error.to_string() }),
        }
    }
}

impl Store for Directory {
    fn put<'a>(&'a self, key: &'a str, body: Bytes) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move {
            check_key(key)?;
            self.run("write", key, move |files| files.put(&body)).await
        })
    }

    fn create<'a>(&'a self, key: &'a str, body: Bytes) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move {
            check_key(key)?;
            self.run("create", key, move |files| files.create(&body)).await
        })
    }

    fn get<'a>(&'a self, key: &'a str, range: Range<u64>) -> BoxFuture<'a, Result<Bytes, StoreError>> {
        Box::pin(async move {
            check_key(key)?;
            let body = self.run("read", key, move |files| files.get(range)).await?;
            body.ok_or_else(|| StoreError::NotFound { key: key.to_owned() })
        })
    }

    fn delete<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move {
            check_key(key)?;
            self.run("delete", key, Files::delete).await
        })
    }

    fn list<'a>(&'a self, folder: &'a str) -> BoxFuture<'a, Result<Listing, StoreError>> {
        Box::pin(async move {
            key_prefix(folder)?;
            let listing = self.run("list", folder, Files::list).await?;
            listing.check_length(folder)?;
            Ok(listing)
        })
    }
}
