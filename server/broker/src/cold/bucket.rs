//! The requests to the object store, and the checks of what it returns.

use std::ops::Range;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use prometheus_client::metrics::counter::Counter;
use tidelog_proto::ids::PartitionId;
use tidelog_raft::metadata::{Home, MetadataState, StoreId};
use tidelog_raft::tier::{Chunk, Footer, Manifest, ManifestName, Row};
use tidelog_tier::{Listing, Store, StoreError};
use tokio::sync::watch;
use tokio::task::coop::unconstrained;
use tokio::time::timeout;

use super::error::ColdError;
use crate::metrics::Metrics;

/// The key of the object with the ID of the store, as text.
const ID_KEY: &str = "store";

/// An upload is read back in parts of this size.
const READ_BACK_BYTES: usize = 4 * 1024 * 1024;

const DELETIONS_AT_ONCE: usize = 16;

/// Shorter than the deadlines of callers, whose errors cannot name the store.
const SILENCE_MAX: Duration = Duration::from_secs(4);

/// Whether a broker may write to the store. `restore::ownership` decides that.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Access {
    /// The broker is looking for another cluster with its ID. Writes wait.
    Undecided,
    /// The store belongs to the cluster that this one was copied from. Writes fail.
    ReadOnly,
    #[default]
    Writable,
}

/// The object store of a broker. Without one, every request fails.
#[derive(Debug, Default)]
pub struct Bucket {
    store: OnceLock<Arc<dyn Store>>,
    /// Names the store that has the cluster's objects. Set when the data directory is open.
    metadata: OnceLock<watch::Receiver<MetadataState>>,
    /// Whether a reader has waited in vain since the last answer. Further readers then fail at once.
    is_silent: AtomicBool,
    access: watch::Sender<Access>,
    requests: Counter,
    failures: Counter,
    uploaded_bytes: Counter,
    downloaded_bytes: Counter,
}

impl Bucket {
    pub(super) fn new(metrics: &Metrics) -> Self {
        Self {
            requests: metrics.add("tier_requests", "Requests to the object store"),
            failures: metrics
                .add("tier_requests_failed", "Requests to the object store that failed after their retries"),
            uploaded_bytes: metrics.add("tier_uploaded_bytes", "Bytes written to the object store"),
            downloaded_bytes: metrics
                .add("tier_downloaded_bytes", "Bytes read from the object store, also to check uploads"),
            ..Self::default()
        }
    }

    /// Sets the store, before the broker serves.
    pub fn connect(&self, store: Arc<dyn Store>) {
        self.store.get_or_init(|| store);
    }

    pub(crate) fn follow(&self, metadata: watch::Receiver<MetadataState>) {
        self.metadata.get_or_init(|| metadata);
    }

    pub(crate) fn set_access(&self, access: Access) {
        self.access.send_replace(access);
    }

    pub(crate) fn is_undecided(&self) -> bool {
        *self.access.borrow() == Access::Undecided
    }

    /// Waits until this broker may write to the store.
    pub(crate) async fn writable(&self) {
        // The wait cannot fail, because `self` holds the sender.
        drop(self.access.subscribe().wait_for(|access| *access == Access::Writable).await);
    }

    pub(crate) async fn check_writable(&self) -> Result<(), ColdError> {
        drop(self.access.subscribe().wait_for(|access| *access != Access::Undecided).await);
        self.check_not_read_only()
    }

    pub(crate) fn is_read_only(&self) -> bool {
        *self.access.borrow() == Access::ReadOnly
    }

    pub(crate) fn check_not_read_only(&self) -> Result<(), ColdError> {
        if self.is_read_only() { Err(ColdError::ReadOnly) } else { Ok(()) }
    }

    /// Reads the ID of the store, and checks that the cluster has its objects there, if it has any.
    pub async fn check(&self) -> Result<StoreId, ColdError> {
        let text = match self.request(|store| store.get(ID_KEY, 0..64)).await {
            Err(ColdError::Store(StoreError::NotFound { .. })) => return Err(ColdError::NoId),
            text => text?,
        };
        let digits = String::from_utf8_lossy(&text).trim().replace('-', "");
        let number = u128::from_str_radix(&digits, 16).map_err(|_| ColdError::Damaged { key: ID_KEY.to_owned() })?;
        let found = StoreId::new(number.to_be_bytes());
        match self.metadata.get().and_then(|metadata| metadata.borrow().tier().store_id) {
            Some(expected) if expected != found => Err(ColdError::OtherStore { found, expected }),
            _ => Ok(found),
        }
    }

    /// Like [`Bucket::check`], for a caller with a deadline.
    pub(crate) async fn check_quickly(&self) -> Result<StoreId, ColdError> {
        timeout(SILENCE_MAX, self.check()).await.unwrap_or(Err(ColdError::Silent))
    }

    /// Gives the store an ID, unless it has one.
    pub(crate) async fn create_id(&self, id: StoreId) -> Result<(), ColdError> {
        self.request(|store| store.create(ID_KEY, format!("{id}\n").into())).await
    }

    /// Writes an object, and reads it back: some servers store a body that does not match its checksum.
    pub async fn put(&self, key: &str, body: Bytes) -> Result<(), ColdError> {
        self.check_writable().await?;
        self.request(|store| store.put(key, body.clone())).await?;
        self.uploaded_bytes.inc_by(body.len() as u64);
        for (start, part) in (0..).step_by(READ_BACK_BYTES).zip(body.chunks(READ_BACK_BYTES)) {
            if self.get(key, start..start + part.len() as u64).await? != part {
                return Err(ColdError::Damaged { key: key.to_owned() });
            }
        }
        // A share may have been unmounted meanwhile, and the object written to the bare mount point.
        self.check().await.map(drop)
    }

    /// Reads a range of an object, cut at its end. An object counts as missing only in the right store.
    pub async fn get(&self, key: &str, range: Range<u64>) -> Result<Bytes, ColdError> {
        match self.request(|store| store.get(key, range)).await {
            Err(ColdError::Store(StoreError::NotFound { key })) => {
                self.check().await.and(Err(ColdError::Missing { key }))
            }
            read => read.inspect(|bytes| _ = self.downloaded_bytes.inc_by(bytes.len() as u64)),
        }
    }

    pub async fn delete(&self, key: &str) -> Result<(), ColdError> {
        self.check_writable().await?;
        self.request(|store| store.delete(key)).await
    }

    pub(crate) async fn delete_all(&self, keys: Vec<String>) -> Result<(), ColdError> {
        let delete = |key: String| async move { self.delete(&key).await };
        stream::iter(keys).map(delete).buffer_unordered(DELETIONS_AT_ONCE).try_collect().await
    }

    pub async fn list(&self, folder: &str) -> Result<Listing, ColdError> {
        self.request(|store| store.list(folder)).await
    }

    /// Lists the manifests of a partition, oldest first.
    pub(crate) async fn manifests(&self, home: Home, partition: PartitionId) -> Result<Vec<ManifestName>, ColdError> {
        let listing = self.list(&home.manifests(partition)).await?;
        Ok(listing.objects.iter().filter_map(|object| ManifestName::parse(&object.name)).collect())
    }

    pub async fn newest_manifest(
        &self,
        home: Home,
        partition: PartitionId,
    ) -> Result<Option<(ManifestName, Manifest)>, ColdError> {
        let Some(name) = self.manifests(home, partition).await?.pop() else { return Ok(None) };
        Ok(Some((name, self.manifest(home, partition, name).await?)))
    }

    pub(crate) async fn manifest(
        &self,
        home: Home,
        partition: PartitionId,
        name: ManifestName,
    ) -> Result<Manifest, ColdError> {
        let key = Self::manifest_key(home, partition, name);
        Manifest::decode(&self.get(&key, 0..Manifest::BYTES_MAX).await?).map_err(|_| ColdError::Damaged { key })
    }

    pub async fn put_manifest(
        &self,
        home: Home,
        partition: PartitionId,
        name: ManifestName,
        manifest: &Manifest,
    ) -> Result<(), ColdError> {
        self.put(&Self::manifest_key(home, partition, name), manifest.encode()).await
    }

    pub(crate) fn manifest_key(home: Home, partition: PartitionId, name: ManifestName) -> String {
        format!("{}/{name}", home.manifests(partition))
    }

    /// Downloads and verifies the footer of an object, or a list.
    pub async fn footer(&self, row: &Row, partition: PartitionId) -> Result<Footer, ColdError> {
        let key = row.key(partition);
        Footer::decode(row, &self.get(&key, row.footer_range()).await?).map_err(|_| ColdError::Damaged { key })
    }

    /// Downloads and verifies the frames of a chunk.
    pub async fn chunk(&self, row: &Row, partition: PartitionId, chunk: &Chunk) -> Result<Bytes, ColdError> {
        let key = row.key(partition);
        let bytes = self.get(&key, chunk.range()).await?;
        if chunk.is_intact(&bytes) { Ok(bytes) } else { Err(ColdError::Damaged { key }) }
    }

    /// Returns `rows`, with each list replaced by its rows.
    pub async fn objects(&self, rows: &[Row], partition: PartitionId) -> Result<Vec<Row>, ColdError> {
        let mut objects = Vec::new();
        for row in rows {
            if row.is_list {
                objects.extend(self.footer(row, partition).await?.rows);
            } else {
                objects.push(*row);
            }
        }
        Ok(objects)
    }

    /// Waits for a download, as long as the store completes any.
    pub(crate) async fn unless_silent<T>(
        &self,
        download: impl Future<Output = Result<T, ColdError>>,
    ) -> Result<T, ColdError> {
        let mut download = pin!(download);
        if self.is_silent.load(Ordering::Relaxed) {
            return unconstrained(download).now_or_never().unwrap_or(Err(ColdError::Silent));
        }
        loop {
            let before = self.downloaded_bytes.get();
            match timeout(SILENCE_MAX, &mut download).await {
                Ok(outcome) => return outcome,
                Err(_) if self.downloaded_bytes.get() == before => {
                    self.is_silent.store(true, Ordering::Relaxed);
                    return Err(ColdError::Silent);
                }
                Err(_) => {}
            }
        }
    }

    async fn request<'a, T, F>(&'a self, send: impl FnOnce(&'a dyn Store) -> F) -> Result<T, ColdError>
    where
        F: Future<Output = Result<T, StoreError>>,
    {
        let store = self.store.get().ok_or(ColdError::NoStore)?;
        self.requests.inc();
        let outcome = send(store.as_ref()).await;
        self.is_silent.store(false, Ordering::Relaxed);
        if outcome.as_ref().is_err_and(|error| !matches!(error, StoreError::NotFound { .. })) {
            self.failures.inc();
        }
        outcome.map_err(ColdError::Store)
    }
}
