//! Takes credentials from the configured source, and from no other.
//!
//! If the settings of a source are incomplete, `object_store` asks the cloud's metadata address instead. So it gets
//! either all settings of one source, or a provider that reports what is missing.

use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use object_store::CredentialProvider;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, AwsCredential, AwsCredentialProvider};
use reqwest::Url;

use super::credentials_file::{self, KEY_ID, SECRET_KEY, TOKEN};
use super::failure::{Failure, causes};
use super::network::is_loopback;
use crate::config::Credentials;
use crate::progress::PATIENCE;
use crate::store_config::Variables;
use crate::threads::Threads;

/// Bounds the threads that a file on a hanging mount can hold.
const THREADS_MAX: usize = 4;

/// Returns the provider for `source`. `builder` has the region and the connector, and no credentials.
pub(super) fn provider(
    source: &Credentials,
    variables: Variables<'_>,
    builder: AmazonS3Builder,
) -> AwsCredentialProvider {
    let provider = match source {
        Credentials::Environment => environment(variables),
        Credentials::File(path) => Ok(Provider::File {
            path: path.clone(),
            profile: variables("AWS_PROFILE"),
            threads: Threads::new(THREADS_MAX),
        }),
        Credentials::WebIdentity => web_identity(variables, builder),
        Credentials::Container => container(variables, builder),
        Credentials::Instance => instance(variables, builder),
    };
    Arc::new(provider.unwrap_or_else(|cause| Provider::Missing { cause }))
}

#[derive(Debug)]
enum Provider {
    Missing {
        cause: String,
    },
    Fixed(Arc<AwsCredential>),
    File {
        path: PathBuf,
        profile: Option<String>,
        threads: Threads,
    },
    /// The library caches these credentials, and renews them five minutes before they expire.
    Service {
        name: &'static str,
        client: AwsCredentialProvider,
    },
}

#[async_trait]
impl CredentialProvider for Provider {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let missing = |cause| Failure::NoCredentials { cause, is_transient: false };
        let result = match self {
            Self::Missing { cause } => Err(missing(cause.clone())),
            Self::Fixed(credential) => Ok(Arc::clone(credential)),
            Self::File { path, profile, threads } => {
                let file = path.clone();
                let profile = profile.clone();
                let result = threads.run(move |_| credentials_file::read(&file, profile.as_deref())).await;
                let result = result.unwrap_or_else(|error| Err(error.into()));
                result.map(Arc::new).map_err(|error| missing(format!("{}: {error}", path.display())))
            }
            Self::Service { name, client } => ask(client).await.map_err(|failure| Failure::NoCredentials {
                cause: format!("the request to {name} failed: {failure}"),
                is_transient: failure.is_transient(),
            }),
        };
        result.map_err(|failure| object_store::Error::Generic { store: "S3", source: Box::new(failure) })
    }
}

async fn ask(client: &AwsCredentialProvider) -> Result<Arc<AwsCredential>, Failure> {
    // Callers take turns, so the timeouts of their requests would add up.
    let result = tokio::time::timeout(PATIENCE, client.get_credential()).await.map_err(|_| Failure::TimedOut)?;
    result.map_err(|error| {
        // The library's other messages can quote the response.
        let unreadable = causes(&error).map(ToString::to_string).find(|cause| cause.starts_with("Failed to read"));
        Failure::within(&error)
            .or(unreadable.map(|cause| Failure::NoCredentials { cause, is_transient: false }))
            .unwrap_or(Failure::Malformed { cause: "its address, its token or the response is malformed" })
    })
}

fn environment(variables: Variables<'_>) -> Result<Provider, String> {
    for name in [KEY_ID, SECRET_KEY, TOKEN] {
        if variables(name).is_some_and(|value| !credentials_file::is_printable(&value)) {
            return Err(format!("the environment variable {name} has a character that is not printable ASCII"));
        }
    }
    let key_id = required(variables, KEY_ID)?;
    let secret_key = required(variables, SECRET_KEY)?;
    Ok(Provider::Fixed(Arc::new(AwsCredential { key_id, secret_key, token: variables(TOKEN) })))
}

fn web_identity(variables: Variables<'_>, builder: AmazonS3Builder) -> Result<Provider, String> {
    let mut builder = builder
        .with_config(Key::WebIdentityTokenFile, required(variables, "AWS_WEB_IDENTITY_TOKEN_FILE")?)
        .with_config(Key::RoleArn, required(variables, "AWS_ROLE_ARN")?)
        .with_config(Key::RoleSessionName, variables("AWS_ROLE_SESSION_NAME").as_deref().unwrap_or("tidelog"));
    if let Some(endpoint) = variables("AWS_ENDPOINT_URL_STS") {
        if !Url::parse(&endpoint).is_ok_and(|url| url.scheme() == "https" || is_loopback(&url)) {
            return Err("AWS_ENDPOINT_URL_STS must start with https://, because it receives a token".to_owned());
        }
        builder = builder.with_config(Key::StsEndpoint, endpoint);
    }
    service("the security token service", builder)
}

fn container(variables: Variables<'_>, builder: AmazonS3Builder) -> Result<Provider, String> {
    const RELATIVE: &str = "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI";
    const FULL: &str = "AWS_CONTAINER_CREDENTIALS_FULL_URI";
    let builder = match (variables(RELATIVE), variables(FULL)) {
        (Some(path), _) if path.starts_with('/') => builder.with_config(Key::ContainerCredentialsRelativeUri, path),
        (Some(_), _) => return Err(format!("{RELATIVE} must start with a slash")),
        (None, Some(url)) => {
            let token_file = required(variables, "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE")?;
            builder
                .with_config(Key::ContainerCredentialsFullUri, url)
                .with_config(Key::ContainerAuthorizationTokenFile, token_file)
        }
        (None, None) => return Err(format!("neither {RELATIVE} nor {FULL} is set")),
    };
    service("the container's credential service", builder)
}

fn instance(variables: Variables<'_>, mut builder: AmazonS3Builder) -> Result<Provider, String> {
    if let Some(endpoint) = variables("AWS_EC2_METADATA_SERVICE_ENDPOINT") {
        builder = builder.with_metadata_endpoint(endpoint.trim_end_matches('/'));
    }
    service("the instance's metadata service", builder)
}

/// The library gives access to its providers only through a store.
fn service(name: &'static str, builder: AmazonS3Builder) -> Result<Provider, String> {
    let store = builder.build().map_err(|error| error.to_string())?;
    Ok(Provider::Service { name, client: Arc::clone(store.credentials()) })
}

fn required(variables: Variables<'_>, name: &str) -> Result<String, String> {
    variables(name).ok_or_else(|| format!("the environment variable {name} is not set"))
}
