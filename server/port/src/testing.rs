//! Configs for tests.

use std::sync::Arc;

use tidelog_broker::config::{BrokerConfig, Settings};
use tidelog_broker::data_plane::DataPlane;

/// Returns the default configs.
pub(crate) fn config() -> BrokerConfig {
    let mut settings = Settings::default();
    settings.set_flag("data_dir", "data").unwrap();
    BrokerConfig::new(&settings).unwrap()
}

/// Returns a data plane with these configs and no partitions.
pub(crate) fn data_plane(config: BrokerConfig) -> Arc<DataPlane> {
    Arc::new(DataPlane::new(Arc::new(config)))
}
