//! Tests how record headers control delivery.

use tidelog_proto::queue::{DELIVER_AT, DLQ_SOURCE, EXPIRES_AT, MESSAGE_ID, ONLY_FOR_QUEUE, PRIORITY};
use tidelog_raft::queues::FailureCause;

use super::leader::{START_MS, policy, record};
use crate::queues::record::Terms;

fn terms(configs: &str, headers: &[(&str, &str)]) -> Terms {
    Terms::of(&record("k", headers), "jobs", &policy(configs), || START_MS)
}

#[test]
fn times_and_priorities_are_decimal_text() {
    let headers = [(DELIVER_AT, " 1800000000001 "), (EXPIRES_AT, "1800000000002"), (PRIORITY, "1"), (PRIORITY, "9")];
    let Terms { deliver_ms, deadline_ms, order, defect, .. } = terms("priority=true", &headers);
    assert_eq!((deliver_ms, deadline_ms, order.priority(), defect), (Some(START_MS + 1), Some(START_MS + 2), 9, None));
}

#[test]
fn an_invalid_value_is_a_defect_that_names_its_header() {
    let times = ["soon", "-1", "1800000000", "1.8e12", "9223372036854775808"];
    let times = times.into_iter().flat_map(|value| [(DELIVER_AT, value), (EXPIRES_AT, value)]);
    for header in times.chain(["10", "-1", "high"].map(|value| (PRIORITY, value))) {
        let (cause, reason) = terms("priority=true", &[header]).defect.unwrap();
        assert!(cause == FailureCause::InvalidHeader && reason.contains(header.0), "{header:?}: {reason}");
    }
}

#[test]
fn headers_are_ignored_if_they_are_empty_disabled_or_in_a_dead_letter() {
    for terms in [
        terms("", &[(DELIVER_AT, ""), (MESSAGE_ID, ""), (ONLY_FOR_QUEUE, "")]),
        terms("dedup_window_ms=0", &[(PRIORITY, "high"), (MESSAGE_ID, "7")]),
        terms("", &[(DELIVER_AT, "soon"), (MESSAGE_ID, "7"), (ONLY_FOR_QUEUE, "other"), (DLQ_SOURCE, "t/0@1")]),
    ] {
        assert_eq!((terms.defect, terms.message_id, terms.is_excluded), (None, None, false));
    }
}

#[test]
fn a_record_for_one_queue_passes_its_filter_and_is_skipped_by_others() {
    let filter = r#"filter=key=="other""#;
    assert!(terms(filter, &[]).is_excluded && !terms(filter, &[(ONLY_FOR_QUEUE, "jobs")]).is_excluded);
    assert!(terms("", &[(ONLY_FOR_QUEUE, "other")]).is_excluded);
}

/// These hashes are stored in the replicated state, so they must never change between releases.
#[test]
fn the_hashes_of_keys_and_message_ids_are_stable() {
    let Terms { order, message_id, .. } = terms("order=key", &[(MESSAGE_ID, "7")]);
    assert_eq!(
        (order.bits(), message_id),
        (0x3420_63e1_1d60, Some((0x202_a472_7eb9_48fe_ecc8_f360_e12e_e88f, START_MS)))
    );
    assert_eq!(terms("", &[]).order.key(), None);
}
