//! The settings from which a store is opened.

use reqwest::Url;

use crate::config::{Credentials, Location, is_identifier};

/// The settings of a store. A directory has only a location.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreConfig {
    /// The bucket or directory.
    pub location: Location,
    /// The URL of an S3 server other than Amazon's. The bucket is then a part of the path.
    pub endpoint: Option<String>,
    /// The region of the bucket; `us-east-1` by default.
    pub region: Option<String>,
    /// The only source that is asked for credentials.
    pub credentials: Credentials,
}

/// Why a [`StoreConfig`] is malformed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum OpenError {
    #[error("tier_endpoint must be a URL such as https://s3.example.com:9000, without a user, password or query")]
    Endpoint,
    #[error("tier_region must be a name such as eu-west-1")]
    Region,
    #[error("tier_endpoint, tier_region and tier_credentials need a tier_url that starts with s3://")]
    NotS3,
    #[error("cannot set up the S3 client: {cause}")]
    Client { cause: String },
}

impl StoreConfig {
    /// Returns whether the store or its source of credentials is reached by HTTPS.
    pub fn needs_tls(&self) -> bool {
        let is_https = |url: &str| Url::parse(url).is_ok_and(|url| url.scheme() == "https");
        let source_needs_tls = match self.credentials {
            Credentials::WebIdentity => true,
            Credentials::Container => variable("AWS_CONTAINER_CREDENTIALS_FULL_URI").as_deref().is_some_and(is_https),
            Credentials::Environment | Credentials::File(_) | Credentials::Instance => false,
        };
        matches!(self.location, Location::S3 { .. })
            && (source_needs_tls || self.endpoint.as_deref().is_none_or(is_https))
    }

    /// Returns the endpoint in its normal form, without a trailing slash.
    pub(crate) fn checked_endpoint(&self) -> Result<Option<String>, OpenError> {
        let Some(endpoint) = &self.endpoint else { return Ok(None) };
        let url = Url::parse(endpoint).map_err(|_| OpenError::Endpoint)?;
        let has_user = !url.username().is_empty() || url.password().is_some();
        let is_http = matches!(url.scheme(), "http" | "https") && url.as_str().parse::<http::Uri>().is_ok();
        if !is_http || has_user || url.query().is_some() || url.fragment().is_some() {
            return Err(OpenError::Endpoint);
        }
        Ok(Some(url.as_str().trim_end_matches('/').to_owned()))
    }

    pub(crate) fn checked_region(&self) -> Result<&str, OpenError> {
        let region = self.region.as_deref().unwrap_or("us-east-1");
        if is_identifier(region) { Ok(region) } else { Err(OpenError::Region) }
    }
}

/// Looks up environment variables. Tests supply their own.
pub(crate) type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Returns a variable of this process unless it is blank. Secrets that were made from files often end in a line break.
pub(crate) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
}
