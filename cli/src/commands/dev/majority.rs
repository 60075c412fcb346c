//! Detects a lost quorum of the local cluster.

use crate::session::dev_cluster::DevState;
use crate::terminal::listed;

/// If no broker can reach a majority of the brokers, returns a warning that says how to fix this.
///
/// `is_up` returns whether the process of a broker runs and is not paused.
pub(super) fn lost_majority(cluster: &DevState, is_up: impl Fn(u32) -> bool) -> Option<String> {
    let ids: Vec<u32> = cluster.nodes.iter().map(|node| node.id).collect();
    let (up, down): (Vec<u32>, Vec<u32>) = ids.iter().partition(|id| is_up(**id));
    let is_linked = |a: u32, b: u32| !cluster.cuts.iter().any(|cut| *cut == (a, b) || *cut == (b, a));
    let reached = |id: u32| up.iter().filter(|other| **other == id || is_linked(id, **other)).count();
    let majority = ids.len() / 2 + 1;
    if ids.is_empty() || up.iter().any(|id| reached(*id) >= majority) {
        return None;
    }
    let (up, all) = (up.len(), ids.len());
    let remedy = if up >= majority {
        "to restore the links, run: tidelog dev heal".to_owned()
    } else {
        format!("not up: {}; use tidelog dev restart N or tidelog dev resume N", listed(down))
    };
    Some(format!(
        "warning: no records can be written, since no broker reaches {majority} of the {all}, itself included \
         ({remedy})"
    ))
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddr};
    use std::path::PathBuf;

    use super::*;
    use crate::session::dev_cluster::DevNode;

    fn cluster(brokers: u32, cuts: &[(u32, u32)]) -> DevState {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
        let node = |id| DevNode { id, address, http_address: address, process: None };
        DevState { data_dir: PathBuf::new(), nodes: (1..=brokers).map(node).collect(), cuts: cuts.to_vec() }
    }

    #[test]
    fn majority_is_lost_when_too_few_brokers_are_up_or_linked() {
        let one_down = |id| id != 1;
        assert_eq!(lost_majority(&cluster(3, &[]), one_down), None);
        let text = lost_majority(&cluster(3, &[]), |id| id == 3).unwrap();
        assert!(text.contains("no broker reaches 2 of the 3") && text.contains("not up: 1, 2;"), "{text}");
        assert_eq!(lost_majority(&cluster(3, &[(1, 2), (2, 1)]), |_| true), None, "both reach the third");
        let text = lost_majority(&cluster(3, &[(2, 3)]), one_down).unwrap();
        assert!(text.contains("tidelog dev heal"), "{text}");
        assert!(lost_majority(&cluster(1, &[]), |_| false).is_some());
    }
}
