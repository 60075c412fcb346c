//! Manages mirrors, which copy topics, groups and queues from another cluster at the same offsets.

pub(crate) mod description;

use std::time::Duration;

use tidelog_proto::api::v1::{self, mirrors_client};
use tokio::time::Instant;

use self::description::{MirrorDescription, MirrorListing, MirrorSettings, MirroredPartition};
use super::{Admin, AdminError, Subject};
use crate::admin::difference::Difference;
use crate::cluster::Target;

/// A promotion, which [`Admin::promote_mirror`] carries out.
#[derive(Clone, Debug)]
#[must_use]
pub struct Promotion {
    request: v1::PromoteMirrorRequest,
    /// Only what the brokers see at the source after this time counts.
    began_at: Instant,
}

/// How far a promotion has come.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PromotionStep {
    /// What the promotion waits for; empty once it is complete.
    pub waiting_for: Vec<String>,
    /// Whether the copy is being ended. The brokers then complete the promotion without further calls.
    pub has_begun: bool,
    /// The promoted partitions with their ends, once the promotion is complete.
    pub partitions: Vec<MirroredPartition>,
    /// What will differ in the chosen topics. Only the steps up to the one that begins the promotion return it.
    pub differences: Vec<Difference>,
    /// What the promotions of this mirror could not import, once the promotion is complete.
    pub omissions: Vec<String>,
    /// Whether the promotion has imported AMQP's exchanges and bindings.
    pub has_bindings: bool,
}

/// What must be deleted so that a new mirror can copy topics which this cluster has too.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Replacement {
    /// The topics, ordered by name.
    pub topics: Vec<String>,
    /// The records that would be lost with them, because the source may lack these.
    pub differences: Vec<Difference>,
}

/// The result of comparing a partition with its source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MirrorVerification {
    /// The number of records with the same offset, timestamp, key, value and headers on both sides.
    pub equal: u64,
    /// The number of records of a compacted topic that only one side still has.
    pub compacted: u64,
    /// The first difference, at which the comparison has ended.
    pub difference: Option<String>,
}

impl Promotion {
    /// Promotes a whole mirror, once it has caught up with a source that is no longer used.
    pub fn new(mirror: impl Into<String>) -> Self {
        Self {
            request: v1::PromoteMirrorRequest { name: mirror.into(), ..Default::default() },
            began_at: Instant::now(),
        }
    }

    /// Promotes only the topics that are named so, and the dead-letter topics of their queues.
    pub fn topic(mut self, topic: impl Into<String>) -> Self {
        self.request.topics.push(topic.into());
        self
    }

    /// Sets whether to promote without the source. What is not copied yet is then missing.
    pub const fn force(mut self, force: bool) -> Self {
        self.request.force = force;
        self
    }

    /// Makes the promotion wait while a [`Difference`] is a loss, unless its kind is among the `accepted` ones.
    pub fn stop_at_losses(mut self, accepted: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.request.stops_at_losses = true;
        self.request.accepted_losses = accepted.into_iter().map(Into::into).collect();
        self
    }

    /// Sets for how long the source must have got no record. The default is 10 s.
    pub fn idle_for(mut self, time: Duration) -> Self {
        self.request.quiet_ms = Some(millis(time));
        self
    }
}

impl Admin {
    /// Creates a mirror, and returns the topics that it is about to copy. The caller becomes its owner.
    ///
    /// # Errors
    /// A broker cannot reach the source, a topic exists here already, or the mirror would form a loop.
    pub async fn create_mirror(&self, name: &str, settings: MirrorSettings) -> Result<Vec<String>, AdminError> {
        self.put_mirror(name, settings, true).await
    }

    /// Checks a new mirror like [`Admin::create_mirror`], and lists the topics that are in its way. Changes nothing.
    ///
    /// # Errors
    /// A broker cannot reach the source, or the mirror would form a loop.
    pub async fn plan_replacement(&self, name: &str, settings: MirrorSettings) -> Result<Replacement, AdminError> {
        let request = v1::PlanReplacementRequest { name: name.to_owned(), settings: Some(settings.into_message()) };
        let read = |v1::PlanReplacementResponse { topics, differences }| {
            Ok(Replacement { topics, differences: Difference::read_all(differences) })
        };
        self.about(Subject::Cluster, Target::Any, mirrors_client::PLAN_REPLACEMENT, request, read).await
    }

    /// Changes the settings that are present. The caller becomes the mirror's owner, unless it changes only the rate.
    ///
    /// # Errors
    /// The mirror does not exist, or a setting is invalid.
    pub async fn alter_mirror(&self, name: &str, settings: MirrorSettings) -> Result<(), AdminError> {
        self.put_mirror(name, settings, false).await.map(drop)
    }

    /// Lists the mirrors, ordered by name.
    ///
    /// # Errors
    /// No broker answers.
    pub async fn list_mirrors(&self) -> Result<Vec<MirrorListing>, AdminError> {
        let read = |answer: v1::ListMirrorsResponse| Ok(answer.mirrors.into_iter().map(MirrorListing::read).collect());
        let request = v1::ListMirrorsRequest {};
        self.about(Subject::Cluster, Target::Any, mirrors_client::LIST_MIRRORS, request, read).await
    }

    /// Reports the progress of a mirror.
    ///
    /// # Errors
    /// The mirror does not exist.
    pub async fn describe_mirror(&self, name: &str) -> Result<MirrorDescription, AdminError> {
        let request = v1::DescribeMirrorRequest { name: name.to_owned(), ..Default::default() };
        let read = |answer| Ok(MirrorDescription::read(answer));
        self.about(Subject::Cluster, Target::Any, mirrors_client::DESCRIBE_MIRROR, request, read).await
    }

    /// Pauses a mirror. Its topics stay read-only.
    ///
    /// # Errors
    /// The mirror does not exist.
    pub async fn pause_mirror(&self, name: &str) -> Result<(), AdminError> {
        let request = v1::PauseMirrorRequest { name: name.to_owned(), is_paused: true, accept_loss: false };
        self.about(Subject::Cluster, Target::Any, mirrors_client::PAUSE_MIRROR, request, |_| Ok(())).await
    }

    /// Resumes a mirror. With `accept_loss`, the partitions that have stopped at deleted records continue after them.
    ///
    /// # Errors
    /// The mirror does not exist.
    pub async fn resume_mirror(&self, name: &str, accept_loss: bool) -> Result<(), AdminError> {
        let request = v1::PauseMirrorRequest { name: name.to_owned(), is_paused: false, accept_loss };
        self.about(Subject::Cluster, Target::Any, mirrors_client::PAUSE_MIRROR, request, |_| Ok(())).await
    }

    /// Takes the next step of a promotion. Repeat the call about twice a second, until it waits for nothing.
    ///
    /// # Errors
    /// The mirror does not exist, or lacks a topic. Without `force`, also if it is paused or has stopped.
    pub async fn promote_mirror(&self, promotion: &Promotion) -> Result<PromotionStep, AdminError> {
        let waited_ms = millis(promotion.began_at.elapsed());
        let request = v1::PromoteMirrorRequest { waited_ms, ..promotion.request.clone() };
        let read = |answer: v1::PromoteMirrorResponse| {
            Ok(PromotionStep {
                waiting_for: answer.waiting_for,
                has_begun: answer.has_begun,
                partitions: answer.partitions.into_iter().map(MirroredPartition::read).collect(),
                differences: Difference::read_all(answer.differences),
                omissions: answer.omissions,
                has_bindings: answer.has_bindings,
            })
        };
        self.about(Subject::Cluster, Target::Any, mirrors_client::PROMOTE_MIRROR, request, read).await
    }

    /// Compares a partition with its source, up to the end that [`Admin::describe_mirror`] has reported.
    ///
    /// # Errors
    /// One side cannot be read.
    pub async fn verify_mirror(&self, name: &str, of: &MirroredPartition) -> Result<MirrorVerification, AdminError> {
        let mut verified = MirrorVerification::default();
        let mut next = Some(0);
        while let Some(from_offset) = next {
            let request = v1::VerifyMirrorRequest {
                name: name.to_owned(),
                topic: of.topic.clone(),
                partition: of.partition,
                from_offset,
                to_offset: of.end_offset.unwrap_or(u64::MAX),
                only_local: false,
            };
            let page = self.about(Subject::Cluster, Target::Any, mirrors_client::VERIFY_MIRROR, request, Ok).await?;
            verified.equal += page.equal;
            verified.compacted += page.compacted;
            verified.difference = page.difference;
            next = page.next_offset;
        }
        Ok(verified)
    }

    /// Deletes a mirror. Its topics stay.
    ///
    /// # Errors
    /// The mirror does not exist, or has topics that are not promoted.
    pub async fn delete_mirror(&self, name: &str) -> Result<(), AdminError> {
        let request = v1::DeleteMirrorRequest { name: name.to_owned() };
        self.about(Subject::Cluster, Target::Any, mirrors_client::DELETE_MIRROR, request, |_| Ok(())).await
    }

    async fn put_mirror(&self, name: &str, settings: MirrorSettings, is_new: bool) -> Result<Vec<String>, AdminError> {
        let request = v1::PutMirrorRequest { name: name.to_owned(), settings: Some(settings.into_message()), is_new };
        self.about(Subject::Cluster, Target::Any, mirrors_client::PUT_MIRROR, request, |answer| Ok(answer.topics)).await
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
