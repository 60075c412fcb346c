//! The changes that make a cluster match a file.

use std::fmt::{self, Display};

use serde::Serialize;
use tidelog_client::{ConfigChange, Grantee, Name, NewTopic, QueueStart, Rule, Schedule};
use tidelog_command::terminal::{listed, printable};
use tidelog_command::topic_configs::Configs;
use toml::Spanned;

use super::file::Problem;

#[derive(Default)]
pub(super) struct Plan {
    /// The changes, in the order in which they must be made.
    pub(super) changes: Vec<Change>,
    /// With any of these, no change is made.
    pub(super) problems: Vec<Problem>,
    pub(super) notes: Vec<String>,
    pub(super) extras: Vec<Extra>,
    /// The subjects that the plan leaves as they are, whatever the file says.
    pub(super) skipped: Vec<Subject>,
}

/// What a subject has only in the cluster.
#[derive(Serialize)]
pub(super) struct Extra {
    #[serde(flatten)]
    subject: Subject,
    field: &'static str,
    pub(super) values: Vec<String>,
}

/// One call to the cluster, and what it changes.
pub(super) struct Change {
    pub(super) subject: Subject,
    pub(super) differences: Vec<Difference>,
    pub(super) call: Call,
}

/// What a table of the file defines.
#[derive(Clone, Serialize)]
pub(super) struct Subject {
    pub(super) kind: &'static str,
    pub(super) name: String,
    /// The position of the name in the file.
    #[serde(skip)]
    pub(super) position: usize,
}

#[derive(Serialize)]
pub(super) struct Difference {
    field: String,
    /// `None` if the value is added.
    old: Option<String>,
    new: String,
}

/// A call about the subject of its change.
pub(super) enum Call {
    CreateTopic(NewTopic),
    AddPartitions(u32),
    AlterTopic(Vec<ConfigChange>),
    CreateQueue { topic: String, dead_letter_topic: Option<String>, start: QueueStart, configs: Configs },
    AlterQueue(Configs),
    AttachDeadLetterTopic(String),
    PutSchedule { queue: String, schedule: Schedule, is_new: bool },
    CreateRole(Name),
    CreateUser(Name),
    AddRules(Grantee, Vec<Rule>),
    AddRoles(Name, Vec<Name>),
}

impl Plan {
    pub(super) fn add(&mut self, subject: &Subject, differences: Vec<Difference>, call: Call) {
        self.changes.push(Change { subject: subject.clone(), differences, call });
    }

    /// Refuses the file because of a subject.
    pub(super) fn refuse(&mut self, subject: &Subject, reason: impl Display) {
        self.problems.push(subject.problem(reason));
    }

    /// Notes what a subject has only in the cluster. The author of the file may believe that it is gone.
    pub(super) fn keep(&mut self, subject: &Subject, field: &'static str, items: impl Iterator<Item = impl Display>) {
        let values: Vec<String> = items.map(|item| item.to_string()).collect();
        if !values.is_empty() {
            self.notes.push(format!("{subject} keeps {field} that the file lacks: {}", listed(&values)));
            self.extras.push(Extra { subject: subject.clone(), field, values });
        }
    }

    pub(super) fn skip(&mut self, subject: &Subject, reason: &str) {
        self.notes.push(format!("{subject} is skipped: {reason}"));
        self.skipped.push(subject.clone());
    }
}

impl Subject {
    pub(super) fn new(kind: &'static str, name: &Spanned<String>) -> Self {
        Self { kind, name: name.get_ref().clone(), position: name.span().start }
    }

    /// Returns the same subject, at the place of one of its fields.
    pub(super) fn at<T>(&self, field: &Spanned<T>) -> Self {
        Self { position: field.span().start, ..self.clone() }
    }

    pub(super) fn problem(&self, reason: impl Display) -> Problem {
        Problem { position: self.position, text: format!("{self}: {reason}") }
    }
}

impl Difference {
    pub(super) fn added(field: &str, new: impl Display) -> Self {
        Self { field: field.to_owned(), old: None, new: new.to_string() }
    }

    pub(super) fn changed(field: &str, old: impl Display, new: impl Display) -> Self {
        Self { old: Some(old.to_string()), ..Self::added(field, new) }
    }
}

impl Call {
    pub(super) const fn creates(&self) -> bool {
        matches!(
            self,
            Self::CreateTopic(_)
                | Self::CreateQueue { .. }
                | Self::PutSchedule { is_new: true, .. }
                | Self::CreateRole(_)
                | Self::CreateUser(_)
        )
    }
}

impl Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind, self.name)
    }
}

impl Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", if self.call.creates() { '+' } else { '~' }, self.subject)?;
        self.differences.iter().try_for_each(|Difference { field, old, new }| match old {
            Some(old) => write!(f, "\n    ~ {field}: {} -> {}", printable(old), printable(new)),
            None => write!(f, "\n    + {field}: {}", printable(new)),
        })
    }
}
