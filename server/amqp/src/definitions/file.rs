//! The lists in a file of definitions.

use serde::Deserialize;
use serde::de::Error as _;
use serde_json::{Map, Value as Json, json};

use crate::topology::entry::digest;

/// A file of definitions, of a cluster or of one virtual host. Its objects are not checked yet.
#[derive(Debug, Default, Deserialize)]
#[serde(default, expecting = "an object with lists such as \"queues\" and \"exchanges\"")]
pub struct File {
    pub(super) vhosts: Vec<Json>,
    pub(super) policies: Vec<Json>,
    pub(super) parameters: Vec<Json>,
    pub(super) global_parameters: Vec<Json>,
    pub(super) exchanges: Vec<Json>,
    pub(super) queues: Vec<Json>,
    pub(super) bindings: Vec<Json>,
    pub(super) users: Vec<Json>,
    pub(super) permissions: Vec<Json>,
    pub(super) topic_permissions: Vec<Json>,
    /// The name and the settings of the virtual host, if the file has only one.
    pub(super) original_vhost_name: Option<String>,
    pub(super) metadata: Option<Json>,
    #[serde(flatten)]
    pub(super) others: Map<String, Json>,
}

impl File {
    /// Parses a file. An error of syntax names its line and column.
    pub fn parse(text: &str) -> serde_json::Result<Self> {
        let file: Self = serde_json::from_str(text)?;
        let lists = [&file.vhosts, &file.policies, &file.parameters, &file.exchanges, &file.queues, &file.bindings];
        if lists.iter().all(|list| list.is_empty()) && file.original_vhost_name.is_none() {
            return Err(serde_json::Error::custom("it defines no vhosts, policies, exchanges, queues or bindings"));
        }
        Ok(file)
    }

    /// Checks whether an object of the file names its virtual host.
    pub fn names_virtual_hosts(&self) -> bool {
        let lists = [&self.policies, &self.exchanges, &self.queues, &self.bindings];
        !self.vhosts.is_empty() || lists.into_iter().flatten().any(|object| object.get("vhost").is_some())
    }

    /// Returns a hash of the lists that make up routes, which identifies the repeat of an import.
    pub(crate) fn fingerprint(&self) -> String {
        let lists = json!([self.policies, self.exchanges, self.queues, self.bindings]);
        format!("{:016x}", digest(lists.to_string().as_bytes()))
    }
}
