//! Resolves the names of brokers, so that a slow or missing name server does not keep brokers apart.
//!
//! A lookup can take longer than any timeout for connecting: 5 s for each name server that is down. So it runs on
//! whether or not its caller still waits, and the next attempt finds its result. While it runs, or if it fails, the last
//! addresses of the name stay in use.

use std::collections::HashMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;

/// How long a caller waits for new addresses before it uses the last ones.
const FRESH_WITHIN: Duration = Duration::from_millis(100);

/// How long an address may take to accept, if the name has a further one.
const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(400);

/// Beyond this number, all names are forgotten. Only a long series of new addresses gets there.
const NAMES_MAX: usize = 4096;

/// Like the cache of an operating system, it is shared by all brokers of the process.
static RESOLVER: LazyLock<Resolver> =
    LazyLock::new(|| Resolver::new(|address| address.to_socket_addrs().map(Iterator::collect)));

type LookUp = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

struct Resolver {
    /// Blocks.
    look_up: Arc<LookUp>,
    names: Mutex<HashMap<String, watch::Sender<Name>>>,
}

#[derive(Default)]
struct Name {
    /// The result of the last lookup that has succeeded.
    addresses: Vec<SocketAddr>,
    /// Why the last lookup has failed.
    failure: Option<String>,
    is_pending: bool,
}

/// Opens a TCP connection to the broker at `host:port`.
///
/// # Errors
/// The name was never resolved, or none of its addresses accepts the connection.
pub async fn connect_tcp(address: &str) -> io::Result<TcpStream> {
    let addresses = match address.parse() {
        Ok(literal) => vec![literal],
        Err(_) => RESOLVER.resolve(address).await?,
    };
    let mut failure = io::Error::from(io::ErrorKind::AddrNotAvailable);
    for (number, address) in (1..).zip(&addresses) {
        let limit = if number < addresses.len() { NEXT_ADDRESS_AFTER } else { Duration::MAX };
        match timeout(limit, TcpStream::connect(address)).await.map_err(io::Error::from).flatten() {
            Ok(stream) => return stream.set_nodelay(true).map(|()| stream),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

/// Checks whether the first lookup of `host:port` is still running.
pub(super) fn is_awaited(address: &str) -> bool {
    let is_awaited = |name: &Name| name.is_pending && name.addresses.is_empty();
    RESOLVER.names.lock().get(address).is_some_and(|name| is_awaited(&name.borrow()))
}

impl Resolver {
    fn new(look_up: impl Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static) -> Self {
        Self { look_up: Arc::new(look_up), names: Mutex::default() }
    }

    async fn resolve(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        let mut name = self.start_lookup(address)?;
        let limit = if name.borrow().addresses.is_empty() { Duration::MAX } else { FRESH_WITHIN };
        drop(timeout(limit, name.wait_for(|name| !name.is_pending)).await);
        let name = name.borrow();
        if name.addresses.is_empty() {
            let failure = name.failure.as_deref().unwrap_or("it has no address");
            return Err(io::Error::other(format!("the name cannot be resolved: {failure}")));
        }
        Ok(name.addresses.clone())
    }

    /// Starts a lookup, unless one is running.
    fn start_lookup(&self, address: &str) -> io::Result<watch::Receiver<Name>> {
        let mut names = self.names.lock();
        if names.len() >= NAMES_MAX {
            names.clear();
        }
        let name = names.entry(address.to_owned()).or_default().clone();
        if name.borrow().is_pending {
            return Ok(name.subscribe());
        }
        name.send_modify(|name| name.is_pending = true);
        let sender = name.clone();
        let look_up = Arc::clone(&self.look_up);
        let address = address.to_owned();
        // A runtime would wait for a blocking task when it shuts down.
        let started = std::thread::Builder::new().name("tidelog-lookup".to_owned()).spawn(move || {
            let found = look_up(&address);
            sender.send_modify(|name| {
                name.is_pending = false;
                name.failure = found.as_ref().err().map(ToString::to_string);
                if let Ok(addresses) = found {
                    name.addresses = addresses;
                }
            });
        });
        started.inspect_err(|_| name.send_modify(|name| name.is_pending = false)).map(|_| name.subscribe())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures_util::FutureExt as _;

    use super::*;

    /// Regression: each attempt to connect started a lookup, and gave it up after a second.
    #[tokio::test]
    async fn a_lookup_outlives_its_caller_and_the_last_addresses_bridge_an_outage() {
        let (answer, answers) = mpsc::sync_channel(1);
        let answers = Mutex::new(answers);
        let resolver = Resolver::new(move |_| answers.lock().recv().map_err(io::Error::other)?);
        let [first, second] = ["10.0.0.1:1", "10.0.0.2:1"].map(|text| vec![text.parse::<SocketAddr>().unwrap()]);
        let reply = async |found| {
            let mut name = resolver.start_lookup("b1:1").unwrap();
            answer.send(found).unwrap();
            name.wait_for(|name| !name.is_pending).await.map(drop).unwrap();
        };

        assert!(resolver.resolve("b1:1").now_or_never().is_none(), "the caller gives up");
        reply(Ok(first.clone())).await;
        assert_eq!(resolver.resolve("b1:1").await.unwrap(), first, "the name server is silent");
        reply(Err(io::Error::other("no answer"))).await;
        assert_eq!(resolver.resolve("b1:1").await.unwrap(), first, "the lookup has failed");
        reply(Ok(second.clone())).await;
        assert_eq!(resolver.resolve("b1:1").await.unwrap(), second);
    }
}
