//! What every store promises.

use std::fmt::Debug;
use std::ops::Range;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use crate::error::StoreError;

/// Bounds the memory of a listing. A partition has at most half as many objects.
pub(crate) const ENTRIES_MAX: usize = 2 << 20;

/// Stores objects under keys.
///
/// A key is relative to the store's prefix, with `/` between its parts. No part is empty or starts with a dot, and no
/// key may be the folder of another. A write that fails, or whose future is dropped, may still take effect later.
pub trait Store: Debug + Send + Sync {
    /// Writes or replaces an object atomically. It is durable when the call returns.
    fn put<'a>(&'a self, key: &'a str, body: Bytes) -> BoxFuture<'a, Result<(), StoreError>>;

    /// Writes an object unless it exists, and succeeds in both cases.
    ///
    /// On an S3 server without conditional writes, the last of several simultaneous calls wins.
    fn create<'a>(&'a self, key: &'a str, body: Bytes) -> BoxFuture<'a, Result<(), StoreError>>;

    /// Returns a range of an object, cut at its end, and empty beyond it. Only the returned bytes are allocated.
    fn get<'a>(&'a self, key: &'a str, range: Range<u64>) -> BoxFuture<'a, Result<Bytes, StoreError>>;

    /// Deletes an object if it exists.
    fn delete<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<(), StoreError>>;

    /// Lists one level of a folder, which has no trailing slash. `""` is the root, and an absent folder is empty.
    fn list<'a>(&'a self, folder: &'a str) -> BoxFuture<'a, Result<Listing, StoreError>>;
}

/// The content of a folder.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listing {
    /// The objects, sorted by name.
    pub objects: Vec<Listed>,
    /// The last parts of the subfolders, sorted.
    pub folders: Vec<String>,
}

/// An object in a [`Listing`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// The last part of the key.
    pub name: String,
    /// The length of the object.
    pub size_bytes: u64,
}

impl Listing {
    pub(crate) fn check_length(&self, folder: &str) -> Result<(), StoreError> {
        if self.objects.len() + self.folders.len() > ENTRIES_MAX {
            return Err(StoreError::TooManyEntries { folder: folder.to_owned() });
        }
        Ok(())
    }

    pub(crate) fn sorted(mut self) -> Self {
        self.objects.sort_unstable_by(|left, right| left.name.cmp(&right.name));
        self.objects.dedup_by(|left, right| left.name == right.name);
        self.folders.sort_unstable();
        self.folders.dedup();
        self
    }
}

/// Returns whether `name` can be a part of a key. Listings leave out all other names.
pub(crate) fn is_name(name: &str) -> bool {
    !name.is_empty() && !name.starts_with('.') && !name.contains('/') && !name.contains(char::is_control)
}

pub(crate) fn check_key(key: &str) -> Result<(), StoreError> {
    if key.split('/').all(is_name) { Ok(()) } else { Err(StoreError::InvalidKey { key: key.to_owned() }) }
}

/// Checks a folder, and returns what its keys start with.
pub(crate) fn key_prefix(folder: &str) -> Result<String, StoreError> {
    if folder.is_empty() {
        return Ok(String::new());
    }
    check_key(folder)?;
    Ok(format!("{folder}/"))
}
