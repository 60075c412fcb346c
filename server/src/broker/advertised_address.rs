//! Chooses which address to advertise when the broker listens on all interfaces and `advertise` is not set.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// Name prefixes of network interfaces that are reachable only from local containers and virtual machines.
const INNER_INTERFACES: [&str; 6] = ["docker", "br-", "virbr", "veth", "cni", "podman"];

/// Files of `/proc/net` that describe this machine's addresses and routes.
#[derive(Clone, Debug, Default)]
struct Network {
    /// `fib_trie`: the routing table, with every local IPv4 address.
    fib_trie: String,
    /// `route`: the interface of each network.
    route: String,
    /// `if_inet6`: the local IPv6 addresses.
    if_inet6: String,
}

/// A line of `/proc/net/route`.
struct Route<'a> {
    interface: &'a str,
    destination: u32,
    mask: u32,
}

/// Returns the address at which other machines can reach a port bound to `listen`. If `listen` covers all interfaces,
/// chooses one of this machine's addresses; `None` if none is reachable from outside.
pub(crate) fn advertised(listen: SocketAddr) -> Option<SocketAddr> {
    if !listen.ip().is_unspecified() {
        return Some(listen);
    }
    // An unreadable file counts as empty.
    let read = |name| fs::read_to_string(format!("/proc/net/{name}")).unwrap_or_default();
    let network = Network { fib_trie: read("fib_trie"), route: read("route"), if_inet6: read("if_inet6") };
    let ip = network.reachable(listen.is_ipv6())?;
    tracing::info!(%listen, advertised = %SocketAddr::new(ip, listen.port()), "advertised address chosen; set \
                                                                               --advertise to change it");
    Some(SocketAddr::new(ip, listen.port()))
}

impl Network {
    /// Returns the address that other machines can most likely reach. Prefers the interface of the default route, and
    /// uses container interfaces only as a last resort. With `has_ipv6`, both IPv4 and IPv6 addresses qualify, because
    /// an IPv6 listener accepts both.
    fn reachable(&self, has_ipv6: bool) -> Option<IpAddr> {
        let routes: Vec<Route<'_>> = self.route.lines().filter_map(route).collect();
        let default = routes.iter().find(|route| route.mask == 0).map(|route| route.interface);
        let interface_of = |address: &Ipv4Addr| {
            let is_on = |route: &&Route<'_>| route.mask != 0 && address.to_bits() & route.mask == route.destination;
            routes.iter().find(is_on).map(|route| route.interface)
        };
        let rank = |address: &Ipv4Addr| {
            let interface = interface_of(address);
            let is_inner = |name: &str| INNER_INTERFACES.iter().any(|prefix| name.starts_with(prefix));
            (interface.is_some_and(is_inner), interface.is_none() || interface != default)
        };
        let reachable = self.ipv4_addresses().filter(|address| !address.is_loopback() && !address.is_link_local());
        let best = reachable.min_by_key(rank).map(IpAddr::V4);
        best.or_else(|| self.if_inet6.lines().find_map(global_ipv6).map(IpAddr::V6).filter(|_| has_ipv6))
    }

    /// Returns this machine's IPv4 addresses, which `fib_trie` lists as local host routes.
    fn ipv4_addresses(&self) -> impl Iterator<Item = Ipv4Addr> {
        let lines = self.fib_trie.lines().map(str::trim);
        let pairs = lines.clone().zip(lines.skip(1));
        pairs.filter_map(|(address, kind)| {
            let address = address.strip_prefix("|-- ")?.parse().ok()?;
            (kind == "/32 host LOCAL").then_some(address)
        })
    }
}

/// Parses a line of `/proc/net/route`; `None` for the heading. Its numbers are hexadecimal in the machine's byte order.
fn route(line: &str) -> Option<Route<'_>> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let number = |at: usize| Some(u32::from_be(u32::from_str_radix(fields.get(at)?, 16).ok()?));
    Some(Route { interface: fields.first()?, destination: number(1)?, mask: number(7)? })
}

/// Parses a line of `/proc/net/if_inet6`: address, index, prefix length, scope, flags, interface. `None` unless the
/// scope is global.
fn global_ipv6(line: &str) -> Option<Ipv6Addr> {
    let mut fields = line.split_whitespace();
    let address = Ipv6Addr::from_bits(u128::from_str_radix(fields.next()?, 16).ok()?);
    (fields.nth(2)? == "00").then_some(address)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn network(addresses: &[&str], routes: &[(&str, [u8; 4], [u8; 4])]) -> Network {
        let local = |address: &&str| format!("           |-- {address}\n              /32 host LOCAL\n");
        let hex = |bytes: [u8; 4]| format!("{:08X}", u32::from_ne_bytes(bytes));
        let route = |(interface, destination, mask): &(&str, [u8; 4], [u8; 4])| {
            format!("{interface}\t{}\t00000000\t0001\t0\t0\t0\t{}\t0\t0\t0\n", hex(*destination), hex(*mask))
        };
        let heading = "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT\n";
        Network {
            fib_trie: format!("Main:\n  +-- 0.0.0.0/0 3 0 5\n{}", addresses.iter().map(local).collect::<String>()),
            route: format!("{heading}{}", routes.iter().map(route).collect::<String>()),
            if_inet6:
                "fd000000000000000000000000000007 02 40 00 80 eth0\nfe800000000000000000000000000001 02 40 20 80 eth0\n"
                    .to_owned(),
        }
    }

    #[test]
    fn default_route_is_preferred_and_container_networks_come_last() {
        let routes = [
            ("eth1", [0, 0, 0, 0], [0, 0, 0, 0]),
            ("docker0", [172, 17, 0, 0], [255, 255, 0, 0]),
            ("eth0", [10, 0, 0, 0], [255, 255, 255, 0]),
            ("eth1", [192, 168, 7, 0], [255, 255, 255, 0]),
        ];
        let chosen =
            |addresses: &[&str]| network(addresses, &routes).reachable(false).map(|address| address.to_string());
        let all = ["127.0.0.1", "172.17.0.1", "10.0.0.5", "192.168.7.9"];
        assert_eq!(chosen(&all).as_deref(), Some("192.168.7.9"));
        assert_eq!(chosen(&all[..3]).as_deref(), Some("10.0.0.5"));
        assert_eq!(chosen(&all[..2]).as_deref(), Some("172.17.0.1"), "better than none");
        assert_eq!(chosen(&["127.0.0.1", "169.254.3.4"]), None);
    }

    #[test]
    fn ipv6_address_is_chosen_if_there_is_no_ipv4_address() {
        let alone = network(&["127.0.0.1"], &[]);
        assert_eq!(alone.reachable(true).map(|address| address.to_string()).as_deref(), Some("fd00::7"));
        assert_eq!(alone.reachable(false), None);
        assert_eq!(network(&["10.0.0.5"], &[]).reachable(true), Some(IpAddr::from([10, 0, 0, 5])));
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
