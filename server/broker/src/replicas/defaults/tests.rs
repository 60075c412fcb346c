//! Tests of how the configs of brokers combine.

use tidelog_raft::metadata::{BootId, ClusterVersion, ConfigChange, MetadataCommand};

use super::*;
use crate::config::Settings;
use crate::testing::{apply, cluster, registration};

fn changes(text: &str) -> Vec<ConfigChange> {
    let pairs = text.split_whitespace().filter_map(|pair| pair.split_once('='));
    pairs.map(|(key, value)| ClusterConfigs::canonical(key, Some(value.to_owned()))).collect()
}

fn minimums(text: &str) -> Vec<ConfigChange> {
    changes(text).into_iter().map(|change| ConfigChange { key: format!("minimum.{}", change.key), ..change }).collect()
}

/// Returns a cluster of three in which brokers 2 and 3 have reported `files`.
fn reported(files: &[&str]) -> MetadataState {
    let mut metadata = cluster(ClusterVersion::FOURTH);
    (1..=3).for_each(|id| apply(&mut metadata, &MetadataCommand::RegisterBroker(registration(id, None))));
    for (id, file) in (2_u8..).zip(files) {
        let broker_id = BrokerId::new(id.into());
        apply(
            &mut metadata,
            &MetadataCommand::ReportConfigs { broker_id, boot_id: BootId::new([id; 16]), configs: changes(file) },
        );
    }
    metadata
}

/// Returns the defaults of broker 1, which has no config file.
fn defaults(metadata: &MetadataState) -> Defaults {
    assert_eq!(MetadataState::decode(metadata.encode()).as_ref(), Ok(metadata));
    let mut settings = Settings::default();
    settings.set_flag("data_dir", "data").unwrap();
    Defaults::new(metadata, &BrokerConfig::new(&settings).unwrap())
}

#[test]
fn the_file_that_keeps_most_applies_until_the_cluster_sets_the_config() {
    let mut metadata =
        reported(&["retention_ms=none offsets_retention_minutes=30d", "retention_bytes=1MB headers_max=1"]);
    let merged = defaults(&metadata);
    let settings = merged.settings(&TopicConfigs::default());
    assert_eq!((settings.retention_ms, settings.retention_bytes, settings.headers_max), (None, None, 4096));
    assert_eq!(merged.offsets_retention(), Some(Duration::from_secs(30 * 86_400)));
    assert!(merged.mismatch().unwrap().contains("retention_ms (604800000 on broker 1, 3; none on broker 2)"));

    let changes = changes("retention.ms=1s retention_bytes=9 topic.headers_max=2 offsets.retention.minutes=1");
    apply(&mut metadata, &MetadataCommand::AlterClusterConfigs { changes });
    assert!(!merged.follows(&metadata));
    let set = defaults(&metadata);
    assert_eq!(set.settings(&TopicConfigs::default()).retention_ms, Some(1000));
    assert_eq!((set.offsets_retention(), set.mismatch()), (Some(Duration::from_secs(60)), None));
}

#[test]
fn each_broker_with_the_value_that_keeps_most_leaves_it_to_the_cluster() {
    let kept = |files, broker| defaults(&reported(files)).kept_by(BrokerId::new(broker));
    let files =
        ["retention_ms=none offsets_retention_minutes=30d", "retention_ms=none retention_bytes=9 headers_max=1"];
    assert_eq!(kept(&files, 1), Ok(minimums("retention_bytes=none")));
    assert_eq!(kept(&files, 2), Ok(minimums("offsets_retention_minutes=30d retention_bytes=none retention_ms=none")));
    assert_eq!(kept(&files, 3), Ok(minimums("retention_ms=none")));
    assert_eq!(kept(&["", ""], 2), Ok(Vec::new()));
    assert_eq!(kept(&["cleanup_policy=compact,delete"], 1), Ok(minimums("cleanup_policy=delete")));
    assert!(kept(&["cleanup_policy=compact"], 2).unwrap_err().message.contains("config set cleanup_policy"));
}

/// Regression test: the value of a replaced broker overrode a longer retention in all files.
#[test]
fn a_minimum_yields_to_a_file_that_keeps_more_and_to_a_config_of_the_cluster() {
    let days = |days: u64| format!("retention_ms={days}d offsets_retention_minutes={days}d");
    let mut metadata = reported(&[&days(20)]);
    for (changes, expected) in [(minimums(&days(30)), 30), (minimums(&days(10)), 20), (changes(&days(10)), 10)] {
        apply(&mut metadata, &MetadataCommand::AlterClusterConfigs { changes });
        let defaults = defaults(&metadata);
        assert!(defaults.follows(&metadata));
        assert_eq!(defaults.settings(&TopicConfigs::default()).retention_ms, Some(expected * 86_400_000));
        assert_eq!(defaults.offsets_retention(), Some(Duration::from_secs(expected * 86_400)));
    }
}

#[test]
fn one_file_alone_confirms_nothing() {
    assert_eq!(defaults(&reported(&[])).offsets_retention(), None);
    assert!(defaults(&reported(&[""])).is_confirmed);
}

#[test]
fn a_topic_is_neither_compacted_nor_deleted_while_brokers_want_one_or_the_other() {
    let defaults = defaults(&reported(&["cleanup_policy=compact"]));
    let settings = |configs| defaults.settings(&TopicConfigs::default().altered(&changes(configs)).unwrap());
    let undecided = settings("retention_ms=5");
    assert_eq!((undecided.cleanup_policy, undecided.retention_ms), (CleanupPolicy::Delete, None));
    assert_eq!(settings("retention_ms=5 cleanup_policy=delete").retention_ms, Some(5));
}

#[test]
fn invalid_configs_and_old_clusters_are_rejected() {
    let refusal = |version, text| {
        cluster(version)
            .validate(&MetadataCommand::AlterClusterConfigs { changes: changes(text) })
            .unwrap_err()
            .to_string()
    };
    for (text, cause) in
        [("retention=1", "retention_ms"), ("retention_ms=soon", "soon"), ("offsets_retention_minutes=0", "from 1")]
    {
        assert!(refusal(ClusterVersion::FOURTH, text).contains(cause), "{text}");
    }
    assert!(refusal(ClusterVersion::THIRD, "retention_ms=1").contains("cluster upgrade"));
}

/// Regression: one start without the config file deleted records that were to be kept for ever.
#[test]
fn leaving_a_key_out_never_keeps_less_and_a_written_value_applies() {
    let me = BrokerId::new(1);
    let mut metadata = cluster(ClusterVersion::FOURTH);
    apply(&mut metadata, &MetadataCommand::RegisterBroker(registration(1, None)));
    let file =
        "retention_ms=none cleanup_policy=compact offsets_retention_minutes=30d retention_bytes=1MB headers_max=1";
    let report =
        MetadataCommand::ReportConfigs { broker_id: me, boot_id: BootId::new([1; 16]), configs: changes(file) };
    apply(&mut metadata, &report);

    let without_file = defaults(&metadata);
    let settings = without_file.settings(&TopicConfigs::default());
    assert_eq!(settings.retention_ms, None);
    assert_eq!(settings.cleanup_policy, CleanupPolicy::Compact);
    assert_eq!(settings.retention_bytes, None, "the default keeps more");
    assert_eq!(without_file.topic.get(TopicConfigKey::HeadersMax), None, "it decides no deletion");
    assert_eq!(without_file.offsets_retention(), Some(Duration::from_secs(30 * 86_400)));
    let warning = without_file.remembered(me).unwrap();
    assert!(
        warning.contains("cleanup_policy=compact, retention_ms=none, offsets_retention_minutes=43200"),
        "{warning}"
    );

    let mut written = Settings::default();
    for (key, value) in [
        ("data_dir", "data"),
        ("topic.retention_ms", "1s"),
        ("topic.cleanup_policy", "delete"),
        ("offsets_retention_minutes", "10080"),
    ] {
        written.set_flag(key, value).unwrap();
    }
    let with_file = Defaults::new(&metadata, &BrokerConfig::new(&written).unwrap());
    let settings = with_file.settings(&TopicConfigs::default());
    assert_eq!((settings.retention_ms, settings.cleanup_policy), (Some(1000), CleanupPolicy::Delete));
    assert_eq!(with_file.offsets_retention(), Some(Duration::from_secs(7 * 86_400)));
    assert_eq!(with_file.remembered(me), None);

    let changes = changes("retention_ms=1s cleanup_policy=delete offsets_retention_minutes=1");
    apply(&mut metadata, &MetadataCommand::AlterClusterConfigs { changes });
    assert_eq!(defaults(&metadata).remembered(me), None);
}
