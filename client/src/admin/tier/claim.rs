//! Takes the object store back for a cluster that has lost its lease.

use std::time::Duration;

use tidelog_proto::api::v1::{self, admin_client};

use crate::admin::difference::Difference;
use crate::admin::{Admin, AdminError, Subject};
use crate::cluster::Target;

/// How long the leaders may take to say what they have uploaded.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// Two histories can have different records at the same offsets, so no comparison proves that nothing is lost.
const EVERYTHING: &str = "a claim gives up all that has changed since the state of these brokers: records, offsets, \
                          queues, users and revocations. Deleted objects stay deleted";

const REMEDY: &str = "to keep that, stop these brokers, start new ones, and run: tidelog tier restore --own";

impl Admin {
    /// Lists what [`Admin::claim_tier`] would give up. The first loss stands for all that the object store has beyond the
    /// brokers, and the others name what is known of that. Returns `None` if the cluster has its lease, so that there is nothing to claim.
    ///
    /// # Errors
    /// The cluster version is below 5, the cluster is a drill, or the store cannot be read.
    pub async fn check_tier_claim(&self) -> Result<Option<Vec<Difference>>, AdminError> {
        let checked = self.call_claim(true).await?;
        if checked.was_held {
            return Ok(None);
        }
        let loss = |topics, message: String| v1::Difference {
            kind: "records".to_owned(),
            topics,
            is_loss: true,
            message,
            remedy: REMEDY.to_owned(),
            ..Default::default()
        };
        let mut losses = vec![loss(Vec::new(), EVERYTHING.to_owned())];
        if !checked.unknown_topics.is_empty() {
            losses.push(loss(checked.unknown_topics, "they were created or tiered later".to_owned()));
        }
        let saved = self.list_saved_topics(&self.describe_cluster().await?.cluster_id).await?;
        for topic in saved.into_iter().filter(|topic| topic.is_tiered && !topic.is_deleted) {
            let uploads = self.describe_tier(&self.describe_topic(&topic.name).await?, LEADER_TIMEOUT).await;
            let mut count = 0;
            for partition in &topic.partitions {
                // What a leader has not uploaded itself, it may lack, or have with other records.
                let upload = uploads.iter().find(|upload| upload.partition == partition.partition);
                count +=
                    partition.offsets.end.get().saturating_sub(upload.map_or(0, |it| it.uploaded_end_offset.get()));
            }
            if count > 0 {
                let message = format!("the store has {count} offsets beyond those that the brokers have uploaded");
                losses.push(loss(vec![topic.name], message));
            }
        }
        Ok(Some(Difference::read_all(losses)))
    }

    /// Takes the lease on this cluster's objects, so that its brokers upload and delete again. Later restores then get
    /// the state of these brokers.
    ///
    /// # Errors
    /// As [`Admin::check_tier_claim`], or if another cluster with this ID is running.
    pub async fn claim_tier(&self) -> Result<(), AdminError> {
        self.call_claim(false).await.map(drop)
    }

    async fn call_claim(&self, validate_only: bool) -> Result<v1::ClaimTierResponse, AdminError> {
        let request = v1::ClaimTierRequest { validate_only };
        self.about(Subject::Cluster, Target::Any, admin_client::CLAIM_TIER, request, Ok).await
    }
}
