//! Why a call of a store fails.

use std::path::PathBuf;

use crate::progress::PATIENCE;

/// The failure of a call, after its retries. No message contains a secret or the body of a response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants and their fields")]
pub enum StoreError {
    #[error("the store has no object {key}")]
    NotFound { key: String },
    #[error("{key:?} is not a valid key of an object")]
    InvalidKey { key: String },
    #[error("no credentials for the store: {cause}; check tier_credentials")]
    NoCredentials { cause: String },
    #[error("the store rejects the credentials, because {cause}; check those that tier_credentials names")]
    WrongCredentials { cause: &'static str },
    #[error(
        "access to {path} is denied; check that the credentials have s3:GetObject, s3:PutObject and s3:DeleteObject \
         on the prefix, and s3:ListBucket on the bucket; a drill that only reads needs tier_read_only"
    )]
    AccessDenied { path: String },
    #[error("the bucket {bucket} does not exist; create it, or check tier_url and tier_endpoint")]
    MissingBucket { bucket: String },
    #[error(
        "the bucket is not in the region {region}; set tier_region to {}",
        expected.as_deref().unwrap_or("the region of the bucket")
    )]
    WrongRegion { region: String, expected: Option<String> },
    #[error("the clocks of this machine and of the store differ too much; synchronize them")]
    ClockSkew,
    #[error("the object {key} is archived; restore it, and remove the lifecycle rule from the prefix")]
    Archived { key: String },
    #[error("the store is full; add space, or raise the quota of the bucket")]
    Full,
    #[error("the store throttles requests; check its load and its rate limits")]
    Throttled,
    #[error("{place} made no progress for {} s; check the store and the network", PATIENCE.as_secs())]
    TimedOut { place: String },
    #[error("cannot reach {endpoint}: {cause}; check tier_endpoint and the network")]
    Unreachable { endpoint: String, cause: String },
    #[error(
        "TLS with {endpoint} failed: {cause}; check that the server uses HTTPS, and that the system or SSL_CERT_FILE \
         has its certificate authority"
    )]
    Tls { endpoint: String, cause: String },
    #[error("unexpected response from {endpoint}: {cause}; check that tier_endpoint names a working S3 API")]
    UnexpectedResponse { endpoint: String, cause: String },
    #[error("the listing of the folder {folder:?} is too long; check that nothing else writes to the prefix")]
    TooManyEntries { folder: String },
    #[error("the directory {} does not exist; check tier_url, and that the share is mounted", path.display())]
    MissingDirectory { path: PathBuf },
    #[error("cannot {action} {}: {cause}", path.display())]
    Io { action: &'static str, path: PathBuf, cause: String },
}
