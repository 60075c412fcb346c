//! Starts brokers in this process, and keeps their log with the tests that started them.
//!
//! A test with kills or cut links uses a [`TestCluster`]. A test that stops a broker cleanly, or gives it configs or a
//! clock of its own, uses single [`Broker`]s.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Once;
use std::time::Duration;

use tidelog_server::config::Settings;
use tidelog_server::{Broker, BrokerError, Platform, TestCluster};
use tidelog_testkit::PATIENCE;
use tokio::time::{Instant, sleep};
use tracing::level_filters::LevelFilter;
use tracing_subscriber::EnvFilter;

/// Starts a cluster in a temporary directory.
pub(crate) async fn start_cluster(count: u32) -> TestCluster {
    capture_log();
    TestCluster::start(count).await.expect("the cluster starts")
}

/// Starts a cluster in `dir`, with the same configs for all brokers.
pub(crate) async fn start_cluster_in(dir: &Path, count: u32, configs: &[(&str, &str)]) -> TestCluster {
    capture_log();
    TestCluster::start_in(dir, count, configs).await.expect("the cluster starts")
}

/// Starts a broker on the runtime of the test, by default on free ports. The last value of a config counts.
pub(crate) async fn start_broker(platform: &Platform, data_dir: &Path, configs: &[(&str, &str)]) -> Broker {
    capture_log();
    let defaults = [
        ("data_dir", data_dir.to_str().expect("the path is text")),
        ("listen", "127.0.0.1:0"),
        ("http_listen", "127.0.0.1:0"),
        ("disk_reserve_bytes", "0"),
    ];
    let mut settings = Settings::default();
    for (key, value) in defaults.iter().chain(configs) {
        settings.set_flag(key, value).expect("the config exists");
    }

    let deadline = Instant::now() + PATIENCE;
    loop {
        match Broker::start_on(platform.clone(), &settings).await {
            // While a broker is down, an unrelated outgoing connection may briefly take its port.
            Err(BrokerError::Bind(bind)) if bind.error.kind() == ErrorKind::AddrInUse && Instant::now() < deadline => {
                sleep(Duration::from_millis(20)).await;
            }
            started => return started.expect("the broker starts"),
        }
    }
}

/// Writes warnings and errors, or what `RUST_LOG` selects, to the output of the test whose thread logs them. The test
/// harness shows that output only if the test fails. A thread belongs to the test that has started it.
fn capture_log() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        let filter = EnvFilter::builder().with_default_directive(LevelFilter::WARN.into()).from_env_lossy();
        let subscriber = tracing_subscriber::fmt().with_env_filter(filter).with_ansi(false).with_test_writer();
        tracing::subscriber::set_global_default(subscriber.finish()).expect("no test installs a global subscriber");
    });
}
