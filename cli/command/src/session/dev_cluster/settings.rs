//! The settings that `tidelog dev up` remembers, and the broker configs that follow from them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::{Deserialize, Serialize};
use tidelog_broker::config::{BrokerConfig, Settings};

use super::variables::{self, Variables};
use super::{secrets, store};
use crate::error::{CommandError, DevError};

/// Defaults that are convenient for development, but not for production.
const ENABLED_BY_DEFAULT: [&str; 3] = ["auto_create_topics", "allow_link_cuts", "console_changes"];

/// The settings of the local cluster. Brokers start with these, and not with the variables of the shell.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct DevSettings {
    pub config_file: Option<ConfigFile>,
    /// Single configs, as environment variables of the brokers. They override the config file.
    pub variables: Variables,
    /// The working directory of the brokers, which gives relative paths in configs their meaning.
    pub working_dir: Option<PathBuf>,
    /// The port of broker 1. Without it, each broker takes the first free port from 7420 on.
    pub first_port: Option<u16>,
    /// Whether the cluster was created with `--secure`.
    pub is_secure: bool,
}

/// A config file as `tidelog dev up` last read it. Brokers read this copy, so that an edit reaches all of them at once.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct ConfigFile {
    pub path: PathBuf,
    /// The content in Base64, because a config file may be in UTF-16.
    content: String,
}

/// What every broker of the cluster starts with.
#[derive(Debug)]
pub struct BrokerSetup {
    /// The remembered variables, and the defaults of `tidelog dev`.
    pub variables: Variables,
    /// The resulting configs. The ID, the addresses and the data directory are placeholders.
    pub config: BrokerConfig,
}

impl ConfigFile {
    pub fn read(path: &Path) -> Result<Self, CommandError> {
        let bytes = fs::read(path).map_err(CommandError::at(path))?;
        let path = std::path::absolute(path).map_err(CommandError::at(path))?;
        Ok(Self { path, content: BASE64.encode(bytes) })
    }

    pub fn bytes(&self) -> Result<Vec<u8>, CommandError> {
        let decoded = BASE64.decode(&self.content).map_err(io::Error::other);
        decoded.map_err(CommandError::at(&self.path))
    }

    /// Returns the configs of the file.
    pub fn settings(&self) -> Result<Settings, CommandError> {
        let mut settings = Settings::default();
        settings.read_file_bytes(&self.path.display().to_string(), &self.bytes()?)?;
        Ok(settings)
    }
}

impl DevSettings {
    /// Returns a default of topics by which these settings remove records that `old` keeps. Defaults also apply to
    /// existing topics. A key that is left out removes nothing, because the brokers remember its value.
    pub fn stricter_retention(&self, old: &Self, data_dir: &Path) -> Option<&'static str> {
        let old = old.setup(data_dir).ok()?.config.topic;
        let new = self.setup(data_dir).ok()?.config.topic.settings(&old);
        let old = old.settings(&old);
        let is_lower = |old: Option<u64>, new: Option<u64>| new.unwrap_or(u64::MAX) < old.unwrap_or(u64::MAX);
        let removes_more = (new.cleanup_policy.deletes() && !old.cleanup_policy.deletes())
            || (new.cleanup_policy.compacts() && !old.cleanup_policy.compacts());
        if is_lower(old.retention_ms, new.retention_ms) {
            Some("topic.retention_ms")
        } else if is_lower(old.retention_bytes, new.retention_bytes) {
            Some("topic.retention_bytes")
        } else {
            removes_more.then_some("topic.cleanup_policy")
        }
    }

    /// Returns a checksum of the configs, which shows whether a running broker has the current ones.
    pub fn checksum(&self) -> u32 {
        let content = self.config_file.as_ref().map(|file| &file.content);
        crc32fast::hash(serde_json::json!([content, self.variables]).to_string().as_bytes())
    }

    /// Combines the settings with the defaults of `tidelog dev`, and checks the result as a broker does.
    ///
    /// # Errors
    /// A config is invalid.
    pub fn setup(&self, data_dir: &Path) -> Result<BrokerSetup, CommandError> {
        let mut settings = self.config_file.as_ref().map_or_else(|| Ok(Settings::default()), ConfigFile::settings)?;
        settings.read_environment(self.variables.clone())?;
        let set_by_user = variables::keys_set_in(&settings);
        if set_by_user.iter().any(|key| key == "join") {
            return Err(DevError::Join.into());
        }

        let mut defaults = self.defaults(data_dir);
        defaults.retain(|key, _| !set_by_user.iter().any(|set| set == key));
        let mut all: Variables = defaults.into_iter().map(|(key, value)| (variables::name_of(key), value)).collect();
        settings.read_environment(all.clone())?;
        all.extend(self.variables.clone());

        settings.set_flag("data_dir", &data_dir.display().to_string())?;
        let config = BrokerConfig::new(&settings).map_err(variables::with_true_source)?;
        Ok(BrokerSetup { variables: all, config })
    }

    /// Returns the configs that `tidelog dev` sets unless the user does.
    fn defaults(&self, data_dir: &Path) -> BTreeMap<&'static str, String> {
        let mut defaults = BTreeMap::from(ENABLED_BY_DEFAULT.map(|key| (key, "true".to_owned())));
        defaults.insert("tier_url", store::path(data_dir).display().to_string());
        if self.is_secure {
            defaults.insert("admin_password_file", secrets::password_path(data_dir).display().to_string());
            // With `required`, a browser would warn of the console's certificate.
            if secrets::is_tls_supported() {
                defaults.insert("tls", "optional".to_owned());
            }
        }
        defaults
    }

    /// Returns the file that brokers open for a path in their configs.
    pub fn resolve(&self, path: &Path) -> PathBuf {
        self.working_dir.as_ref().map_or_else(|| path.to_owned(), |dir| dir.join(path))
    }

    /// Lists the settings as the flags of `tidelog dev up`.
    pub fn as_flags(&self) -> Vec<String> {
        let mut flags = Vec::new();
        flags.extend(self.config_file.iter().map(|file| format!("--config {}", file.path.display())));
        flags.extend(self.first_port.map(|port| format!("--port {port}")));
        flags.extend(self.is_secure.then(|| "--secure".to_owned()));
        flags.extend(self.variables.iter().map(|(name, value)| format!("--set {}", variables::shown(name, value))));
        flags
    }
}
