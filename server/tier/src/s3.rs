//! A store in a bucket of S3, or of a server with its API.
//!
//! `object_store` builds, signs and parses. Retries and errors are handled here, because the library takes every 404
//! for a missing object, and puts whole responses into its messages.

mod credentials;
pub(crate) mod credentials_file;
mod crypto;
mod exchange;
mod failure;
pub(crate) mod network;

use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use backon::{ExponentialBuilder, Retryable as _};
use bytes::Bytes;
use futures_util::future::{self, BoxFuture};
use futures_util::{FutureExt as _, TryFutureExt as _};
use http::StatusCode;
use object_store::aws::{AmazonS3, AmazonS3Builder, Checksum};
use object_store::client::HttpClient;
use object_store::list::{PaginatedListOptions, PaginatedListStore as _};
use object_store::path::Path;
use object_store::{GetOptions, ObjectStore as _, ObjectStoreExt as _, PutMode, RetryConfig};
use tokio::time::Instant;

use self::failure::{Bucket, Failure};
use crate::config::Location;
use crate::error::StoreError;
use crate::progress::PATIENCE;
use crate::store::{Listed, Listing, Store, check_key, is_name, key_prefix};
use crate::store_config::{OpenError, StoreConfig, Variables};

/// The pauses double, and add up to between 3 and 6 s. Callers deal with longer outages.
const RETRIES_MAX: usize = 6;
/// Jitter makes each pause up to twice as long.
const FIRST_PAUSE: Duration = Duration::from_millis(50);

/// Ends a listing whose pages are empty. A full page has 1,000 entries.
const PAGES_MAX: usize = 10_000;

/// Larger than any object. Servers ignore or reject a range that overflows their integers.
const POSITION_MAX: u64 = 1 << 50;

/// The largest body that is hashed on a tokio worker.
const INLINE_HASH_BYTES_MAX: usize = 256 << 10;

pub(crate) struct S3 {
    client: AmazonS3,
    bucket: Bucket,
}

impl S3 {
    /// Returns a store that sends all its requests, also those for credentials, to `network`.
    pub(crate) fn new(config: &StoreConfig, variables: Variables<'_>, network: HttpClient) -> Result<Self, OpenError> {
        let Location::S3 { bucket, prefix } = &config.location else { return Err(OpenError::NotS3) };
        let region = config.checked_region()?;
        let endpoint = config.checked_endpoint()?;
        // Amazon's certificates do not cover a bucket with a dot in its name.
        let fits_host = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
        let is_in_host = endpoint.is_none() && bucket.bytes().all(fits_host);
        let endpoint = match endpoint {
            Some(endpoint) => endpoint,
            None if is_in_host => format!("https://{bucket}.s3.{region}.amazonaws.com"),
            None => format!("https://s3.{region}.amazonaws.com"),
        };
        let builder = AmazonS3Builder::new()
            .with_bucket_name(bucket)
            .with_region(region)
            .with_endpoint(&endpoint)
            .with_virtual_hosted_style_request(is_in_host)
            // A bucket with Object Lock refuses an upload without a checksum. The signature needs the same hash.
            .with_checksum_algorithm(Checksum::SHA256)
            .with_disable_bulk_delete(true)
            .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() })
            .with_crypto_provider(Arc::new(crypto::Crypto))
            .with_http_connector(exchange::Exchange { network });
        let credentials = credentials::provider(&config.credentials, variables, builder.clone());
        let client = builder.with_credentials(credentials).build();
        let client = client.map_err(|error| OpenError::Client { cause: error.to_string() })?;
        let prefix = if prefix.is_empty() { String::new() } else { format!("{prefix}/") };
        Ok(Self { client, bucket: Bucket { endpoint, region: region.to_owned(), name: bucket.clone(), prefix } })
    }

    fn path(&self, key: &str) -> Result<Path, StoreError> {
        check_key(key)?;
        Path::parse(format!("{}{key}", self.bucket.prefix)).map_err(|_| StoreError::InvalidKey { key: key.to_owned() })
    }

    async fn upload(&self, path: Path, body: Bytes, mode: PutMode) -> Result<(), Failure> {
        let is_large = body.len() > INLINE_HASH_BYTES_MAX;
        let client = self.client.clone();
        let mut upload = async move { client.put_opts(&path, body.into(), mode.into()).await }.boxed();
        if is_large {
            // The library hashes the whole body in its first poll, which would stall a worker for up to 100 ms.
            let started = tokio::task::spawn_blocking(move || match (&mut upload).now_or_never() {
                Some(result) => future::ready(result).boxed(),
                None => upload,
            });
            upload = started.await.map_err(|error| Failure::Network { cause: error.to_string() })?;
        }
        upload.await?;
        Ok(())
    }

    async fn download(&self, path: &Path, range: Range<u64>) -> Result<Bytes, Failure> {
        let options = GetOptions { range: Some(range.into()), ..GetOptions::default() };
        Ok(self.client.get_opts(path, options).await?.bytes().await?)
    }
}

impl fmt::Debug for S3 {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.bucket.fmt(formatter)
    }
}

impl Store for S3 {
    fn put<'a>(&'a self, key: &'a str, body: Bytes) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move {
            let path = self.path(key)?;
            let result = retry(|| self.upload(path.clone(), body.clone(), PutMode::Overwrite)).await;
            result.map_err(|failure| self.bucket.explain(failure, key))
        })
    }

    fn create<'a>(&'a self, key: &'a str, body: Bytes) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move {
            // Some servers ignore or reject the condition of the write.
            match self.get(key, 0..0).await {
                Err(StoreError::NotFound { .. }) => {}
                result => return result.map(drop),
            }
            let path = self.path(key)?;
            match retry(|| self.upload(path.clone(), body.clone(), PutMode::Create)).await {
                Ok(())
                | Err(Failure::Refused {
                    status: StatusCode::PRECONDITION_FAILED | StatusCode::NOT_MODIFIED, ..
                }) => Ok(()),
                Err(Failure::Refused { status: StatusCode::NOT_IMPLEMENTED, .. }) => self.put(key, body).await,
                Err(failure) => Err(self.bucket.explain(failure, key)),
            }
        })
    }

    fn get<'a>(&'a self, key: &'a str, range: Range<u64>) -> BoxFuture<'a, Result<Bytes, StoreError>> {
        Box::pin(async move {
            let path = self.path(key)?;
            let range = range.start..range.end.min(POSITION_MAX);
            // HTTP has no empty range, and the response to a HEAD does not tell a missing object from a missing bucket.
            let requested = if range.is_empty() { 0..1 } else { range.clone() };
            match retry(|| self.download(&path, requested.clone())).await {
                Ok(body) if !range.is_empty() => Ok(body),
                Ok(_) | Err(Failure::Refused { status: StatusCode::RANGE_NOT_SATISFIABLE, .. }) => Ok(Bytes::new()),
                Err(failure) if failure.is_missing_object() => Err(StoreError::NotFound { key: key.to_owned() }),
                Err(failure) => Err(self.bucket.explain(failure, key)),
            }
        })
    }

    fn delete<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async move {
            let path = self.path(key)?;
            match retry(|| self.client.delete(&path)).await {
                Err(failure) if !failure.is_missing_object() => Err(self.bucket.explain(failure, key)),
                _ => Ok(()),
            }
        })
    }

    fn list<'a>(&'a self, folder: &'a str) -> BoxFuture<'a, Result<Listing, StoreError>> {
        Box::pin(async move {
            let prefix = format!("{}{}", self.bucket.prefix, key_prefix(folder)?);
            // This also leaves out the empty object by which a web console marks the folder itself.
            let name =
                |path: &Path| path.as_ref().strip_prefix(&prefix).filter(|name| is_name(name)).map(str::to_owned);
            let mut options = PaginatedListOptions { delimiter: Some("/".into()), ..PaginatedListOptions::default() };
            let mut listing = Listing::default();
            for _ in 0..PAGES_MAX {
                let page = retry(|| self.client.list_paginated(Some(&prefix), options.clone())).await;
                let page = page.map_err(|failure| self.bucket.explain(failure, folder))?;
                listing.folders.extend(page.result.common_prefixes.iter().filter_map(name));
                for object in page.result.objects {
                    listing.objects.extend(name(&object.location).map(|name| Listed { name, size_bytes: object.size }));
                }
                listing.check_length(folder)?;
                options.page_token = page.page_token.filter(|token| !token.is_empty());
                if options.page_token.is_none() {
                    return Ok(listing.sorted());
                }
            }
            Err(StoreError::TooManyEntries { folder: folder.to_owned() })
        })
    }
}

/// Repeats a request after transient failures. No attempt starts later than [`PATIENCE`] after the first.
async fn retry<T, E, F>(attempt: impl Fn() -> F) -> Result<T, Failure>
where
    F: Future<Output = Result<T, E>>,
    Failure: From<E>,
{
    let started = Instant::now();
    let backoff = ExponentialBuilder::new().with_min_delay(FIRST_PAUSE).with_max_times(RETRIES_MAX).with_jitter();
    (|| attempt().map_err(Failure::from))
        .retry(backoff)
        .when(Failure::is_transient)
        .adjust(|_, pause| pause.filter(|pause| started.elapsed() + *pause < PATIENCE))
        .await
}
