//! Keeps the log of the brokers in this process with the tests that started them.

use std::sync::Once;

use tracing::level_filters::LevelFilter;
use tracing_subscriber::EnvFilter;

/// Writes warnings and errors, or what `RUST_LOG` selects, to the output of the test whose thread logs them. The test
/// harness shows that output only if the test fails. A thread belongs to the test that has started it.
pub(crate) fn capture() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        let filter = EnvFilter::builder().with_default_directive(LevelFilter::WARN.into()).from_env_lossy();
        let subscriber = tracing_subscriber::fmt().with_env_filter(filter).with_ansi(false).with_test_writer();
        tracing::subscriber::set_global_default(subscriber.finish()).expect("no test installs a global subscriber");
    });
}
