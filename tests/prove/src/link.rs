//! Connections that a test can cut to simulate the crash of a client. It then has no chance to release its records or
//! to abort its transaction.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tidelog_client::Client;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// A connection to a broker.
pub trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

/// Opens a connection. The address is `host:port`.
pub type Dial = fn(String) -> BoxFuture<'static, io::Result<Box<dyn Socket>>>;

/// Connects over TCP.
pub fn dial(address: String) -> BoxFuture<'static, io::Result<Box<dyn Socket>>> {
    async move {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Box::new(stream) as _)
    }
    .boxed()
}

/// A switch that cuts all connections of one client. Clones control the same switch.
#[derive(Clone, Debug, Default)]
pub(crate) struct Link(Arc<AtomicBool>);

impl Link {
    /// Fails all further reads, writes and connection attempts.
    pub(crate) fn cut(&self) {
        self.0.store(true, Ordering::SeqCst);
    }

    /// Connects a new client through this link.
    pub(crate) async fn client(&self, addresses: &str, dial: Dial) -> Option<Client> {
        let link = self.clone();
        Client::builder(addresses).connect_by(move |to| link.clone().connect(dial, to)).connect().await.ok()
    }

    async fn connect(self, dial: Dial, address: String) -> io::Result<impl Socket> {
        self.check()?;
        Ok(LinkedSocket { socket: dial(address).await?, link: self })
    }

    fn check(&self) -> io::Result<()> {
        if self.0.load(Ordering::SeqCst) { Err(io::ErrorKind::ConnectionAborted.into()) } else { Ok(()) }
    }
}

struct LinkedSocket {
    socket: Box<dyn Socket>,
    link: Link,
}

impl AsyncRead for LinkedSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.link.check()?;
        Pin::new(&mut self.socket).poll_read(context, buffer)
    }
}

impl AsyncWrite for LinkedSocket {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.link.check()?;
        Pin::new(&mut self.socket).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}
