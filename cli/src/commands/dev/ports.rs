//! Chooses the ports of the brokers.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use tidelog_command::error::DevError;
use tidelog_command::session::dev_cluster::process::POLL_INTERVAL;
use tidelog_command::session::dev_cluster::{DevNode, DevState};
use tidelog_records::platform::is_port_free;
use tokio::time::{Instant, sleep};

/// The search for a free main port starts here.
const FIRST_PORT: u16 = 7420;

/// The HTTP port of a broker is its main port plus this number.
const HTTP_PORT_DISTANCE: u16 = 1000;

/// The highest `--port` that leaves room for the HTTP ports of nine brokers.
pub(super) const FIRST_PORT_MAX: u16 = u16::MAX - HTTP_PORT_DISTANCE - 8;

/// How long an exiting broker may keep its port.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// The two addresses of a broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ports {
    pub(super) address: SocketAddr,
    pub(super) http_address: SocketAddr,
}

impl Ports {
    pub(super) const fn of(node: &DevNode) -> Self {
        Self { address: node.address, http_address: node.http_address }
    }

    fn at(port: u16) -> Self {
        let address = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        Self { address: address(port), http_address: address(port.saturating_add(HTTP_PORT_DISTANCE)) }
    }

    pub(super) const fn assign_to(self, node: &mut DevNode) {
        node.address = self.address;
        node.http_address = self.http_address;
    }

    const fn both(self) -> [SocketAddr; 2] {
        [self.address, self.http_address]
    }
}

/// Returns the ports for broker `id`, which may be new.
///
/// With `first_port`, they follow from the ID. Without it, a broker keeps its ports unless another process has taken
/// one, and otherwise gets the first free pair.
pub(super) fn choose(state: &DevState, first_port: Option<u16>, id: u32) -> Result<Ports, DevError> {
    let is_available = |address: SocketAddr| {
        state.running().any(|node| Ports::of(node).both().contains(&address)) || is_port_free(address)
    };
    if let Some(first) = first_port {
        let ports = Ports::at(first.saturating_add(u16::try_from(id.saturating_sub(1)).unwrap_or(u16::MAX)));
        let taken = ports.both().into_iter().find(|address| !is_available(*address));
        return taken.map_or(Ok(ports), |address| Err(DevError::ChosenPortTaken { id, address }));
    }
    if let Some(ports) = state.node(id).map(Ports::of).filter(|ports| ports.both().into_iter().all(is_available)) {
        return Ok(ports);
    }
    let assigned: Vec<SocketAddr> = state.nodes.iter().flat_map(|node| Ports::of(node).both()).collect();
    let mut pairs = (FIRST_PORT..FIRST_PORT + HTTP_PORT_DISTANCE).map(Ports::at);
    let found =
        pairs.find(|ports| ports.both().iter().all(|address| !assigned.contains(address) && is_port_free(*address)));
    found.ok_or(DevError::NoPort { first: FIRST_PORT })
}

/// Waits until the ports of a stopped broker are free. Otherwise the answer of another cluster's broker on such a port
/// would pass for a successful start.
pub(super) async fn wait_until_free(state: &DevState, node: &DevNode) -> Result<(), DevError> {
    let deadline = Instant::now() + RELEASE_TIMEOUT;
    while let Some(address) = Ports::of(node).both().into_iter().find(|address| !is_port_free(*address)) {
        if Instant::now() >= deadline {
            let id = node.id;
            return Err(match state.settings().first_port {
                Some(_) => DevError::ChosenPortTaken { id, address },
                None => DevError::PortTaken { id, address },
            });
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
