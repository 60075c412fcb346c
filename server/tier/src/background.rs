//! Runs the requests of a store on threads of their own.
//!
//! Receiving and decrypting large bodies takes much CPU time. On the broker's async workers, producers and Raft would
//! wait behind that work.

use std::io;
use std::num::NonZero;
use std::ops::Range;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::thread::available_parallelism;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinSet;

use crate::error::StoreError;
use crate::store::{Listing, Store};

/// The store gets one thread for this many cores, and at least one.
const CORES_PER_THREAD: usize = 4;

/// Bounds the threads that resolve names and hash uploads.
const BLOCKING_THREADS_MAX: usize = 16;

#[derive(Debug)]
pub(crate) struct Background {
    store: Arc<dyn Store>,
    handle: Handle,
    /// `None` only during the drop.
    runtime: Option<Runtime>,
}

impl Background {
    pub(crate) fn new(store: Arc<dyn Store>) -> io::Result<Self> {
        let threads = (available_parallelism().map_or(1, NonZero::get) / CORES_PER_THREAD).max(1);
        let runtime = Builder::new_multi_thread()
            .thread_name("tier-requests")
            .worker_threads(threads)
            .max_blocking_threads(BLOCKING_THREADS_MAX)
            .enable_all()
            .build()?;
        Ok(Self { store, handle: runtime.handle().clone(), runtime: Some(runtime) })
    }

    /// Runs a request until it ends, or until the caller drops the future.
    fn run<T, F>(&self, key: &str, request: impl FnOnce(Arc<dyn Store>, String) -> F) -> BoxFuture<'_, T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let request = request(Arc::clone(&self.store), key.to_owned());
        async move {
            let mut task = JoinSet::new();
            task.spawn_on(request, &self.handle);
            match task.join_next().await.expect("a task was spawned") {
                Ok(output) => output,
                // The runtime outlives this future, so only a panic can have ended the task.
                Err(error) => resume_unwind(error.into_panic()),
            }
        }
        .boxed()
    }
}

impl Store for Background {
    fn put<'a>(&'a self, key: &'a str, body: Bytes) -> BoxFuture<'a, Result<(), StoreError>> {
        self.run(key, |store, key| async move { store.put(&key, body).await })
    }

    fn create<'a>(&'a self, key: &'a str, body: Bytes) -> BoxFuture<'a, Result<(), StoreError>> {
        self.run(key, |store, key| async move { store.create(&key, body).await })
    }

    fn get<'a>(&'a self, key: &'a str, range: Range<u64>) -> BoxFuture<'a, Result<Bytes, StoreError>> {
        self.run(key, |store, key| async move { store.get(&key, range).await })
    }

    fn delete<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<(), StoreError>> {
        self.run(key, |store, key| async move { store.delete(&key).await })
    }

    fn list<'a>(&'a self, folder: &'a str) -> BoxFuture<'a, Result<Listing, StoreError>> {
        self.run(folder, |store, folder| async move { store.list(&folder).await })
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        // A plain drop would wait for the threads, which an async caller must not do.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
