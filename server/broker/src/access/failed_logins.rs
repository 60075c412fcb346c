//! Slows down the guessing of passwords. After some failures, the logins from an address take turns at a fixed pace.
//! None is refused for the failures of others, because anyone could then lock out the admin.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use tidelog_proto::security::Name;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::{Instant, sleep_until, timeout};

/// After this many failures of one user from one address, further attempts for that user must wait.
const USER_FAILURES_FREE: u32 = 3;

/// After this many failures from one address, all its attempts must wait.
const ADDRESS_FAILURES_FREE: u32 = 30;

/// The time between a failure and the next attempt that must wait.
pub(super) const PAUSE: Duration = Duration::from_secs(2);

/// Failures are forgotten after this time without another one.
const MEMORY: Duration = Duration::from_secs(60);

/// The longest wait for a turn. Clients give up a login after 10 s or more.
const WAIT_MAX: Duration = Duration::from_secs(8);

/// The maximum number of entries. Beyond it, the half that was idle for longer is forgotten.
const ENTRIES_MAX: usize = 10_000;

/// An address with a user, or alone for the failures of all users.
type Key = (IpAddr, Option<Name>);

/// The failures of a key, at whose lock the attempts queue, and when the key was last used.
type Entry = (Arc<Mutex<Failures>>, Instant);

/// The recent failures of each key.
#[derive(Debug, Default)]
pub(crate) struct FailedLogins(parking_lot::Mutex<HashMap<Key, Entry>>);

#[derive(Clone, Copy, Debug)]
struct Failures {
    count: u32,
    last_at: Instant,
}

/// The right to check one password. If it is dropped without [`Turn::succeeded`], the attempt counts as failed.
#[derive(Debug)]
pub(crate) struct Turn {
    of_user: OwnedMutexGuard<Failures>,
    of_address: OwnedMutexGuard<Failures>,
    /// The failures of the address without this attempt.
    before: Failures,
}

impl FailedLogins {
    /// Waits for the turn of an attempt, in the order of arrival. Returns `None` if too many others are ahead of it.
    pub(crate) async fn turn(&self, address: IpAddr, user: &Name) -> Option<Turn> {
        let address = network(address);
        let wait = async {
            let of_user = self.wait((address, Some(user.clone())), USER_FAILURES_FREE).await;
            (of_user, self.wait((address, None), ADDRESS_FAILURES_FREE).await)
        };
        let (mut of_user, mut of_address) = timeout(WAIT_MAX, wait).await.ok()?;
        let before = *of_address;
        for failures in [&mut of_user, &mut of_address] {
            **failures = Failures { count: failures.count.saturating_add(1), last_at: Instant::now() };
        }
        Some(Turn { of_user, of_address, before })
    }

    async fn wait(&self, key: Key, free: u32) -> OwnedMutexGuard<Failures> {
        let mut failures = self.entry(key).lock_owned().await;
        if failures.last_at.elapsed() >= MEMORY {
            failures.count = 0;
        }
        if failures.count >= free {
            sleep_until(failures.last_at + PAUSE).await;
        }
        failures
    }

    fn entry(&self, key: Key) -> Arc<Mutex<Failures>> {
        let (now, mut entries) = (Instant::now(), self.0.lock());
        if entries.len() >= ENTRIES_MAX {
            let mut times: Vec<Instant> = entries.values().map(|(_, used_at)| *used_at).collect();
            let median = *times.select_nth_unstable(ENTRIES_MAX / 2).1;
            entries.retain(|_, (_, used_at)| *used_at > median);
        }
        let entry =
            entries.entry(key).or_insert_with(|| (Arc::new(Mutex::new(Failures { count: 0, last_at: now })), now));
        entry.1 = now;
        Arc::clone(&entry.0)
    }
}

impl Turn {
    /// Takes back the attempt, and forgets the earlier failures of the user from this address.
    pub(crate) fn succeeded(mut self) {
        (self.of_user.count, *self.of_address) = (0, self.before);
    }
}

/// Returns the address that failures are counted for. One IPv6 host can use all addresses of a /64 network.
fn network(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    const NEAR: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    fn user(number: u32) -> Name {
        Name::new(number.to_string()).unwrap()
    }

    /// A client that retried an old password took every free attempt, and running attempts counted as failures.
    #[tokio::test(start_paused = true)]
    async fn the_right_password_gets_its_turn_beside_a_wrong_one() {
        let (logins, ana, start) = (FailedLogins::default(), user(0), Instant::now());
        let right = async |address| {
            let turn = logins.turn(address, &ana).await.unwrap();
            tokio::task::yield_now().await;
            turn.succeeded();
            start.elapsed().as_secs()
        };
        assert_eq!(join_all([NEAR; 100].map(&right)).await, [0; 100]);
        let wrong = async || logins.turn(NEAR, &ana).await.map(|_| start.elapsed().as_secs());
        assert_eq!(join_all([(); 4].map(|()| wrong())).await, [0, 0, 0, 2].map(Some));
        assert_eq!(tokio::join!(biased; wrong(), right(NEAR), right([127, 0, 0, 2].into())), (Some(4), 6, 2));
    }

    #[tokio::test(start_paused = true)]
    async fn one_address_cannot_try_many_users_and_the_table_is_bounded() {
        let logins = FailedLogins::default();
        let tries = async |number| logins.turn(NEAR, &user(number)).await.is_some();
        let tried = join_all((0..100).map(tries)).await.into_iter().filter(|is_tried| *is_tried).count();
        assert!((33..=34).contains(&tried), "{tried}");
        for number in 0..20_000_u32 {
            logins.turn(IpAddr::from(number.to_be_bytes()), &user(0)).await.unwrap();
        }
        assert!(logins.0.lock().len() <= ENTRIES_MAX);
    }
}
