//! The calls of administrators, for all protocols.
//!
//! Each call has a file in `topics`, `replicas` or `brokers`. Features create topics too, so that is in `cluster`.

pub mod brokers;
pub mod replicas;
pub mod topics;

use std::fmt::Debug;

use crate::access::Access;
use crate::access::changes::Outcome;
use crate::access::permission::Permission;
use crate::access::permit::{Denied, Permit};
use crate::replicas::Node;
use crate::reply_error::CallError;

/// What a call takes from its caller: one [`Permit`] for the whole call, or the [`Access`] to get one for each item.
pub trait Authorization: Sized {
    fn from_access(access: Access) -> Result<Self, Denied>;
}

impl Authorization for Access {
    fn from_access(access: Access) -> Result<Self, Denied> {
        access.authenticated().map(|()| access)
    }
}

impl<P: Permission<Target = ()>> Authorization for Permit<P> {
    fn from_access(access: Access) -> Result<Self, Denied> {
        access.permit(())
    }
}

/// Waits until the broker has joined its cluster, authorizes a call, runs it, and reports it to the audit log.
pub async fn serve<A: Authorization, Q: Debug, T: Debug>(
    node: &Node,
    access: &Access,
    request: Q,
    call: impl AsyncFnOnce(&Node, &A, Q) -> Result<T, CallError>,
) -> Result<T, CallError> {
    node.joined_or_blocked().await?;
    serve_while_joining(node, access, request, call).await
}

/// Like [`serve`], for a call that an operator needs while the broker waits to raise the cluster version. The call must
/// need no partition, and propose only commands that the brokers of the present version can apply.
pub async fn serve_while_blocked<A: Authorization, Q: Debug, T: Debug>(
    node: &Node,
    access: &Access,
    request: Q,
    call: impl AsyncFnOnce(&Node, &A, Q) -> Result<T, CallError>,
) -> Result<T, CallError> {
    drop(node.joined_or_blocked().await);
    serve_while_joining(node, access, request, call).await
}

/// Like [`serve`], for a call without which the broker may be unable to join.
pub async fn serve_while_joining<A: Authorization, Q: Debug, T: Debug>(
    node: &Node,
    access: &Access,
    request: Q,
    call: impl AsyncFnOnce(&Node, &A, Q) -> Result<T, CallError>,
) -> Result<T, CallError> {
    let authorization = A::from_access(access.clone().about(&request))?;
    let response = call(node, &authorization, request).await?;
    access.conclude(Outcome::Answered, format_args!("{response:?}"));
    Ok(response)
}
