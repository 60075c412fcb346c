//! Parses the text of a config to the type of its field.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use ipnet::IpNet;
use tidelog_proto::ids::BrokerId;
use tidelog_raft::metadata::{Address, ListenerAddresses, ListenerName, Rack, parse_quantity};
use tidelog_tier::{Credentials, Location};

use super::home_dir::expanded_path;
use super::jwt_issuers::{self, JwtIssuer};
use super::kind::{Kind, Row};
use super::listeners;
use super::tls_mode::TlsMode;
use super::value::{self, ValueProblem};
use crate::config::WebhookUrl;

/// The default gRPC port, used if an address has no port.
pub(super) const GRPC_PORT: u16 = 7420;

/// A Rust type that the text of a config can be parsed to.
pub(super) trait Parsed: Sized {
    fn parse(text: &str, row: &Row) -> Result<Self, ValueProblem>;

    /// Returns the value to use if a config is not set and has no default. `None` means that the config is required.
    fn unset() -> Option<Self> {
        None
    }
}

impl<T: Parsed> Parsed for Option<T> {
    fn parse(text: &str, row: &Row) -> Result<Self, ValueProblem> {
        T::parse(text, row).map(Some)
    }

    fn unset() -> Option<Self> {
        Some(None)
    }
}

/// Implements [`Parsed`] for a type. An optional second expression gives the value to use if the config is not set.
macro_rules! parsed {
    ($($type:ty = |$text:pat_param, $row:pat_param| $parse:expr $(, $unset:expr)?;)*) => {
        $(impl Parsed for $type {
            fn parse($text: &str, $row: &Row) -> Result<Self, ValueProblem> {
                $parse
            }

            $(fn unset() -> Option<Self> {
                Some($unset)
            })?
        })*
    };
}

parsed! {
    bool = |text, _| text.to_ascii_lowercase().parse().map_err(|_| ValueProblem::Kind);
    u64 = |text, row| number(text, row);
    // The bounds in the table keep the value within the range of the type.
    u32 = |text, row| number(text, row).map(|number| u32::try_from(number).unwrap_or(u32::MAX));
    usize = |text, row| number(text, row).map(|number| usize::try_from(number).unwrap_or(usize::MAX));
    BrokerId = |text, row| u32::parse(text, row).map(Self::new);
    Duration = |text, row| number(text, row).map(|number| match row.kind.1 {
        Some("minutes") => Self::from_secs(60 * number),
        _ => Self::from_millis(number),
    });
    // The advertised address is kept as a string too. It is parsed later, because its default port depends on
    // `listen`.
    String = |text, _| Ok(text.to_owned());
    PathBuf = |text, _| expanded_path(text);
    Location = |text, _| expanded_path(text)?.to_string_lossy().parse().map_err(ValueProblem::Store);
    Credentials = |text, _| text.parse().map_err(|_| ValueProblem::Credentials);
    TlsMode = |text, _| Self::from_name(text).ok_or(ValueProblem::Kind);
    Rack = |text, _| Self::new(text).map_err(|_| ValueProblem::Rack);
    SocketAddr = |text, row| value::listen_address(text, default_port(row));
    Address = |text, _| value::collector_address(text);
    WebhookUrl = |text, _| Self::parse(text).map_err(ValueProblem::Webhook);
    Vec<Address> = |text, _| value::addresses(text, GRPC_PORT), Vec::new();
    Vec<IpNet> = |text, _| value::networks(text), Vec::new();
    Vec<String> = |text, row| match row.kind.0 {
        Kind::WebOrigins => value::web_origins(text),
        _ => value::host_names(text),
    }, Vec::new();
    BTreeMap<ListenerName, SocketAddr> = |text, _| listeners::bound(text), BTreeMap::new();
    ListenerAddresses = |text, _| listeners::advertised(text), BTreeMap::new();
    // `BrokerConfig::new` replaces the error with one that names the issuer and its key.
    Vec<JwtIssuer> = |text, _| jwt_issuers::parse(text).map_err(|_| ValueProblem::Kind), Vec::new();
}

fn number(text: &str, row: &Row) -> Result<u64, ValueProblem> {
    match (parse_quantity(text, row.kind.1), row.kind.0) {
        (Some(number), Kind::Number { min, max }) if (min..=max).contains(&number) => Ok(number),
        _ => Err(ValueProblem::Kind),
    }
}

/// Returns the port of the default address.
fn default_port(row: &Row) -> u16 {
    row.default.and_then(|address| address.parse().ok()).map_or(GRPC_PORT, |address: SocketAddr| address.port())
}
