//! The TOML file of `apply` and `export`.

use std::collections::BTreeMap;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tidelog_command::error::{CommandError, DefinitionsError};
use tidelog_command::terminal::printable;
use tidelog_records::input::read_document;
use toml::Spanned;

/// The most values of a file. Each takes up to 200 bytes while the file is parsed.
const VALUES_MAX: usize = 1_000_000;

/// How many problems an error lists.
const PROBLEMS_MAX: usize = 20;

/// The longest text of a problem, which may quote a value of any length.
const PROBLEM_BYTES_MAX: usize = 1000;

/// A text with its place in the file.
pub(super) type Text = Spanned<String>;

/// A table whose keys are names.
pub(super) type Named<T> = BTreeMap<Text, T>;

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct File {
    #[serde(skip_serializing_if = "Named::is_empty")]
    pub(super) topics: Named<Topic>,
    #[serde(skip_serializing_if = "Named::is_empty")]
    pub(super) queues: Named<Queue>,
    #[serde(skip_serializing_if = "Named::is_empty")]
    pub(super) roles: Named<Rules>,
    #[serde(skip_serializing_if = "Named::is_empty")]
    pub(super) users: Named<User>,
    pub(super) all_users: Option<Rules>,
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields, expecting = "a table such as [topics.orders]")]
pub(super) struct Topic {
    pub(super) partitions: Option<Spanned<u32>>,
    pub(super) replicas: Option<Spanned<u32>>,
    #[serde(default, skip_serializing_if = "Named::is_empty")]
    pub(super) configs: Named<toml::Value>,
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields, expecting = "a table such as [queues.emails]")]
pub(super) struct Queue {
    pub(super) topic: Text,
    pub(super) dead_letter_topic: Option<Text>,
    #[serde(default, skip_serializing)]
    pub(super) start: Start,
    #[serde(default, skip_serializing_if = "Named::is_empty")]
    pub(super) configs: Named<toml::Value>,
    #[serde(default, skip_serializing_if = "Named::is_empty")]
    pub(super) schedules: Named<Schedule>,
}

/// Where a new queue starts.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Start {
    Earliest,
    #[default]
    Latest,
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields, expecting = "a table such as [queues.emails.schedules.digest]")]
pub(super) struct Schedule {
    pub(super) cron: Text,
    pub(super) time_zone: Option<Text>,
    pub(super) key: Option<Content>,
    pub(super) value: Option<Content>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) headers: Vec<Header>,
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields, expecting = "a table with key and value")]
pub(super) struct Header {
    pub(super) key: String,
    pub(super) value: Option<Content>,
}

/// A key or a value of a task.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(try_from = "WrittenContent", into = "WrittenContent")]
pub(super) struct Content(pub(super) Bytes);

#[derive(Deserialize, Serialize)]
#[serde(untagged, deny_unknown_fields, expecting = "expected a text in quotes, or a table with the key base64")]
enum WrittenContent {
    Text(String),
    Binary { base64: String },
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields, expecting = "a table with rules")]
pub(super) struct Rules {
    pub(super) rules: Vec<Text>,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields, expecting = "a table such as [users.ana]")]
pub(super) struct User {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) roles: Vec<Text>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) rules: Vec<Text>,
}

/// The text of a file, for naming places in it.
pub(super) struct Source {
    pub(super) name: String,
    text: String,
}

/// A reason to refuse a file.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Problem {
    /// The position in the text, in bytes.
    pub(super) position: usize,
    pub(super) text: String,
}

impl File {
    pub(super) fn has_access(&self) -> bool {
        !self.roles.is_empty() || !self.users.is_empty() || self.all_users.is_some()
    }
}

impl Source {
    /// Reads a file, or the standard input for `-`.
    pub(super) fn read(path: &Path) -> Result<Self, CommandError> {
        let name = if path == Path::new("-") { "standard input".to_owned() } else { path.display().to_string() };
        // A text of several lines must not depend on the system that has saved the file.
        Ok(Self { name, text: read_document(path, VALUES_MAX)?.replace("\r\n", "\n") })
    }

    pub(super) fn parse(&self) -> Result<File, CommandError> {
        toml::from_str(&self.text).map_err(|error| {
            let position = self.text.floor_char_boundary(error.span().map_or(0, |span| span.start));
            let message = error.message();
            let hint = if self.text.parse::<toml::Table>().is_err() {
                "; the file must be TOML, as tidelog export writes it"
            } else if message.starts_with("unknown field") && self.text[..position].ends_with('.') {
                r#"; a name with a dot needs quotes, as in [topics."orders.eu"]"#
            } else {
                ""
            };
            self.refusal(vec![Problem { position, text: format!("{message}{hint}") }])
        })
    }

    /// Returns the error for a file with these problems.
    pub(super) fn refusal(&self, mut found: Vec<Problem>) -> CommandError {
        found.sort();
        let describe = |Problem { position, text }: &Problem| {
            format!("{}: {}", self.place(*position), printable(&text[..text.floor_char_boundary(PROBLEM_BYTES_MAX)]))
        };
        let mut problems: Vec<String> = found.iter().take(PROBLEMS_MAX).map(describe).collect();
        if found.len() > PROBLEMS_MAX {
            problems.push(format!("and {} more", found.len() - PROBLEMS_MAX));
        }
        DefinitionsError::Invalid { problems }.into()
    }

    /// Names the file and the line of a position.
    pub(super) fn place(&self, position: usize) -> String {
        let line = 1 + self.text.bytes().take(position).filter(|byte| *byte == b'\n').count();
        format!("{}, line {line}", self.name)
    }
}

/// Wraps a value that is not from a file.
pub(super) fn unplaced<T>(value: T) -> Spanned<T> {
    Spanned::new(0..0, value)
}

impl TryFrom<WrittenContent> for Content {
    type Error = String;

    fn try_from(written: WrittenContent) -> Result<Self, String> {
        match written {
            WrittenContent::Text(text) => Ok(Self(text.into())),
            WrittenContent::Binary { base64 } => STANDARD
                .decode(base64)
                .map(|bytes| Self(bytes.into()))
                .map_err(|error| format!("invalid base64: {error}")),
        }
    }
}

impl From<Content> for WrittenContent {
    fn from(Content(bytes): Content) -> Self {
        match str::from_utf8(&bytes) {
            Ok(text) => Self::Text(text.to_owned()),
            Err(_) => Self::Binary { base64: STANDARD.encode(&bytes) },
        }
    }
}
