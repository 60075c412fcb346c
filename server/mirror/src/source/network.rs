//! Opens the streams to a source: over TCP, or through the network of a simulation.

use std::cell::Cell;
use std::io;

use futures_util::future::BoxFuture;
use tidelog_client::ClientBuilder;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

/// A connection to a broker of a source.
pub trait Stream: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Stream for T {}

/// Opens a connection to `host:port`.
pub type Connect = fn(String) -> BoxFuture<'static, io::Result<Box<dyn Stream>>>;

thread_local! {
    /// `None` outside of simulations.
    static SIMULATED: Cell<Option<Connect>> = const { Cell::new(None) };
}

/// Makes the mirrors on this thread reach their sources with `connect`, for a simulation that runs in one thread.
///
/// The broker's `Platform` cannot carry this function, because a new field would break the programs that build one.
pub fn connect_on_this_thread(connect: Connect) {
    SIMULATED.set(Some(connect));
}

pub(super) async fn connect(address: &str) -> io::Result<Box<dyn Stream>> {
    if let Some(connect) = SIMULATED.get() {
        return connect(address.to_owned()).await;
    }
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(Box::new(stream))
}

/// Returns the builder of a client that uses the same network as [`connect`].
pub(super) fn client(addresses: &[String]) -> ClientBuilder {
    let builder = tidelog_client::Client::builder(addresses.join(","));
    match SIMULATED.get() {
        Some(connect) => builder.connect_by(connect),
        None => builder,
    }
}
