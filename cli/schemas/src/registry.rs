//! Reads schemas from a registry with Confluent's API. Never changes the registry.

mod server;
#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
mod tls;

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use reqwest::StatusCode;
use serde::Deserialize;
use tokio::task::spawn_blocking;

use self::server::{Answer, Server};
use super::error::{RegistryError, SchemaError, SchemaFault};
use super::limits::{ALL_SCHEMA_BYTES_MAX, REFERENCES_MAX, SCHEMA_BYTES_MAX};
use super::schema::{Schema, SchemaText};

/// Where a registry is, and how to log in there.
#[derive(Clone, Default)]
pub struct RegistrySettings {
    /// `http(s)://[USER:PASSWORD@]HOST[:PORT][/PATH]`, or several with commas.
    pub url: String,
    /// A file with `USER:PASSWORD`, or with a bearer token.
    pub login_file: Option<PathBuf>,
    /// The authorities to trust instead of the system's.
    pub ca_file: Option<PathBuf>,
    pub cert_file: Option<PathBuf>,
    pub key_file: Option<PathBuf>,
}

#[derive(Clone, Debug)]
pub struct Registry {
    /// Never empty.
    servers: Arc<[Server]>,
    /// The server that has answered last, which all clones ask first.
    preferred: Arc<AtomicUsize>,
}

pub(super) struct Registered {
    pub(super) id: u32,
    pub(super) schema: Schema,
    /// The size of the schema's text with its references.
    pub(super) bytes: usize,
}

/// A schema in an answer of the registry.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Entry {
    id: Option<u32>,
    schema: String,
    schema_type: Option<String>,
    references: Option<Vec<Reference>>,
}

#[derive(Deserialize)]
struct Reference {
    name: String,
    subject: String,
    version: i32,
}

impl Registry {
    /// Checks the settings, and reads their files. Does not connect.
    pub fn new(settings: &RegistrySettings) -> Result<Self, SchemaError> {
        let servers = settings.url.split(',').map(|url| Server::new(url.trim(), settings));
        Ok(Self { servers: servers.collect::<Result<_, _>>()?, preferred: Arc::default() })
    }

    /// Checks that the registry answers, and accepts the login.
    pub async fn check(&self) -> Result<(), RegistryError> {
        match self.get(&["schemas", "types"], None).await {
            // Old registries lack this call, and a login may have rights only on its subjects.
            Ok(_) | Err(RegistryError::Refused { status: StatusCode::NOT_FOUND | StatusCode::FORBIDDEN, .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    pub(super) async fn by_id(&self, id: u32) -> Result<Registered, SchemaError> {
        let what = format!("schema {id}");
        // Other binary data can look like a frame. A registry would refuse such a number as a bad request.
        if id == 0 || i32::try_from(id).is_err() {
            return Err(SchemaError::NotFound { what });
        }
        let entry = self.entry(&["schemas", "ids", &id.to_string()], None, what).await?;
        self.compile(id, entry).await
    }

    pub(super) async fn latest(&self, subject: &str) -> Result<Registered, SchemaError> {
        let entry =
            self.entry(&["subjects", subject, "versions", "latest"], None, format!("subject {subject}")).await?;
        self.compile(entry.id.ok_or_else(|| self.foreign("a version has no id"))?, entry).await
    }

    /// Returns the versions of a subject, including those that were deleted but can still be read.
    pub(super) async fn versions(&self, subject: &str) -> Result<Vec<i32>, SchemaError> {
        match self.get(&["subjects", subject, "versions"], Some("deleted=true")).await? {
            Answer::Found(body) => Ok(serde_json::from_slice(&body).map_err(|error| self.foreign(error))?),
            Answer::NotFound | Answer::TooLarge => Err(SchemaError::NotFound { what: format!("subject {subject}") }),
        }
    }

    pub(super) async fn version(&self, subject: &str, version: i32) -> Result<Schema, SchemaError> {
        let path = ["subjects", subject, "versions", &version.to_string()];
        let entry = self.entry(&path, Some("deleted=true"), format!("version {version} of subject {subject}")).await?;
        Ok(self.compile(entry.id.unwrap_or_default(), entry).await?.schema)
    }

    /// Fetches the references of a schema, and compiles it.
    async fn compile(&self, id: u32, entry: Entry) -> Result<Registered, SchemaError> {
        let invalid = |fault: SchemaFault| fault.of(format_args!("schema {id}"));
        let kind = entry.schema_type.unwrap_or_else(|| "AVRO".to_owned());
        let mut open = VecDeque::from(entry.references.filter(|_| kind != "JSON").unwrap_or_default());
        let mut text = SchemaText { kind, text: entry.schema, references: BTreeMap::new() };
        while let Some(Reference { name, subject, version }) = open.pop_front() {
            if text.references.contains_key(&name) {
                continue;
            }
            if text.references.len() == REFERENCES_MAX {
                return Err(invalid(SchemaFault::TooManyReferences));
            }
            let what = format!("version {version} of subject {subject}, to which schema {id} refers");
            let path = ["subjects", &subject, "versions", &version.to_string()];
            // Records outlive the versions that they were written with.
            let entry = self.entry(&path, Some("deleted=true"), what).await?;
            open.extend(entry.references.into_iter().flatten());
            text.references.insert(name, entry.schema);
            if text.bytes() + open.iter().map(|it| it.name.len() + it.subject.len()).sum::<usize>()
                > ALL_SCHEMA_BYTES_MAX
            {
                return Err(invalid(SchemaFault::TooLarge));
            }
        }
        let bytes = text.bytes();
        let compiled = spawn_blocking(move || text.compile()).await;
        let compiled = compiled.unwrap_or_else(|error| Err(SchemaFault::Unreadable { cause: error.to_string() }));
        Ok(Registered { id, schema: compiled.map_err(invalid)?, bytes })
    }

    /// Fetches one schema, which errors call `what`.
    async fn entry(&self, path: &[&str], query: Option<&str>, what: String) -> Result<Entry, SchemaError> {
        let entry: Entry = match self.get(path, query).await? {
            Answer::Found(body) => serde_json::from_slice(&body).map_err(|error| self.foreign(error))?,
            Answer::NotFound => return Err(SchemaError::NotFound { what }),
            Answer::TooLarge => return Err(SchemaFault::TooLarge.of(what)),
        };
        if entry.schema.len() > SCHEMA_BYTES_MAX {
            return Err(SchemaFault::TooLarge.of(what));
        }
        if entry.references.as_ref().is_some_and(|references| references.len() > REFERENCES_MAX) {
            return Err(SchemaFault::TooManyReferences.of(what));
        }
        Ok(entry)
    }

    /// Asks the servers in turn until one answers.
    async fn get(&self, path: &[&str], query: Option<&str>) -> Result<Answer, RegistryError> {
        let first = self.preferred.load(Ordering::Relaxed);
        let mut place = first;
        loop {
            let next = (place + 1) % self.servers.len();
            match self.servers[place].get(path, query).await {
                Err(error) if error.is_retriable() && next != first => place = next,
                answer => {
                    self.preferred.store(place, Ordering::Relaxed);
                    return answer;
                }
            }
        }
    }

    fn foreign(&self, cause: impl ToString) -> RegistryError {
        let url = self.servers[self.preferred.load(Ordering::Relaxed)].address();
        RegistryError::Foreign { url, cause: cause.to_string() }
    }
}

/// Leaves out the address, which may hold a password.
impl fmt::Debug for RegistrySettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RegistrySettings").finish_non_exhaustive()
    }
}
