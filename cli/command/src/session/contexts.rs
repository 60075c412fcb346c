//! Contexts: named clusters in `$XDG_CONFIG_HOME/tidelog/contexts.toml`, or in `~/.config/tidelog/contexts.toml`.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};

use tidelog_broker::config::expanded_path;
use toml::{Table, Value};

use crate::error::{CommandError, ContextError, UsageError};
use crate::session::credential_files::CredentialFiles;
use crate::session::state_file;

/// A user's saved contexts, and which of them is current.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Contexts {
    pub current: Option<String>,
    /// The bootstrap addresses, by name.
    pub bootstrap: std::collections::BTreeMap<String, String>,
    /// The files for TLS and tokens, by name. The contexts file itself holds no secret.
    pub files: std::collections::BTreeMap<String, CredentialFiles>,
}

impl Contexts {
    /// Reads the contexts file. A missing file counts as empty.
    pub fn load(path: &Path) -> Result<Self, CommandError> {
        let read = state_file::if_exists(fs::read_to_string(path)).map_err(CommandError::at(path))?;
        let Some(text) = read else { return Ok(Self::default()) };
        Self::parse(&text).map_err(|reason| ContextError::File { path: path.to_owned(), reason }.into())
    }

    fn parse(text: &str) -> Result<Self, String> {
        let table: Table = text.parse().map_err(|error: toml::de::Error| error.to_string().trim_end().to_owned())?;
        let mut contexts = Self::default();
        for (key, value) in table {
            match (key.as_str(), value) {
                ("current", Value::String(name)) => contexts.current = Some(name),
                ("contexts", Value::Table(named)) => {
                    for (name, context) in named {
                        let Some(Value::String(bootstrap)) = context.get("bootstrap") else {
                            return Err(format!("context {name} has no bootstrap = \"host:port\""));
                        };
                        let path = |key: &str| expanded_path(context.get(key)?.as_str()?).ok();
                        contexts.set_files(&name, CredentialFiles::by_key(path));
                        contexts.bootstrap.insert(name, bootstrap.clone());
                    }
                }
                (key, _) => return Err(format!("{key} is unknown, or not a string or table")),
            }
        }
        Ok(contexts)
    }

    fn to_text(&self) -> String {
        let context = |name: &String, bootstrap: &String| {
            let files = self.files.get(name).into_iter().flat_map(CredentialFiles::entries);
            let files = files.map(|(key, path)| (key.to_owned(), path.display().to_string().into()));
            files.chain([("bootstrap".to_owned(), bootstrap.clone().into())]).collect::<Table>()
        };
        let named = self.bootstrap.iter().map(|(name, bootstrap)| (name.clone(), context(name, bootstrap).into()));
        let mut table = Table::from_iter([("contexts".to_owned(), Value::Table(named.collect()))]);
        table.extend(self.current.iter().map(|current| ("current".to_owned(), current.clone().into())));
        table.to_string()
    }

    pub fn set_files(&mut self, name: &str, files: CredentialFiles) {
        if files.entries().next().is_some() {
            self.files.insert(name.to_owned(), files);
        }
    }

    /// Replaces the file atomically and durably.
    pub fn store(&self, path: &Path) -> Result<(), CommandError> {
        state_file::write(path, self.to_text().as_bytes())
    }

    /// Returns the bootstrap addresses of a context.
    pub fn addresses(&self, name: &str) -> Result<&str, CommandError> {
        self.bootstrap.get(name).map(String::as_str).ok_or_else(|| {
            let known = self.bootstrap.keys().cloned().collect();
            ContextError::Unknown { name: name.to_owned(), known }.into()
        })
    }
}

/// Returns the path of `contexts.toml`.
///
/// # Errors
/// Neither HOME nor XDG_CONFIG_HOME is set to an absolute path.
pub fn contexts_path() -> Result<PathBuf, CommandError> {
    let set = |name| env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let dir = set("XDG_CONFIG_HOME").or_else(|| set("HOME").map(|home| home.join(".config")));
    Ok(dir.ok_or(UsageError::NoConfigDir)?.join("tidelog").join("contexts.toml"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_contexts_are_read_back() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("deep/tidelog/contexts.toml");
        assert_eq!(Contexts::load(&path).unwrap(), Contexts::default());
        let mut contexts = Contexts { current: Some("a b\"".to_owned()), ..Contexts::default() };
        contexts.bootstrap.insert("a b\"".to_owned(), "h:1,i:2".to_owned());
        contexts.store(&path).unwrap();
        contexts.bootstrap.insert("other".to_owned(), "j:3".to_owned());
        contexts.store(&path).unwrap();
        assert_eq!(Contexts::load(&path).unwrap(), contexts);
        assert_eq!(fs::read_dir(path.parent().unwrap()).unwrap().count(), 1, "no temporary file is left");
    }

    #[test]
    fn invalid_files_are_rejected() {
        for text in ["x = 1", "current = 1", "contexts = 1", "[contexts]\na = 1", "[contexts.a]\nb = 1", "["] {
            assert!(Contexts::parse(text).is_err(), "{text}");
        }
    }
}
