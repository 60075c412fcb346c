//! Loopback addresses that a test knows before its servers start.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Mutex, PoisonError};
use std::{array, io};

use socket2::{Domain, Socket, Type};

/// Returns addresses that no process is listening on. On Linux, a socket that does not listen stays bound to each, so
/// that the system gives the port to no other test. A broker can still listen there.
///
/// # Panics
/// If no port is free.
#[must_use]
pub fn free_addresses<const N: usize>() -> [String; N] {
    static RESERVED: Mutex<Vec<Socket>> = Mutex::new(Vec::new());

    let sockets: [Socket; N] = array::from_fn(|_| reserve().expect("a port is free"));
    let addresses = sockets.each_ref().map(|socket| {
        let address = socket.local_addr().ok().and_then(|address| address.as_socket());
        address.expect("the socket is bound").to_string()
    });
    if cfg!(target_os = "linux") {
        RESERVED.lock().unwrap_or_else(PoisonError::into_inner).extend(sockets);
    }
    addresses
}

fn reserve() -> io::Result<Socket> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into())?;
    Ok(socket)
}
