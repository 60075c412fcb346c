//! `Admin.SetLinkCuts`.

use tidelog_proto::api::v1;
use tidelog_proto::ids::BrokerId;

use crate::access::permission::AlterCluster;
use crate::access::permit::Permit;
use crate::cluster::checks::check_count;
use crate::replicas::Node;
use crate::reply_error::{self, CallError};

pub async fn set_link_cuts(
    node: &Node,
    _: &Permit<AlterCluster>,
    request: v1::SetLinkCutsRequest,
) -> Result<v1::SetLinkCutsResponse, CallError> {
    if !node.config.allow_link_cuts {
        return Err(reply_error::invalid_request(
            "link cuts are disabled; set allow_link_cuts = true in the broker's configuration",
            None,
        ));
    }
    check_count("broker_ids", request.broker_ids.len())?;
    node.peers().set_cuts(request.broker_ids.into_iter().map(BrokerId::new).collect());
    Ok(v1::SetLinkCutsResponse {})
}
