//! Parses and checks `extra_listen` and `extra_advertise`: addresses by the names of their listeners.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use tidelog_raft::metadata::{AddressError, ListenerAddresses, ListenerName, MetadataLimit};

use super::table::{BrokerConfig, BrokerConfigKey as Key};
use super::value::{ValueProblem, advertised_address, listen_address};

/// Parses the addresses to bind.
pub(super) fn bound(text: &str) -> Result<BTreeMap<ListenerName, SocketAddr>, ValueProblem> {
    // In Kafka's spelling, an empty host stands for all interfaces.
    named(&text.replace("://:", "://0.0.0.0:"), listen_address)
}

/// Parses the addresses that clients connect to.
pub(super) fn advertised(text: &str) -> Result<ListenerAddresses, ValueProblem> {
    named(text, advertised_address)
}

/// Parses comma-separated pairs, `name=address` or Kafka's `NAME://address`. Each address needs its port.
fn named<T>(
    text: &str,
    address: fn(&str, u16) -> Result<T, ValueProblem>,
) -> Result<BTreeMap<ListenerName, T>, ValueProblem> {
    let mut listeners = BTreeMap::new();
    for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        let (name, text) = part.split_once('=').or_else(|| part.split_once("://")).ok_or(ValueProblem::Kind)?;
        let name = ListenerName::new(name.trim().to_ascii_lowercase()).ok_or(ValueProblem::ListenerName)?;
        let port = text.trim().rsplit(':').next().and_then(|port| port.parse().ok());
        let address = address(text.trim(), port.ok_or(ValueProblem::Address(AddressError::NoPort))?)?;
        if listeners.insert(name, address).is_some() {
            return Err(ValueProblem::ListenerName);
        }
    }
    MetadataLimit::ListenersPerBroker.check(listeners.len()).map_err(|_| ValueProblem::Kind)?;
    Ok(listeners)
}

impl BrokerConfig {
    /// Returns the hosts under which clients reach the extra listeners.
    pub fn extra_hosts(&self) -> Vec<String> {
        let host = |(name, bound): (&ListenerName, &SocketAddr)| {
            self.extra_advertise.get(name).map_or_else(|| bound.ip().to_string(), |address| address.host().to_owned())
        };
        self.extra_listen.iter().map(host).collect()
    }

    /// Checks that each advertised listener exists, and that each listener has an address to advertise.
    pub(super) fn check_listeners(&self) -> Result<(), (Key, ValueProblem)> {
        if self.extra_advertise.keys().any(|name| !self.extra_listen.contains_key(name)) {
            return Err((Key::ExtraAdvertise, ValueProblem::UnknownListener));
        }
        let mut unadvertised = self.extra_listen.iter().filter(|(name, _)| !self.extra_advertise.contains_key(name));
        if unadvertised.any(|(_, bound)| bound.ip().is_unspecified()) {
            return Err((Key::ExtraListen, ValueProblem::Unadvertised));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Settings;

    fn read(file: &str) -> Result<BrokerConfig, String> {
        let mut settings = Settings::default();
        settings.read_file("f", &format!("data_dir = 'd'\n{file}")).unwrap();
        BrokerConfig::new(&settings).map_err(|error| error.to_string())
    }

    #[test]
    fn listeners_are_lists_in_either_spelling() {
        let file = "extra_listen = ['OUT://0.0.0.0:1', 'near=2', 'six=[::1]:3']\nextra_advertise = 'out=[::2]:4'";
        assert_eq!(read(file).unwrap().extra_hosts(), ["127.0.0.1", "::2", "::1"]);
    }

    #[test]
    fn each_listener_needs_a_name_a_port_and_an_address_to_advertise() {
        for (file, expected) in [
            ("extra_listen = '127.0.0.1:1'", "names with addresses"),
            ("extra_listen = 'a=1,b=1,c=1,d=1,e=1,f=1,g=1,h=1,i=1'", "up to 8"),
            ("extra_listen = 'a b=1'", "a name of its own"),
            ("extra_listen = 'a=1,A=2'", "a name of its own"),
            ("extra_listen = 'a=127.0.0.1'", "no port"),
            ("extra_listen = 'A://:1'", "needs an address under the same name"),
            ("extra_listen = 'a=0.0.0.0:1'", "needs an address under the same name"),
            ("extra_listen = 'a=1'\nextra_advertise = 'b=host:1'", "a name that extra_listen lacks"),
            ("extra_listen = 'a=1'\nextra_advertise = 'a=0.0.0.0:1'", "all interfaces"),
        ] {
            let error = read(file).unwrap_err();
            assert!(error.contains(expected), "{file}: {error}");
        }
    }
}
