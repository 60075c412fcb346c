//! Validates requests that list several items, such as topics or partitions.

use std::collections::HashSet;
use std::hash::Hash;
use std::sync::Arc;

use tidelog_proto::api::{TopicSelector, v1};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::TopicId;
use tidelog_raft::metadata::{MetadataState, Topic};

use super::describe;
use crate::access::Access;
use crate::access::permission::{AlterCluster, NamedTopic, Permission};
use crate::access::permit::Permit;
use crate::replicas::Node;
use crate::reply_error::{self, CallError};

/// Maximum number of topics, partitions or resources in one call.
pub const ITEMS_MAX: usize = 1000;

/// Rejects a call with too many items.
pub fn check_count(field: &str, count: usize) -> Result<(), CallError> {
    reply_error::check_limit("items_max", ITEMS_MAX, count, || format!("{field} has {count} items"))
}

/// Rejects a call with duplicate items. `None` stands for an invalid item, which is reported elsewhere.
pub fn check_distinct<T: Eq + Hash>(field: &str, items: impl Iterator<Item = Option<T>>) -> Result<(), CallError> {
    let mut seen = HashSet::new();
    for (place, item) in items.enumerate() {
        if item.is_some_and(|item| !seen.insert(item)) {
            let path = format!("{field}[{place}]");
            return Err(reply_error::invalid_request(format!("{path} is a duplicate"), Some(path)));
        }
    }
    Ok(())
}

/// Resolves a topic's name or ID to its ID; `None` if the caller cannot see the topic. The duplicate check compares
/// these IDs, so it also catches a topic listed once by ID and once by name.
pub fn known_id(state: &MetadataState, access: &Access, topic: Option<&v1::TopicRef>) -> Option<TopicId> {
    let selector = TopicSelector::from_field(topic).ok()?;
    describe::visible(state, access, &selector).map(|topic| topic.id)
}

/// Authorizes an operation on the topic that one item of a request refers to, and finds the topic. `path` is the item's
/// field path, for error messages.
pub fn find_topic<P: Permission<Target = NamedTopic>>(
    node: &Node,
    access: &Access,
    topic: Option<&v1::TopicRef>,
    path: &str,
) -> Result<(Arc<Topic>, Permit<P>), v1::Error> {
    let selector = TopicSelector::from_field(topic).map_err(|error| error.into_error(path))?;
    let state = node.metadata.state().borrow().clone();
    describe::topic(&state, access, &selector).map(|(topic, permit)| (Arc::clone(topic), permit))
}

/// Returns the access with which an operator finds topics: the placement of replicas needs no rule for their topics.
pub fn for_placement(node: &Node, _: &Permit<AlterCluster>) -> Access {
    Access::own(&node.plane.gate)
}

pub fn invalid(field: String, message: impl Into<String>) -> v1::Error {
    v1::Error { field: Some(field), ..v1::Error::new(ErrorCode::InvalidRequest, message) }
}
