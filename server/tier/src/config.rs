//! Where a store is, and where its credentials come from.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use percent_encoding::percent_decode_str;

use crate::store::key_prefix;

/// The place of a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    /// `s3://BUCKET/PREFIX`.
    S3 {
        /// The name of the bucket.
        bucket: String,
        /// A folder without slashes at its ends; empty for the whole bucket.
        prefix: String,
    },
    /// A path, or `file:///PATH`.
    Directory(PathBuf),
}

/// A source of credentials for S3.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Credentials {
    /// `environment`: `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY`, and optionally `AWS_SESSION_TOKEN`.
    #[default]
    Environment,
    /// `file:PATH`: the same names in a file, which is read for each request.
    File(PathBuf),
    /// `web-identity`: the role `AWS_ROLE_ARN`, for the token in `AWS_WEB_IDENTITY_TOKEN_FILE`.
    WebIdentity,
    /// `container`: the role of an ECS task, or EKS Pod Identity.
    Container,
    /// `instance`: the role of an EC2 instance.
    Instance,
}

/// Why a text is no [`Location`]. The messages do not repeat the text, which may contain a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum ParseLocationError {
    #[error("expected s3://BUCKET/PREFIX or a directory; the address of an S3 server belongs in tier_endpoint")]
    Scheme,
    #[error("expected the name of a bucket after s3://, with only letters, digits, '.', '-' and '_'")]
    Bucket,
    #[error("a part of the prefix is empty, starts with a dot, or contains '?' or a control character")]
    Prefix,
    #[error("expected a full path, such as /mnt/tier or file:///mnt/tier")]
    Path,
}

/// A text names no source of [`Credentials`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected environment, file:PATH, web-identity, container or instance")]
pub struct ParseCredentialsError;

impl FromStr for Location {
    type Err = ParseLocationError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.trim();
        // A mistyped URL, such as `s3:/bucket`, must not become a local directory.
        let Some((scheme, rest)) = text.split_once(':').filter(|(scheme, _)| !scheme.contains('/')) else {
            return match text.chars().next() {
                None => Err(ParseLocationError::Scheme),
                Some('~') => Err(ParseLocationError::Path),
                Some(_) => Ok(Self::Directory(text.into())),
            };
        };
        match (scheme.to_ascii_lowercase().as_str(), rest.strip_prefix("//")) {
            ("s3", Some(path)) => {
                let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
                let prefix = prefix.trim_end_matches('/');
                if !is_identifier(bucket) {
                    return Err(ParseLocationError::Bucket);
                }
                if prefix.contains('?') || key_prefix(prefix).is_err() {
                    return Err(ParseLocationError::Prefix);
                }
                Ok(Self::S3 { bucket: bucket.to_owned(), prefix: prefix.to_owned() })
            }
            ("file", Some(path)) if !path.is_empty() && !path.contains(['?', '#']) => {
                let path = percent_decode_str(path.strip_prefix("localhost").unwrap_or(path)).decode_utf8().ok();
                let path = path.filter(|path| path.starts_with('/')).ok_or(ParseLocationError::Path)?;
                Ok(Self::Directory(path.into_owned().into()))
            }
            ("file", _) => Err(ParseLocationError::Path),
            _ => Err(ParseLocationError::Scheme),
        }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::S3 { bucket, prefix } if prefix.is_empty() => write!(formatter, "s3://{bucket}"),
            Self::S3 { bucket, prefix } => write!(formatter, "s3://{bucket}/{prefix}"),
            Self::Directory(path) => path.display().fmt(formatter),
        }
    }
}

impl FromStr for Credentials {
    type Err = ParseCredentialsError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.trim() {
            "environment" => Ok(Self::Environment),
            "web-identity" => Ok(Self::WebIdentity),
            "container" => Ok(Self::Container),
            "instance" => Ok(Self::Instance),
            other => match other.strip_prefix("file:") {
                None | Some("") => Err(ParseCredentialsError),
                Some(path) => Ok(Self::File(path.trim_start().into())),
            },
        }
    }
}

impl fmt::Display for Credentials {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Environment => formatter.write_str("environment"),
            Self::File(path) => write!(formatter, "file:{}", path.display()),
            Self::WebIdentity => formatter.write_str("web-identity"),
            Self::Container => formatter.write_str("container"),
            Self::Instance => formatter.write_str("instance"),
        }
    }
}

/// Returns whether `text` can be a bucket, a region or an error code.
pub(crate) fn is_identifier(text: &str) -> bool {
    text.len() <= 255
        && text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
}
