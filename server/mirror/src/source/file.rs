//! The file that says how to reach a source. Only a broker's operator can write it, so the metadata holds no secret,
//! and no call makes a broker connect to a new host.

use std::fs::File;
use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;

use tidelog_client::Tls;
use tidelog_proto::security::scram::Mechanism;
use tidelog_proto::security::{Secret, SecretFile};
use tidelog_raft::metadata::Address;
use toml::{Table, Value};

use super::error::{FileError, SourceError};

const KEYS: [&str; 9] = [
    "bootstrap",
    "tls",
    "tls_ca_file",
    "tls_cert_file",
    "tls_key_file",
    "user",
    "password",
    "password_file",
    "mechanism",
];

#[derive(Clone, Debug)]
pub(crate) struct SourceFile {
    pub(crate) bootstrap: Vec<String>,
    pub(crate) tls: Option<Tls>,
    pub(crate) login: Option<Login>,
}

#[derive(Clone, Debug)]
pub(crate) struct Login {
    pub(crate) user: String,
    pub(crate) password: Secret,
    /// `None` stands for PLAIN.
    pub(crate) scram: Option<Mechanism>,
}

impl SourceFile {
    /// Reads the file of a source, and those that it names. Blocks on the disk.
    pub(crate) fn read(directory: Option<&Path>, name: &str) -> Result<Self, SourceError> {
        let is_allowed = |character: char| character.is_ascii_alphanumeric() || "._-".contains(character);
        if name.is_empty() || name.len() > 128 || !name.chars().all(is_allowed) {
            return Err(SourceError::Name(name.chars().take(128).collect()));
        }
        let directory = directory.ok_or_else(|| SourceError::NoDirectory(name.to_owned()))?;
        let path = directory.join(format!("{}.toml", name.trim_end_matches(".toml")));
        Self::parse(directory, &path).map_err(|error| SourceError::File { path, cause: Arc::new(error) })
    }

    fn parse(directory: &Path, path: &Path) -> Result<Self, FileError> {
        let table = table(read_text(path, false)?.expose())?;
        let text = |key| table.get(key).map(|value| value.as_str().ok_or(FileError::NotString { key })).transpose();
        let file = |key| text(key).map(|name| name.map(|name| directory.join(name)));

        let ca = file("tls_ca_file")?;
        let certificate = file("tls_cert_file")?;
        let key = file("tls_key_file")?;
        if certificate.is_some() != key.is_some() {
            return Err(FileError::IncompleteCertificate);
        }
        let has_tls = match table.get("tls") {
            Some(value) => value.as_bool().ok_or(FileError::TlsNotBoolean)?,
            None => ca.is_some() || key.is_some(),
        };
        let tls = has_tls.then(|| Tls::from_files(ca.as_deref(), certificate.as_deref().zip(key.as_deref())));

        let password = match (text("password")?, file("password_file")?) {
            (Some(_), Some(_)) => return Err(FileError::TwoPasswords),
            (Some(password), None) => read_text(path, true).map(|_| Some(Secret::new(password)))?,
            (None, Some(file)) => {
                Some(read_text(&file, true).map_err(|error| FileError::PasswordFile(Box::new(error)))?)
            }
            (None, None) => None,
        };
        let scram = match text("mechanism")?.map(str::to_ascii_uppercase).as_deref() {
            None => Some(Mechanism::Sha512),
            Some("PLAIN") => None,
            Some(name) => Some(Mechanism::from_name(name).ok_or(FileError::UnknownMechanism)?),
        };
        let login = match (text("user")?, password) {
            (Some(user), Some(password)) => Some(Login { user: user.to_owned(), password, scram }),
            (None, None) => None,
            _ => return Err(FileError::IncompleteLogin),
        };
        Ok(Self { bootstrap: bootstrap(&table)?, tls: tls.transpose()?, login })
    }
}

/// Parses the file.
fn table(text: &str) -> Result<Table, FileError> {
    let table: Table = text.parse().map_err(|error: toml::de::Error| {
        let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
        let line = before.matches('\n').count() + 1;
        FileError::NotToml { line, message: error.message().to_owned() }
    })?;
    match table.keys().find(|key| !KEYS.contains(&key.as_str())) {
        Some(key) => Err(FileError::UnknownKey { key: key.clone(), known: &KEYS }),
        None => Ok(table),
    }
}

fn bootstrap(table: &Table) -> Result<Vec<String>, FileError> {
    let texts: Option<Vec<&str>> = match table.get("bootstrap") {
        Some(Value::String(text)) => Some(text.split([',', ' ']).filter(|address| !address.is_empty()).collect()),
        Some(Value::Array(items)) => items.iter().map(Value::as_str).collect(),
        _ => None,
    };
    let texts = texts.filter(|texts| !texts.is_empty()).ok_or(FileError::NoBootstrap)?;
    let address = |text: &str| Address::new(text.trim()).map(|address| address.to_string());
    texts.into_iter().map(address).collect::<Result<_, _>>().map_err(FileError::Bootstrap)
}

/// Reads a small text file. If it `is_secret`, other users must have no access to it.
fn read_text(path: &Path, is_secret: bool) -> Result<Secret, FileError> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| {
        (&file).take(SecretFile::BYTES_MAX + 1).read_to_end(&mut bytes)?;
        file.metadata()
    });
    let metadata = read?;
    let mode = if is_secret { metadata.mode() } else { 0 };
    Ok(SecretFile { path, mode, owner: metadata.uid(), bytes: &bytes }.secret()?)
}
