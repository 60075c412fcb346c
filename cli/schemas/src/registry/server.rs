//! The HTTP requests to one server of a registry.

use std::error::Error;
use std::fs::File;
use std::io::{self, Read as _};
use std::iter;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use percent_encoding::percent_decode_str;
use reqwest::header::{ACCEPT, AUTHORIZATION, HeaderValue};
use reqwest::redirect::Policy;
use reqwest::{Client, StatusCode, Url};
use serde::Deserialize;
use tidelog_proto::security::{SecretFile, SecretFileError};

use super::RegistrySettings;
use crate::error::{RegistryError, SchemaError};
use crate::limits::SCHEMA_BYTES_MAX;

/// How long a request may take, from connecting to the end of the answer.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The size of an answer. Its schema is escaped, which can double that.
const ANSWER_BYTES_MAX: usize = 3 * SCHEMA_BYTES_MAX;

/// The registry's codes for an unknown subject, version and schema.
const NOT_FOUND_CODES: [u32; 3] = [40401, 40402, 40403];

#[derive(Debug)]
pub(super) struct Server {
    /// The address without its login.
    url: Url,
    authorization: Option<HeaderValue>,
    client: Client,
}

pub(super) enum Answer {
    Found(Vec<u8>),
    /// The registry itself says so. The 404 of another server is an error, so that a wrong address skips no records.
    NotFound,
    TooLarge,
}

#[derive(Deserialize)]
struct Refusal {
    error_code: u32,
}

impl Server {
    pub(super) fn new(url: &str, settings: &RegistrySettings) -> Result<Self, SchemaError> {
        let invalid = |cause: &str| SchemaError::Address { cause: cause.to_owned() };
        if !["http://", "https://"].iter().any(|scheme| url.to_ascii_lowercase().starts_with(scheme)) {
            return Err(invalid("it must start with http:// or https://"));
        }
        let mut url = Url::parse(url).map_err(|error| invalid(&error.to_string()))?;
        if url.path().contains('@') || url.query().is_some() || url.fragment().is_some() {
            return Err(invalid("in a password, write / as %2F, ? as %3F and # as %23"));
        }
        let is_https = url.scheme() == "https";
        if !is_https && [&settings.ca_file, &settings.cert_file, &settings.key_file].iter().any(|it| it.is_some()) {
            return Err(invalid("with files for TLS, it must start with https://"));
        }
        let mut authorization = match &settings.login_file {
            Some(path) => Some(read_login(path)?),
            None if url.username().is_empty() && url.password().is_none() => None,
            None => {
                let login = format!("{}:{}", url.username(), url.password().unwrap_or_default());
                basic(&percent_decode_str(&login).collect::<Vec<u8>>())
            }
        };
        if let Some(header) = &mut authorization {
            header.set_sensitive(true);
        }
        url.set_username("").and(url.set_password(None)).map_err(|()| invalid("it has no host"))?;
        // Requests are rare, so a kept connection would usually be dead.
        let mut builder =
            Client::builder().redirect(Policy::none()).timeout(TIMEOUT).pool_idle_timeout(Duration::from_secs(1));
        if !is_https || matches!(url.host_str(), Some("localhost" | "127.0.0.1" | "[::1]")) {
            // A proxy would see the login in a plain request, and has a loopback of its own.
            builder = builder.no_proxy();
        }
        #[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
        let builder =
            builder.tls_backend_preconfigured(super::tls::config(is_https, settings).map_err(SchemaError::Connection)?);
        let client = builder.build().map_err(|error| SchemaError::Connection(io::Error::other(error)))?;
        Ok(Self { url, authorization, client })
    }

    pub(super) fn address(&self) -> String {
        self.url.as_str().trim_end_matches('/').to_owned()
    }

    pub(super) async fn get(&self, path: &[&str], query: Option<&str>) -> Result<Answer, RegistryError> {
        let mut url = self.url.clone();
        url.path_segments_mut().expect("an HTTP address has a path").pop_if_empty().extend(path);
        url.set_query(query);
        let mut request =
            self.client.get(url).header(ACCEPT, "application/vnd.schemaregistry.v1+json, application/json");
        if let Some(authorization) = &self.authorization {
            request = request.header(AUTHORIZATION, authorization);
        }
        let mut response = request.send().await.map_err(|error| self.unreachable(&error))?;
        let mut body = Vec::new();
        while body.len() <= ANSWER_BYTES_MAX
            && let Some(chunk) = response.chunk().await.map_err(|error| self.unreachable(&error))?
        {
            body.extend_from_slice(&chunk);
        }
        let is_unknown = |refusal: Refusal| NOT_FOUND_CODES.contains(&refusal.error_code);
        match response.status() {
            StatusCode::OK if body.len() > ANSWER_BYTES_MAX => Ok(Answer::TooLarge),
            StatusCode::OK => Ok(Answer::Found(body)),
            StatusCode::NOT_FOUND if serde_json::from_slice(&body).is_ok_and(is_unknown) => Ok(Answer::NotFound),
            status => Err(RegistryError::Refused { url: self.address(), status }),
        }
    }

    fn unreachable(&self, error: &reqwest::Error) -> RegistryError {
        let cause = if error.is_timeout() {
            format!("no answer within {} s", TIMEOUT.as_secs())
        } else {
            iter::successors(error.source(), |cause| (*cause).source()).last().unwrap_or(error).to_string()
        };
        RegistryError::Unreachable { url: self.address(), cause }
    }
}

/// Reads a file that other users cannot access, and returns the header for its login.
fn read_login(path: &Path) -> Result<HeaderValue, SchemaError> {
    let mut bytes = Vec::new();
    let metadata = File::open(path).and_then(|file| {
        (&file).take(SecretFile::BYTES_MAX + 1).read_to_end(&mut bytes)?;
        file.metadata()
    });
    let metadata = metadata.map_err(|error| SecretFileError::Io { path: path.to_owned(), error })?;
    let secret = SecretFile { path, mode: metadata.mode(), owner: metadata.uid(), bytes: &bytes }.secret()?;
    let header = match secret.expose() {
        login if login.contains(char::is_control) => None,
        login if login.contains(':') => basic(login.as_bytes()),
        token => format!("Bearer {token}").parse().ok(),
    };
    header.ok_or_else(|| SchemaError::Login { path: path.to_owned() })
}

fn basic(login: &[u8]) -> Option<HeaderValue> {
    format!("Basic {}", STANDARD.encode(login)).parse().ok()
}
