//! Slows down the guessing of passwords. It never locks an account, because anyone could then lock out the admin.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_proto::security::Name;
use tokio::time::Instant;

/// After this many failures of one user from one address, each further attempt must wait.
const FREE_FAILURES: u32 = 3;

/// The longest wait, and the period in which the failures of an address are counted.
const MINUTE: Duration = Duration::from_secs(60);

/// The maximum number of failures from one address in a minute, for all users together.
const ADDRESS_FAILURES_MAX: u32 = 30;

/// The maximum number of entries. Beyond it, the older half is forgotten.
const ENTRIES_MAX: usize = 10_000;

/// The recent failures for each pair of address and user, and for each address (without a user).
#[derive(Debug, Default)]
pub(crate) struct FailedLogins(Mutex<HashMap<(IpAddr, Option<Name>), Failures>>);

#[derive(Clone, Copy, Debug)]
struct Failures {
    count: u32,
    /// For a pair, the last failure. For an address, the first one of the current minute.
    at: Instant,
}

impl FailedLogins {
    /// Counts an attempt as failed until [`FailedLogins::succeeded`] is called, so that concurrent attempts gain
    /// nothing.
    ///
    /// # Errors
    /// Returns how long the caller must wait before it may try.
    pub(crate) fn attempt(&self, address: IpAddr, user: &Name) -> Result<(), Duration> {
        let (now, address, mut entries) = (Instant::now(), network(address), self.0.lock());
        let none = Failures { count: 0, at: now };
        let pair = entries.get(&(address, Some(user.clone()))).copied().unwrap_or(none);
        let all = entries.get(&(address, None)).copied().filter(|all| now < all.at + MINUTE).unwrap_or(none);
        let pause = pair.count.checked_sub(FREE_FAILURES).map(|more| Duration::from_secs(1 << more.min(6)).min(MINUTE));
        let ends = [pause.map(|pause| pair.at + pause), (all.count >= ADDRESS_FAILURES_MAX).then(|| all.at + MINUTE)];
        if let Some(end) = ends.into_iter().flatten().max().filter(|end| *end > now) {
            return Err(end - now);
        }
        if entries.len() >= ENTRIES_MAX {
            let mut times: Vec<Instant> = entries.values().map(|failures| failures.at).collect();
            let median = *times.select_nth_unstable(ENTRIES_MAX / 2).1;
            entries.retain(|_, failures| failures.at > median);
        }
        entries.insert((address, Some(user.clone())), Failures { count: pair.count.saturating_add(1), at: now });
        entries.insert((address, None), Failures { count: all.count + 1, ..all });
        Ok(())
    }

    /// Takes back an attempt, and forgets the earlier failures of the user from this address.
    pub(crate) fn succeeded(&self, address: IpAddr, user: &Name) {
        let (address, mut entries) = (network(address), self.0.lock());
        entries.remove(&(address, Some(user.clone())));
        entries.entry((address, None)).and_modify(|all| all.count = all.count.saturating_sub(1));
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
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_wait_doubles_for_one_address_and_does_not_affect_others() {
        let (logins, admin) = (FailedLogins::default(), Name::new("admin").unwrap());
        let (near, far) = (IpAddr::from([127, 0, 0, 1]), IpAddr::from([127, 0, 0, 2]));
        (0..3).for_each(|_| logins.attempt(far, &admin).unwrap());
        for seconds in [1, 2, 4, 8, 16, 32, 60, 60] {
            assert_eq!(logins.attempt(far, &admin), Err(Duration::from_secs(seconds)));
            tokio::time::advance(Duration::from_secs(seconds)).await;
            logins.attempt(far, &admin).unwrap();
        }
        for _ in 0..100 {
            logins.attempt(near, &admin).unwrap();
            logins.succeeded(near, &admin);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn one_address_cannot_try_many_users_and_the_table_is_bounded() {
        let (logins, user) = (FailedLogins::default(), |number: u32| Name::new(number.to_string()).unwrap());
        let tried = (0..100).filter(|number| logins.attempt(IpAddr::from([127, 0, 0, 1]), &user(*number)).is_ok());
        assert_eq!(tried.count(), 30);
        (0..20_000_u32).for_each(|number| logins.attempt(IpAddr::from(number.to_be_bytes()), &user(0)).unwrap());
        assert!(logins.0.lock().len() <= ENTRIES_MAX + 1);
    }
}
