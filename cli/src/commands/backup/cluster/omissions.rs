//! What a backup lacks, and what its restore leaves out. `docs/reference/restores.md` lists the kinds.

use serde::{Deserialize, Serialize};

/// The kind of an omission, as the report of differences names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Records,
    Queues,
    AmqpQueues,
    Topics,
    Offsets,
    QueueState,
    QueueNames,
    Logins,
    Replicas,
    /// What no backup holds, and all that one of release 0.4.0 lacks.
    NotSaved,
}

/// Both lists have the same order. They are two, because release 0.4.0 reads and writes only the first.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Omissions {
    #[serde(rename = "omissions")]
    messages: Vec<String>,
    #[serde(rename = "omission_kinds", default)]
    kinds: Vec<String>,
}

impl Kind {
    const ALL: [Self; 10] = [
        Self::Records,
        Self::Queues,
        Self::AmqpQueues,
        Self::Topics,
        Self::Offsets,
        Self::QueueState,
        Self::QueueNames,
        Self::Logins,
        Self::Replicas,
        Self::NotSaved,
    ];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Records => "records",
            Self::Queues => "queues",
            Self::AmqpQueues => "amqp-queues",
            Self::Topics => "topics",
            Self::Offsets => "offsets",
            Self::QueueState => "queue-state",
            Self::QueueNames => "queue-names",
            Self::Logins => "logins",
            Self::Replicas => "replicas",
            Self::NotSaved => "not-saved",
        }
    }

    /// Checks whether records or jobs are missing, skipped or dropped.
    pub(super) const fn is_loss(self) -> bool {
        matches!(self, Self::Records | Self::Queues | Self::AmqpQueues)
    }

    pub(super) const fn remedy(self) -> &'static str {
        match self {
            Self::Records => "write these records again",
            Self::Queues => "create these queues again",
            Self::AmqpQueues => "let the applications declare these queues before any publishes",
            Self::Offsets => "reset the offsets that applications have stored elsewhere",
            Self::QueueState => "check these queues with: tidelog queue describe",
            Self::QueueNames => "change the rules that have the former name",
            Self::Logins => "set the passwords, tokens and access mode again",
            Self::Replicas => "add brokers, and run: tidelog topic alter --replication-factor",
            Self::Topics | Self::NotSaved => "",
        }
    }
}

impl Omissions {
    pub(super) fn add(&mut self, kind: Kind, message: impl Into<String>) {
        self.kinds.resize(self.messages.len(), Kind::NotSaved.name().to_owned());
        self.kinds.push(kind.name().to_owned());
        self.messages.push(message.into());
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (Kind, &str)> {
        let kind =
            |number| Kind::ALL.into_iter().find(|kind| self.kinds.get(number).is_some_and(|it| it == kind.name()));
        self.messages
            .iter()
            .enumerate()
            .map(move |(number, text)| (kind(number).unwrap_or(Kind::NotSaved), text.as_str()))
    }
}
