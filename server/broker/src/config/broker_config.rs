//! Validates a broker's configs, individually and against each other.

use super::error::ConfigError;
use super::jwt_issuers;
use super::parse::GRPC_PORT;
use super::settings::{Settings, Source};
use super::table::{BrokerConfig, BrokerConfigKey as Key};
use super::tls_mode::TlsMode;
use super::value::{ValueProblem, advertised_address};

impl BrokerConfig {
    /// Parses and checks all configs.
    ///
    /// # Errors
    /// Returns the first config that is missing, invalid, or contradicts another.
    pub fn new(settings: &Settings) -> Result<Self, ConfigError> {
        let refused = |(key, problem)| refused(settings, key, problem);
        settings.get(Key::JwtIssuers).map(|(text, _)| jwt_issuers::parse(text)).transpose()?;
        let mut config = Self::parse(|key| settings.get(key).map(|(text, _)| text)).map_err(refused)?;
        // `advertise` defaults to the port of `listen`. With port 0, the actual port is not known yet, so use the
        // standard port.
        let port = if config.listen.port() == 0 { GRPC_PORT } else { config.listen.port() };
        let advertise = config.advertise.map(|text| advertised_address(&text, port)).transpose();
        let advertise = advertise.map_err(|problem| refused((Key::Advertise, Some(problem))))?;
        config.advertise = advertise.map(|address| address.to_string());
        config.topic = settings.topic_configs()?;
        config.is_offsets_retention_written =
            settings.get(Key::OffsetsRetentionMinutes).is_some_and(|(_, source)| source != Source::Default);
        if config.in_flight_bytes_max < config.connection_in_flight_bytes_max {
            let (low, high) = (Key::InFlightBytesMax, Key::ConnectionInFlightBytesMax);
            return Err(ConfigError::Contradiction { low, high });
        }
        config.check_listeners().map_err(|(key, problem)| refused((key, Some(problem))))?;
        config.check_companions()?;
        config.check_jwt_issuers().map(|()| config)
    }

    /// Rejects a config that would have no effect without another.
    fn check_companions(&self) -> Result<(), ConfigError> {
        let (certificate, key) =
            ((Key::TlsCertFile, self.tls_cert_file.is_some()), (Key::TlsKeyFile, self.tls_key_file.is_some()));
        let (issuer, audience) =
            ((Key::JwtIssuer, self.jwt_issuer.is_some()), (Key::JwtAudience, self.jwt_audience.is_some()));
        let (tls, keys) = ((Key::Tls, self.tls != TlsMode::Off), (Key::JwtKeys, self.jwt_keys.is_some()));
        let needs = [
            (certificate, key),
            (key, certificate),
            (certificate, tls),
            ((Key::TlsClientCaFile, self.tls_client_ca_file.is_some()), tls),
            (issuer, audience),
            (audience, keys),
            (keys, issuer),
            ((Key::WebListen, self.web_listen.is_some()), (Key::HttpApi, self.http_api)),
            ((Key::TierEndpoint, self.tier_endpoint.is_some()), (Key::TierUrl, self.tier_url.is_some())),
        ];
        let lacking = needs.into_iter().find(|((_, is_set), (_, has_other))| *is_set && !has_other);
        lacking.map_or(Ok(()), |((key, _), (needs, _))| Err(ConfigError::Incomplete { key, needs }))
    }
}

fn refused(settings: &Settings, key: Key, problem: Option<ValueProblem>) -> ConfigError {
    let Some(((text, source), problem)) = settings.get(key).zip(problem) else { return ConfigError::Missing { key } };
    // The value may hold a secret: print its scheme only.
    let scheme = ["http://", "https://"].into_iter().find(|scheme| text.starts_with(scheme)).unwrap_or_default();
    let value = if key.is_sensitive() || matches!(key, Key::TierUrl | Key::TierCredentials) {
        format!("{scheme}...")
    } else {
        text.to_owned()
    };
    ConfigError::Value { source, key, value, problem }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tidelog_raft::metadata::{Address, ConfigValue, TopicConfigKey};

    use super::*;
    use crate::config::print_default;

    fn settings(file: &str) -> Result<Settings, ConfigError> {
        let mut settings = Settings::default();
        settings.read_file("tidelog.toml", file).map(|()| settings)
    }

    fn read(file: &str) -> Result<BrokerConfig, ConfigError> {
        BrokerConfig::new(&settings(file)?)
    }

    fn set_variables(settings: &mut Settings, variables: &[(&str, &str)]) -> Result<(), ConfigError> {
        settings.read_environment(variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())))
    }

    #[test]
    fn defaults_are_typed() {
        let config = read("data_dir = 'd'").unwrap();
        assert_eq!(
            (config.request_timeout, config.keepalive_timeout),
            (Duration::from_secs(30), Duration::from_secs(10))
        );
        assert_eq!((config.connection_in_flight_bytes_max, config.in_flight_bytes_max), (16 << 20, 64 << 20));
        assert_eq!((config.fetch_partitions_max, config.blocking_tasks_max), (1_000, 8));
        assert_eq!((config.connections_max, config.connections_per_ip_max), (10_000, 8_000));
        assert_eq!(
            (config.handshake_timeout, config.keepalive_interval),
            (Duration::from_secs(5), Duration::from_secs(30))
        );
        assert_eq!((config.streams_per_connection_max, config.http_connections_max), (128, 64));
        assert_eq!((config.stream_window_bytes, config.connection_window_bytes), (None, None));
        assert_eq!(config.listen.to_string(), "127.0.0.1:7420");
    }

    #[test]
    fn described_configs_hide_the_webhook() {
        let settings = settings("data_dir = 'd'\nalert_webhook = 'http://monitor/?token=secret'").unwrap();
        assert!(BrokerConfig::new(&settings).unwrap().alert_webhook.is_some());
        let described = settings.described().into_iter().find(|config| config.key == "alert_webhook").unwrap();
        assert_eq!((described.value, described.sensitive), (None, true));
    }

    #[test]
    fn lists_are_comma_separated_strings_or_arrays() {
        for hosts in ["'Console.corp, tidelog.example.org'", "['Console.corp', 'tidelog.example.org']"] {
            let config = read(&format!("data_dir = 'd'\nconsole_allowed_hosts = {hosts}")).unwrap();
            assert_eq!(config.console_allowed_hosts, ["console.corp", "tidelog.example.org"], "{hosts}");
        }
        for brokers in ["'a:1, b:2'", "['a:1', 'b:2']"] {
            let config = read(&format!("data_dir = 'd'\njoin = {brokers}")).unwrap();
            assert_eq!(config.join.iter().map(Address::as_str).collect::<Vec<_>>(), ["a:1", "b:2"], "{brokers}");
        }
        assert!(read("data_dir = 'd'\njoin = []").unwrap().join.is_empty());
        for hosts in ["'console.corp:7421'", "'http://console.corp'", "'a..b'", "''", "'*.corp'"] {
            assert!(read(&format!("data_dir = 'd'\nconsole_allowed_hosts = {hosts}")).is_err(), "{hosts}");
        }
    }

    #[test]
    fn printed_file_sets_the_defaults() {
        let printed = print_default();
        assert_eq!(read(&format!("data_dir = 'd'\n{printed}")), read("data_dir = 'd'"));
        let uncommented: String = printed
            .lines()
            .map(|line| line.strip_prefix('#').filter(|rest| !rest.starts_with(' ')).unwrap_or(line))
            .filter(|line| !line.ends_with('='))
            .flat_map(|line| [line, "\n"])
            .collect();
        let config = read(&uncommented).unwrap();
        let defaults = TopicConfigKey::ALL.iter().all(|key| config.topic.get(*key) == Some(key.default_value()));
        assert!(defaults, "{uncommented}");
    }

    #[test]
    fn stronger_sources_win_in_any_order() {
        let mut settings = Settings::default();
        settings.set_flag("data_dir", "flag").unwrap();
        let variables = [("TIDELOG_DATA_DIR", "variable"), ("TIDELOG_NODE_ID", "7"), ("HOME", "elsewhere")];
        set_variables(&mut settings, &variables).unwrap();
        set_variables(&mut settings, &[("TIDELOG_TOPIC_RETENTION_MS", "none")]).unwrap();
        settings
            .read_file("f", "data_dir = 'file'\nnode_id = 5\nnum_partitions = 6\n[topic]\nretention_ms = 5")
            .unwrap();
        let config = BrokerConfig::new(&settings).unwrap();
        assert_eq!((config.data_dir.to_str(), config.node_id.get(), config.num_partitions), (Some("flag"), 7, 6));
        assert_eq!(config.topic.get(TopicConfigKey::RetentionMs), Some(ConfigValue::Unlimited));
    }

    #[test]
    fn files_may_have_a_byte_order_mark_or_be_utf_16() {
        let text = "\u{feff}data_dir = 'größe'\r\nnode_id = 3\r\n";
        let utf_16 = |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect::<Vec<_>>();
        for bytes in [text.as_bytes().to_vec(), utf_16(u16::to_le_bytes), utf_16(u16::to_be_bytes)] {
            let mut settings = Settings::default();
            settings.read_file_bytes("f", &bytes).unwrap();
            assert_eq!(BrokerConfig::new(&settings).unwrap().data_dir.to_str(), Some("größe"));
        }
        let latin_1 = Settings::default().read_file_bytes("f", b"data_dir = 'gr\xf6\xdfe'").unwrap_err();
        assert!(latin_1.to_string().contains("save it again in UTF-8"), "{latin_1}");
    }

    #[test]
    fn numbers_take_units_and_are_described_without() {
        let file =
            "data_dir = 'd'\ndisk_reserve_bytes = '1GB'\nrequest_timeout_ms = '10s'\n[topic]\nretention_ms = '7d'";
        let settings = settings(file).unwrap();
        let config = BrokerConfig::new(&settings).unwrap();
        assert_eq!((config.disk_reserve_bytes, config.request_timeout.as_secs()), (1_000_000_000, 10));
        assert_eq!(config.topic.get(TopicConfigKey::RetentionMs), Some(ConfigValue::Number(604_800_000)));
        let described = settings.described().into_iter().find(|config| config.key == "disk_reserve_bytes").unwrap();
        assert_eq!(described.value.as_deref(), Some("1000000000"));
    }

    #[test]
    fn kafka_names_and_dotted_names_work() {
        let file = "log.dirs = 'd'\nbroker.id = 3\n[topic]\nretention.ms = 1000\n'max.message.bytes' = 2048";
        let config = read(file).unwrap();
        assert_eq!((config.data_dir.to_str(), config.node_id.get()), (Some("d"), 3));
        assert_eq!(config.topic.get(TopicConfigKey::RetentionMs), Some(ConfigValue::Number(1000)));
        assert_eq!(config.topic.get(TopicConfigKey::BatchBytesMax), Some(ConfigValue::Number(2048)));
    }

    #[test]
    fn service_link_variables_are_ignored_but_misspelled_ones_fail() {
        let links = [
            ("TIDELOG_SERVICE_HOST", "127.0.0.1"),
            ("TIDELOG_PORT_7420_TCP_PORT", "7420"),
            ("TIDELOG_DATA_DIR", "d"),
            ("TIDELOG_TOPIC_RETENTION_MS", "7d"),
        ];
        let mut settings = Settings::default();
        set_variables(&mut settings, &links).unwrap();
        let ignored: Vec<_> = settings.ignored_variables().iter().map(|ignored| ignored.name.as_str()).collect();
        assert_eq!(ignored, ["TIDELOG_SERVICE_HOST", "TIDELOG_PORT_7420_TCP_PORT"]);
        assert!(BrokerConfig::new(&settings).is_ok());
        let unknown = set_variables(&mut settings, &[("TIDELOG_NODEID", "1")]).unwrap_err().to_string();
        assert_eq!(unknown, "TIDELOG_NODEID: there is no config nodeid, nearest is node_id");
    }

    #[test]
    fn otlp_endpoint_defaults_to_the_opentelemetry_variable() {
        let endpoint = |variables: &[(&str, &str)], file: &str| {
            let mut settings = settings(&format!("data_dir = 'd'\n{file}")).unwrap();
            set_variables(&mut settings, variables).unwrap();
            let config = BrokerConfig::new(&settings).unwrap();
            (config.otlp_endpoint.map(|address| address.to_string()), settings.ignored_variables().len())
        };
        let otel = ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://collector:4317");
        assert_eq!(endpoint(&[otel], ""), (Some("collector:4317".to_owned()), 0));
        assert_eq!(endpoint(&[otel], "otlp_endpoint = 'http://other:1/'"), (Some("other:1".to_owned()), 0));
        // Other programs read this OpenTelemetry variable too, so a value that the broker cannot use must not prevent
        // its start.
        assert_eq!(endpoint(&[("OTEL_EXPORTER_OTLP_ENDPOINT", "https://collector")], ""), (None, 1));
        assert_eq!(endpoint(&[otel, ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf")], ""), (None, 1));
    }

    #[test]
    fn errors_name_the_source_and_the_fix() {
        for (text, expected) in [
            ("listen = ", "tidelog.toml: TOML parse error"),
            ("lisen = 'x'", "tidelog.toml: there is no config lisen, nearest is listen"),
            ("[topic]\nretention = 1", "there is no config topic.retention, nearest is topic.retention_ms"),
            (
                "[topic]\nmin.insync.replicas = 2",
                "there is no topic config \"min.insync.replicas\": every acknowledged",
            ),
            (
                "[broker]\nnode_id = 1",
                "tidelog.toml: there is no config broker.node_id; the only sections are [topic] and",
            ),
            ("listen = ['a', 'b']", "listen takes one value"),
            (
                "data_dir = 'd'\nlisten = 'here:1'",
                "listen = \"here:1\" is not allowed: a broker listens at an IP address",
            ),
            ("data_dir = 'd'\nnode_id = -1", "node_id = \"-1\" is not allowed: it must be a whole number from 0 to"),
            ("data_dir = 'd'\nrequest_timeout_ms = 1", "is not allowed: it must be from 100 ms to 10 minutes"),
            ("data_dir = 'd'\nrequest_timeout_ms = 'x'", "a whole number of milliseconds, or a duration such as 90s"),
            ("data_dir = 'd'\nauto_create_topics = 1", "it must be true or false"),
            ("data_dir = 'd'\nadvertise = 'x y'", "advertise = \"x y\" is not allowed: host is neither"),
            ("data_dir = 'd'\nadvertise = '0.0.0.0:7420'", "it stands for all interfaces"),
            ("data_dir = 'd'\nrack = 'eu west 1'", "rack = \"eu west 1\" is not allowed: a rack is 1 to 64"),
            (
                "data_dir = 'd'\nalert_webhook = 'https://ana@x/secret'",
                "alert_webhook = \"https://...\" is not allowed: it must not",
            ),
            ("data_dir = 'd'\nalert_webhook = 'secret'", "alert_webhook = \"...\" is not allowed"),
            (
                "data_dir = 'd'\n[topic]\nretention_ms = 'long'",
                "topic: retention_ms = \"long\" is not allowed: it must be",
            ),
            ("node_id = 1", "--data-dir DIR is required"),
            (
                "data_dir = 'd'\nconnection_in_flight_bytes_max = 134217728",
                "in_flight_bytes_max is below connection_in_flight_bytes_max",
            ),
        ] {
            let error = read(text).unwrap_err().to_string();
            assert!(error.contains(expected), "{text:?}: {error}");
            assert!(!error.contains("secret"), "{error}");
        }
    }
}
