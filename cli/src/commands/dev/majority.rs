//! Detects a lost quorum of the local cluster.

use tidelog_command::session::dev_cluster::DevState;
use tidelog_command::terminal::listed;

/// Checks whether broker `id` can reach more than half of `members`: those that are up, and not cut off from it.
///
/// `is_up` returns whether the process of a broker runs and is not paused.
pub(super) fn reaches_majority(cluster: &DevState, id: u32, members: &[u32], is_up: impl Fn(u32) -> bool) -> bool {
    let is_linked = |other: u32| !cluster.cuts.iter().any(|cut| *cut == (id, other) || *cut == (other, id));
    let reached = members.iter().filter(|member| is_up(**member) && is_linked(**member));
    2 * reached.count() > members.len()
}

/// If no broker can reach a majority of the brokers `ids`, returns a warning that says how to fix this.
pub(super) fn lost_majority(cluster: &DevState, ids: &[u32], is_up: impl Fn(u32) -> bool) -> Option<String> {
    let (up, down): (Vec<u32>, Vec<u32>) = ids.iter().partition(|id| is_up(**id));
    let majority = ids.len() / 2 + 1;
    if ids.is_empty() || up.iter().any(|id| reaches_majority(cluster, *id, ids, &is_up)) {
        return None;
    }
    let (up, all) = (up.len(), ids.len());
    let remedy = if up >= majority {
        "to restore the links, run: tidelog dev heal".to_owned()
    } else {
        format!("not up: {}; use tidelog dev restart N, tidelog dev resume N, or tidelog dev up for all", listed(down))
    };
    Some(format!(
        "warning: no records can be written, since no broker reaches {majority} of the {all}, itself included \
         ({remedy})"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warning(ids: &[u32], cuts: &[(u32, u32)], is_up: fn(u32) -> bool) -> Option<String> {
        lost_majority(&DevState { cuts: cuts.to_vec(), ..DevState::default() }, ids, is_up)
    }

    #[test]
    fn majority_is_lost_when_too_few_brokers_are_up_or_linked() {
        let one_down = |id| id != 1;
        assert_eq!(warning(&[1, 2, 3], &[], one_down), None);
        let text = warning(&[1, 2, 3], &[], |id| id == 3).unwrap();
        assert!(text.contains("no broker reaches 2 of the 3") && text.contains("not up: 1, 2;"), "{text}");
        assert_eq!(warning(&[1, 2, 3], &[(1, 2), (2, 1)], |_| true), None, "both reach the third");
        let text = warning(&[1, 2, 3], &[(2, 3)], one_down).unwrap();
        assert!(text.contains("tidelog dev heal"), "{text}");
        assert!(warning(&[1], &[], |_| false).is_some());
    }
}
