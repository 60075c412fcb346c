//! The callers that a required login would refuse. Operators read the list before they require logins.

use std::collections::BTreeMap;
use std::net::IpAddr;

use parking_lot::Mutex;
use tidelog_proto::api::v1;
use tidelog_proto::security::Name;

use crate::clock::now_ms;

/// The maximum number of entries. Beyond it, the one that was idle for the longest time is forgotten.
const ENTRIES_MAX: usize = 1000;

/// An address, the user unless the caller is anonymous, and what the caller lacks unless that is any credentials.
type Key = (IpAddr, Option<Name>, String);

/// The number of calls and the time of the last one, for each caller.
#[derive(Debug, Default)]
pub struct Unauthorized(Mutex<BTreeMap<Key, (u64, i64)>>);

impl Unauthorized {
    pub(crate) fn note(&self, address: IpAddr, user: Option<&Name>, lacking: String) {
        let (key, mut entries) = ((address, user.cloned(), lacking), self.0.lock());
        if entries.len() >= ENTRIES_MAX && !entries.contains_key(&key) {
            let oldest = entries.iter().min_by_key(|(_, (_, last_ms))| *last_ms).map(|(key, _)| key.clone());
            oldest.and_then(|oldest| entries.remove(&oldest));
        }
        let (calls, last_ms) = entries.entry(key).or_default();
        (*calls, *last_ms) = (*calls + 1, now_ms());
    }

    /// Lists the callers, the most recent first.
    pub fn list(&self) -> Vec<v1::UnauthorizedCaller> {
        let listed = |((address, user, lacking), (calls, last_ms)): (&Key, &(u64, i64))| v1::UnauthorizedCaller {
            address: address.to_string(),
            user: user.as_ref().map(Name::to_string),
            permission: lacking.clone(),
            calls: *calls,
            last_ms: *last_ms,
        };
        let mut callers: Vec<_> = self.0.lock().iter().map(listed).collect();
        callers.sort_by_key(|caller| std::cmp::Reverse(caller.last_ms));
        callers
    }
}
