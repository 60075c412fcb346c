//! The types for rendering a page: its inputs, and the resulting content or failure.

use std::time::Duration;

use bytes::Bytes;
use maud::{Html, html};
use tidelog_client::{AdminError, Client, ErrorCode, Operation, QueueError, Resource};
use tidelog_command::views::error::RequestError;
use tidelog_server::transport::http::{Page, StatusCode, Visitor};

use super::components::form::Refusal;
use super::content::{Codec, Schemas};
use super::history::History;
use super::names::Names;
use super::request::{Parameters, field};

/// How long a page waits for a broker, so that an offline one does not delay it.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// A page, or the reason why it cannot be shown.
pub(super) type Shown = Result<Html, Failure>;

/// The reason why a page cannot be shown.
#[derive(Debug)]
pub(super) enum Failure {
    /// The page or its subject does not exist.
    NotFound(String),
    /// The visitor lacks a permission.
    Forbidden(String),
    /// The request is not allowed.
    Refused(String),
    /// The cluster does not answer, or answers with an error.
    Cluster(String),
    /// A form was rejected, and is shown again.
    Form(Box<Refusal>),
}

impl Failure {
    pub(super) const fn status(&self) -> StatusCode {
        match self {
            Self::NotFound(_) => StatusCode::NOT_FOUND,
            Self::Forbidden(_) => StatusCode::FORBIDDEN,
            Self::Refused(_) | Self::Form(_) => StatusCode::BAD_REQUEST,
            Self::Cluster(_) => StatusCode::SERVICE_UNAVAILABLE,
        }
    }

    /// Renders the reason, in place of a page or a section.
    pub(super) fn explain(self) -> Html {
        let reason = match self {
            Self::NotFound(reason) | Self::Forbidden(reason) => reason,
            Self::Refused(why) => format!("Nothing was changed: {why}."),
            Self::Form(refusal) => refusal.error.message,
            Self::Cluster(why) => format!("The cluster does not answer: {why}"),
        };
        html! { p.problem { (reason) } }
    }
}

impl From<AdminError> for Failure {
    fn from(error: AdminError) -> Self {
        RequestError::from(error).into()
    }
}

impl From<RequestError> for Failure {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::Admin(AdminError::Refused { error, .. }) if is_forbidden(error.code) => {
                Self::Forbidden(error.message)
            }
            RequestError::UnknownTopic(topic) => Self::NotFound(format!("There is no topic {topic}.")),
            error @ RequestError::Admin(AdminError::TopicName { .. }) => {
                Self::NotFound(format!("There is no such topic: {error}."))
            }
            error => Self::Cluster(error.to_string()),
        }
    }
}

impl From<QueueError> for Failure {
    fn from(error: QueueError) -> Self {
        match (&error, error.code()) {
            (QueueError::Unknown { name }, _) => Self::NotFound(format!("There is no queue {name}.")),
            (QueueError::NoDeadLetters { name }, _) => Self::NotFound(format!("Queue {name} keeps no dead letters.")),
            (_, Some(ErrorCode::OffsetOutOfRange | ErrorCode::UnknownTopicOrPartition)) => {
                Self::NotFound("There is no such record.".to_owned())
            }
            (_, code) if is_forbidden(code) => Self::Forbidden(error.to_string()),
            _ => Self::Cluster(error.to_string()),
        }
    }
}

const fn is_forbidden(code: Option<ErrorCode>) -> bool {
    use ErrorCode::{ClusterAuthorizationFailed, GroupAuthorizationFailed, TopicAuthorizationFailed};
    matches!(code, Some(ClusterAuthorizationFailed | GroupAuthorizationFailed | TopicAuthorizationFailed))
}

/// The request data and shared state that are needed to render a page.
#[derive(Clone, Copy)]
pub(super) struct View<'a> {
    pub(super) client: &'a Client,
    pub(super) visitor: &'a Visitor,
    pub(super) parameters: &'a Parameters,
    /// The form that was just rejected and must be shown again, if any.
    pub(super) refusal: Option<&'a Refusal>,
    pub(super) may_change: bool,
    /// Whether the request is an automatic refresh, which needs only the sections that update periodically.
    pub(super) is_refresh: bool,
    pub(super) history: &'a History,
    pub(super) schemas: &'a Schemas,
    pub(super) names: &'a Names,
}

impl<'a> View<'a> {
    pub(super) fn may(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.visitor.may(operation, resource)
    }

    /// Checks that the visitor may read the internal topic from which a page or section is made.
    pub(super) fn require_read(&self, topic: &str) -> Result<(), Failure> {
        if self.may(Operation::Read, Resource::Topic(topic)) {
            return Ok(());
        }
        Err(Failure::Forbidden(format!("This list needs the permission to read the topic {topic}.")))
    }

    pub(super) const fn codec(&self, topic: &'a str) -> Codec<'a> {
        Codec::new(self.schemas, topic)
    }

    /// Checks whether to show a form that changes a group or queue by this operation.
    pub(super) fn may_change_group(&self, operation: Operation, name: &str) -> bool {
        self.may_change && self.may(operation, Resource::Group(name))
    }

    /// Returns a parameter of the URL; empty if it is missing.
    pub(super) fn parameter(&self, name: &str) -> &'a str {
        field(self.parameters, name)
    }
}

/// Builds an ordinary response, as opposed to a redirect.
pub(super) fn page(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Page {
    Page { status, content_type, body: body.into(), location: None }
}
