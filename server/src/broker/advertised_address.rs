//! Chooses which address to advertise when the broker listens on all interfaces and `advertise` is not set.

use std::fs;
use std::net::{IpAddr, SocketAddr};

/// Name prefixes of network interfaces that are reachable only from local containers and virtual machines.
const INNER_INTERFACES: [&str; 6] = ["docker", "br-", "virbr", "veth", "cni", "podman"];

/// Returns the address at which other machines can reach a port bound to `listen`. If `listen` covers all interfaces,
/// chooses one of this machine's addresses; `None` if none is reachable from outside.
pub(crate) fn advertised(listen: SocketAddr) -> Option<SocketAddr> {
    if !listen.ip().is_unspecified() {
        return Some(listen);
    }
    let interfaces = if_addrs::get_if_addrs().inspect_err(|error| {
        tracing::error!(%error, "failed to list this machine's addresses; under systemd, that needs AF_NETLINK");
    });
    let interfaces = interfaces.ok()?;
    // Only Linux has this file. Elsewhere, no interface is preferred.
    let routes = fs::read_to_string("/proc/net/route").unwrap_or_default();
    let addresses = interfaces.iter().map(|interface| (interface.name.as_str(), interface.ip()));
    let ip = reachable(addresses, default_interface(&routes), listen.is_ipv6())?;
    tracing::info!(%listen, advertised = %SocketAddr::new(ip, listen.port()), "advertised address chosen; set \
                                                                               --advertise to change it");
    Some(SocketAddr::new(ip, listen.port()))
}

/// Returns the address that other machines can most likely reach, of `addresses` with the names of their interfaces.
///
/// Prefers IPv4, then the interface of the default route, and uses container interfaces only as a last resort. With
/// `has_ipv6`, both IPv4 and IPv6 addresses qualify, because an IPv6 listener accepts both.
fn reachable<'a>(
    addresses: impl Iterator<Item = (&'a str, IpAddr)>,
    default_interface: Option<&str>,
    has_ipv6: bool,
) -> Option<IpAddr> {
    let usable = addresses.filter(|(_, address)| match address {
        IpAddr::V4(address) => !address.is_loopback() && !address.is_link_local(),
        IpAddr::V6(address) => has_ipv6 && !address.is_loopback() && !address.is_unicast_link_local(),
    });
    let best = usable.min_by_key(|&(interface, address)| {
        let is_inner = INNER_INTERFACES.iter().any(|prefix| interface.starts_with(prefix));
        (address.is_ipv6(), is_inner, Some(interface) != default_interface, address)
    });
    best.map(|(_, address)| address)
}

/// Returns the interface of the first route in `/proc/net/route` whose mask, the eighth column, is empty.
fn default_interface(routes: &str) -> Option<&str> {
    let default = routes.lines().find(|route| route.split_whitespace().nth(7) == Some("00000000"))?;
    default.split_whitespace().next()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROUTES: &str = "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT\n\
                          eth0\t0000000A\t00000000\t0001\t0\t0\t0\t00FFFFFF\t0\t0\t0\n\
                          eth1\t00000000\t0107A8C0\t0003\t0\t0\t0\t00000000\t0\t0\t0\n";

    fn chosen(addresses: &[(&str, &str)], has_ipv6: bool) -> Option<String> {
        let addresses = addresses.iter().map(|(interface, address)| (*interface, address.parse().unwrap()));
        reachable(addresses, default_interface(ROUTES), has_ipv6).map(|address| address.to_string())
    }

    #[test]
    fn default_route_is_preferred_and_container_networks_come_last() {
        let all = [("lo", "127.0.0.1"), ("docker0", "10.0.0.1"), ("eth0", "172.16.0.5"), ("eth1", "192.168.7.9")];
        assert_eq!(chosen(&all, false).as_deref(), Some("192.168.7.9"));
        assert_eq!(chosen(&all[..3], false).as_deref(), Some("172.16.0.5"));
        assert_eq!(chosen(&all[..2], false).as_deref(), Some("10.0.0.1"), "better than none");
        assert_eq!(chosen(&[("lo", "127.0.0.1"), ("eth0", "169.254.3.4")], false), None);
    }

    #[test]
    fn ipv6_address_is_chosen_if_there_is_no_ipv4_address() {
        let all = [("lo", "::1"), ("eth1", "fe80::1"), ("eth1", "fd00::7"), ("eth0", "10.0.0.5")];
        assert_eq!(chosen(&all[..3], true).as_deref(), Some("fd00::7"));
        assert_eq!(chosen(&all[..2], true), None);
        assert_eq!(chosen(&all[..3], false), None);
        assert_eq!(chosen(&all, true).as_deref(), Some("10.0.0.5"));
    }

    #[test]
    fn address_for_all_interfaces_is_never_advertised() {
        for listen in ["0.0.0.0:7420", "[::]:7420"] {
            // A machine without a network has no address to advertise.
            let Some(advertised) = advertised(listen.parse().unwrap()) else { continue };
            assert!(!advertised.ip().is_unspecified() && advertised.port() == 7420, "{listen}: {advertised}");
        }
    }

    #[test]
    fn address_of_one_interface_is_advertised_unchanged() {
        let listen = SocketAddr::from(([127, 0, 0, 1], 7420));
        assert_eq!(advertised(listen), Some(listen));
    }
}
