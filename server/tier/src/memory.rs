//! A store in memory.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;

use crate::error::StoreError;
use crate::store::{Listed, Listing, Store, check_key, key_prefix};

/// A store for tests and simulations. It uses no thread, clock or random number.
#[derive(Default)]
pub struct Memory {
    objects: Mutex<BTreeMap<String, Bytes>>,
}

impl fmt::Debug for Memory {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Memory").finish_non_exhaustive()
    }
}

impl Store for Memory {
    fn put<'a>(&'a self, key: &'a str, body: Bytes) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move {
            check_key(key)?;
            self.objects.lock().insert(key.to_owned(), body);
            Ok(())
        })
    }

    fn create<'a>(&'a self, key: &'a str, body: Bytes) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move {
            check_key(key)?;
            self.objects.lock().entry(key.to_owned()).or_insert(body);
            Ok(())
        })
    }

    fn get<'a>(&'a self, key: &'a str, range: Range<u64>) -> BoxFuture<'a, Result<Bytes, StoreError>> {
        Box::pin(async move {
            check_key(key)?;
            let objects = self.objects.lock();
            let body = objects.get(key).ok_or_else(|| StoreError::NotFound { key: key.to_owned() })?;
            let end = usize::try_from(range.end).unwrap_or(usize::MAX).min(body.len());
            let start = usize::try_from(range.start).unwrap_or(usize::MAX).min(end);
            // A slice would keep the whole object alive.
            Ok(Bytes::copy_from_slice(&body[start..end]))
        })
    }

    fn delete<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move {
            check_key(key)?;
            self.objects.lock().remove(key);
            Ok(())
        })
    }

    fn list<'a>(&'a self, folder: &'a str) -> BoxFuture<'a, Result<Listing, StoreError>> {
        Box::pin(async move {
            let prefix = key_prefix(folder)?;
            let mut listing = Listing::default();
            for (key, body) in self.objects.lock().range(prefix.clone()..) {
                let Some(rest) = key.strip_prefix(&prefix) else { break };
                match rest.split_once('/') {
                    Some((name, _)) if listing.folders.last().is_some_and(|last| last == name) => {}
                    Some((name, _)) => listing.folders.push(name.to_owned()),
                    None => listing.objects.push(Listed { name: rest.to_owned(), size_bytes: body.len() as u64 }),
                }
                listing.check_length(folder)?;
            }
            Ok(listing.sorted())
        })
    }
}
