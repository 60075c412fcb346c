//! Counts the connections of a port against its limits, and closes old ones to make room.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;

use super::ByteStream;
use super::socket::{Claim, Socket, SocketStream};

/// The open connections of a port.
#[derive(Debug)]
pub struct Places {
    all_max: usize,
    per_ip_max: usize,
    taken: Mutex<Taken>,
    /// The metric of all open connections.
    open: Gauge,
}

#[derive(Debug, Default)]
struct Taken {
    /// The connections, numbered in the order of their arrival.
    sockets: BTreeMap<u64, Arc<Socket>>,
    by_ip: HashMap<IpAddr, usize>,
    next_number: u64,
}

/// A limit that a new connection would exceed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    All,
    PerIp,
}

/// A guard that counts one connection towards the limits until it is dropped.
#[derive(Debug)]
pub(super) struct Place {
    places: Arc<Places>,
    number: u64,
}

impl Places {
    pub fn new(all_max: usize, per_ip_max: usize, open: Gauge) -> Arc<Self> {
        Arc::new(Self { all_max: all_max.max(1), per_ip_max: per_ip_max.max(1), taken: Mutex::default(), open })
    }

    /// Returns the limit that leaves no room for a connection from `ip`, if any.
    pub fn limit_for(&self, ip: IpAddr) -> Option<Limit> {
        let taken = self.taken.lock();
        let has_most = taken.by_ip.get(&ip).is_some_and(|count| *count >= self.per_ip_max);
        has_most.then_some(Limit::PerIp).or((taken.sockets.len() >= self.all_max).then_some(Limit::All))
    }

    /// Counts a connection until the returned stream is dropped. The caller has checked the limits.
    pub fn take(self: &Arc<Self>, stream: Box<dyn ByteStream>, ip: IpAddr) -> (Box<dyn ByteStream>, Arc<Socket>) {
        let mut taken = self.taken.lock();
        let of_ip = taken.by_ip.get(&ip).copied().unwrap_or(0);
        let has_last_place = is_last(taken.sockets.len(), self.all_max) || is_last(of_ip, self.per_ip_max);
        let socket = Socket::new(stream, ip, has_last_place);
        let number = taken.next_number;
        taken.next_number += 1;
        taken.sockets.insert(number, Arc::clone(&socket));
        *taken.by_ip.entry(ip).or_default() += 1;
        self.open.inc();
        let stream = SocketStream { socket: Arc::clone(&socket), _place: Place { places: Arc::clone(self), number } };
        (Box::new(stream), socket)
    }

    /// Closes the oldest connection without a login, of one address or of any. Returns its address.
    pub fn close_anonymous(&self, ip: Option<IpAddr>) -> Option<IpAddr> {
        self.close_first(&|socket| !socket.is_admitted() && ip.is_none_or(|ip| socket.address == ip))
    }

    /// Closes the oldest connection that waits for an operator, of one address or of any. Those with unread input come
    /// last. Returns its address.
    pub fn close_waiting(&self, ip: Option<IpAddr>) -> Option<IpAddr> {
        let waits = |socket: &Socket| socket.awaits_operator() && ip.is_none_or(|ip| socket.address == ip);
        self.close_first(&|socket| waits(socket) && !socket.is_paused()).or_else(|| self.close_first(&waits))
    }

    /// Closes the oldest connection among those with the weakest claim. A broker stays, unless it `needs_login` and has
    /// none. Returns the address.
    pub fn close_weakest(&self, needs_login: bool) -> Option<IpAddr> {
        let has = |socket: &Socket, claim| socket.claim.get().copied() == claim;
        self.close_first(&|socket| has(socket, None))
            .or_else(|| self.close_first(&|socket| needs_login && !socket.is_admitted()))
            .or_else(|| self.close_first(&|socket| has(socket, Some(Claim::Operator))))
    }

    /// Closes the oldest connection, and returns its address.
    pub fn close_oldest(&self) -> Option<IpAddr> {
        self.close_first(&|_| true)
    }

    fn close_first(&self, is_meant: &dyn Fn(&Socket) -> bool) -> Option<IpAddr> {
        let number = *self.taken.lock().sockets.iter().find(|(_, socket)| is_meant(socket))?.0;
        // If the connection has ended meanwhile, the next one may have to go.
        let Some(socket) = self.free(number) else { return self.close_first(is_meant) };
        socket.close();
        Some(socket.address)
    }

    fn free(&self, number: u64) -> Option<Arc<Socket>> {
        let mut taken = self.taken.lock();
        let socket = taken.sockets.remove(&number)?;
        self.open.dec();
        if let Entry::Occupied(mut count) = taken.by_ip.entry(socket.address) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
        Some(socket)
    }
}

/// Checks whether the place after `taken` others is in the last tenth under a limit. A low limit has up to four of them.
pub(crate) fn is_last(taken: usize, limit: usize) -> bool {
    let last_places = (limit / 10).max(4).min(limit / 2);
    taken >= limit - last_places
}

impl Drop for Place {
    fn drop(&mut self) {
        self.places.free(self.number);
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, duplex};

    use super::*;

    #[tokio::test]
    async fn the_oldest_connection_without_a_login_gives_way_and_no_counter_stays_behind() {
        let (places, near, far) = (Places::new(3, 2, Gauge::default()), [127, 0, 0, 1].into(), [127, 0, 0, 2].into());
        let [mut admitted, other, mut idle] = [near, far, near].map(|ip| {
            let (client, accepted) = duplex(1);
            (client, places.take(Box::new(accepted), ip))
        });
        assert_eq!([near, far].map(|ip| places.limit_for(ip)), [Some(Limit::PerIp), Some(Limit::All)]);
        admitted.1.1.admit();
        let (read, closed) = tokio::join!(biased; idle.1.0.read_u8(), async { places.close_anonymous(Some(near)) });
        assert!(read.is_err() && closed == Some(near) && idle.0.read_u8().await.is_err());
        assert_eq!((places.limit_for(near), places.close_anonymous(Some(near))), (None, None));
        assert_eq!((places.close_anonymous(None), places.close_anonymous(None)), (Some(far), None));
        drop((admitted.1.0, other, idle));
        assert!(admitted.0.read_u8().await.is_err() && places.taken.lock().by_ip.is_empty() && places.open.get() == 0);
    }
}
