//! The replacement of a broker whose disk is lost.

use std::time::{Duration, Instant};

use tidelog_broker::config::Settings;
use tidelog_client::{BrokerId, Client};

use super::cluster::TestCluster;
use crate::broker::Broker;

/// The new broker used to exit if the first broker that it asked had missed the replacement.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_broker_joins_through_one_that_has_missed_its_replacement() {
    let mut cluster = TestCluster::start(5).await.unwrap();
    let [current, stale] = [1, 2].map(|id| cluster.broker(id).unwrap().address().to_string());
    cluster.cut_off(2);
    cluster.kill(5).unwrap();
    let (admin, began) = (Client::connect(current).await.unwrap().admin(), Instant::now());
    while let Err(error) = admin.replace_broker(BrokerId::new(5)).await {
        assert!(began.elapsed() < Duration::from_secs(60), "{error}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let missed = cluster.broker(2).unwrap().node().metadata().state().borrow().clone();
    assert!(!missed.broker(BrokerId::new(5)).unwrap().is_replaced);

    let (dir, mut settings) = (tempfile::tempdir().unwrap(), Settings::default());
    let own = [("node_id", "5"), ("data_dir", dir.path().to_str().unwrap()), ("join", &stale)];
    for (key, value) in own.into_iter().chain(["listen", "http_listen"].map(|key| (key, "127.0.0.1:0"))) {
        settings.set_flag(key, value).unwrap();
    }
    Broker::start(&settings).await.unwrap().stop().await.unwrap();
}
