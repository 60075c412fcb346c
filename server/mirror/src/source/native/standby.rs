//! Reads what only a standby copies: logins, cluster configs, and the records of `__amqp`.

use tidelog_client::{
    AdminError, BrokerError, CallError, ConsumeError, ConsumedRecord, Consumer, ConsumerConfigError, ErrorCode, Offset,
    Position, embedded,
};
use tidelog_proto::api::v1::{self, mirrors_client};
use tidelog_proto::security::AMQP_TOPIC;
use tokio::time::timeout;

use super::{Native, TIMEOUT};

/// Why a part of the source cannot be read.
#[derive(Debug)]
pub(crate) enum Unreadable {
    /// The source's user lacks a permission, or the connection lacks TLS. The string is the source's own message.
    Denied(String),
    /// The source runs 0.5.0, but has not raised its cluster version.
    TooOld,
    /// A later attempt may succeed.
    Failed(ReadFailure),
}

/// A failure to read a part of the source that a later attempt may not have.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadFailure {
    #[error(transparent)]
    Broker(#[from] BrokerError),
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(transparent)]
    Admin(#[from] AdminError),
    #[error(transparent)]
    Consumer(#[from] ConsumerConfigError),
    #[error(transparent)]
    Consume(#[from] ConsumeError),
    #[error("its leader does not answer")]
    NoAnswer,
    #[error("they are malformed")]
    MalformedLogins,
}

/// The new records of `__amqp`.
pub(crate) struct AmqpRecords {
    /// Whether the records begin at the start of the topic, so that they replace all that was read before.
    pub(crate) is_whole: bool,
    pub(crate) end: Offset,
    reader: Option<Consumer>,
}

impl Native {
    pub(crate) async fn logins(&self, known_version: Option<u64>) -> Result<v1::ExportLoginsResponse, Unreadable> {
        let request = v1::ExportLoginsRequest { known_version };
        Ok(embedded::call_any(&self.0, mirrors_client::EXPORT_LOGINS, request).await?)
    }

    /// Returns the configs that are set for the cluster.
    pub(crate) async fn cluster_configs(&self) -> Result<Vec<v1::NewConfig>, Unreadable> {
        let set = self.0.admin().describe_cluster_configs().await?.into_iter().filter(|config| config.is_set);
        Ok(set.map(|config| v1::NewConfig { key: config.key, value: config.value }).collect())
    }

    /// Starts to read `__amqp` at an offset, or at its start if it lacks that offset.
    pub(crate) async fn amqp_records(&self, from: Offset) -> Result<AmqpRecords, Unreadable> {
        let range = match self.0.admin().offset_range(AMQP_TOPIC, 0).await {
            Err(error) if refusal(&error).is_some_and(|it| it.code == Some(ErrorCode::UnknownTopicOrPartition)) => {
                return Ok(AmqpRecords { is_whole: true, end: Offset::ZERO, reader: None });
            }
            range => range?,
        };

        let end = range.high_watermark;
        let is_whole = !(range.log_start_offset..=end).contains(&from);
        let from = if is_whole { range.log_start_offset } else { from };
        if from == end {
            return Ok(AmqpRecords { is_whole, end, reader: None });
        }
        let reader = self.0.consumer().assign_until(AMQP_TOPIC, 0, Position::Offset(from), end).build().await;
        Ok(AmqpRecords { is_whole, end, reader: Some(reader.map_err(failed)?) })
    }
}

impl AmqpRecords {
    pub(crate) async fn next(&mut self) -> Result<Option<ConsumedRecord>, Unreadable> {
        let Some(reader) = &mut self.reader else { return Ok(None) };
        let next = timeout(TIMEOUT, reader.next()).await.map_err(|_| failed(ReadFailure::NoAnswer))?;
        next.transpose().map_err(|error| match &error {
            ConsumeError::Refused { error, .. } => error.into(),
            _ => failed(error),
        })
    }
}

impl From<&BrokerError> for Unreadable {
    fn from(error: &BrokerError) -> Self {
        match error.code {
            Some(ErrorCode::UnsupportedVersion) => Self::TooOld,
            Some(ErrorCode::TopicAuthorizationFailed | ErrorCode::ClusterAuthorizationFailed) => {
                Self::Denied(error.message.clone())
            }
            _ => failed(error.clone()),
        }
    }
}

impl From<CallError> for Unreadable {
    fn from(error: CallError) -> Self {
        match &error {
            CallError::Refused { error, .. } => error.into(),
            _ => failed(error),
        }
    }
}

impl From<AdminError> for Unreadable {
    fn from(error: AdminError) -> Self {
        match error {
            AdminError::Call(error) => error.into(),
            AdminError::Refused { error, .. } => (&error).into(),
            _ => failed(error),
        }
    }
}

const fn refusal(error: &AdminError) -> Option<&BrokerError> {
    match error {
        AdminError::Refused { error, .. } | AdminError::Call(CallError::Refused { error, .. }) => Some(error),
        _ => None,
    }
}

fn failed(error: impl Into<ReadFailure>) -> Unreadable {
    Unreadable::Failed(error.into())
}
