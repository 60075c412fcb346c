//! What a broker without the feature `protocols` refuses. With the feature, these tests call its checks directly.

use futures_util::FutureExt as _;
use tidelog_broker::cluster::create_topics::create_internal;
use tidelog_broker::config::{BrokerConfig, Settings};
use tidelog_proto::ids::TopicName;
use tidelog_proto::security::AMQP_TOPIC;

use crate::TestCluster;
#[cfg(feature = "protocols")]
use crate::core_only::{unserved_config, unserved_data};
#[cfg(not(feature = "protocols"))]
use crate::protocols::{unserved_config, unserved_data};

const REMEDY: &str = "remove `default-features = false`";

#[test]
fn the_configs_of_missing_parts_are_refused_unless_they_turn_them_off() {
    let refusal = |key, value| {
        let mut settings = Settings::default();
        settings.set_flag("data_dir", "data").unwrap();
        settings.set_flag(key, value).unwrap();
        unserved_config(&settings, &BrokerConfig::new(&settings).unwrap()).map(|error| error.to_string())
    };
    for (key, value) in [
        ("kafka", "true"),
        ("amqp_history_bytes", "2MiB"),
        ("web_listen", "127.0.0.1:0"),
        ("jwt_user_claim", "email"),
        ("mirror_sources_dir", "sources"),
        ("alert_webhook", "http://127.0.0.1:1/"),
    ] {
        let message = refusal(key, value).unwrap_or_default();
        assert!(message.contains(key) && message.contains(REMEDY), "{key}: {message}");
    }
    for (key, value) in [("kafka", "false"), ("amqp", "false"), ("auto_create_topics", "true"), ("tier_url", "/cold")] {
        assert_eq!(refusal(key, value), None);
    }
}

#[tokio::test]
async fn the_data_of_amqp_clients_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = TestCluster::start_in(dir.path(), 1, &[]).await.unwrap();
    let node = cluster.broker(1).unwrap().node();
    assert!(unserved_data(node).now_or_never().is_none());

    create_internal(node, TopicName::new(AMQP_TOPIC).unwrap(), &[("cleanup_policy", "compact")]).await.unwrap();

    let message = unserved_data(node).await.to_string();
    assert!(message.contains("AMQP") && message.contains(REMEDY), "{message}");
    cluster.stop().await.unwrap();
    let restarted = TestCluster::start_in(dir.path(), 1, &[]).await;
    assert_eq!(restarted.err().map(|error| error.to_string()), (!cfg!(feature = "protocols")).then_some(message));
}
