//! Every gRPC call, with the permission that it needs.
//!
//! `just api-code` writes the table from the comments of the calls in the `.proto` files, and
//! `docs/reference/permissions.md` is generated from the table.

pub use tidelog_broker::access::quota::Usage;

use std::collections::HashMap;
use std::sync::LazyLock;

/// A row of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Call {
    /// The full name of the service.
    pub service: &'static str,
    /// The name of the method.
    pub method: &'static str,
    /// Which callers reach the handler.
    pub callers: Callers,
    /// How the call uses the broker.
    pub usage: Usage,
    /// The permissions that the handler checks, as Markdown.
    pub needs: &'static str,
}

/// Which callers reach the handler of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Callers {
    /// Every caller, even without TLS: probes of orchestrators support neither credentials nor TLS.
    Probes,
    /// Every caller. Messages have at most 4 KiB.
    Everyone,
    /// Authenticated callers.
    Users,
    /// Authenticated callers, also before the broker has joined its cluster: by the last rules that it knows.
    Rescuers,
    /// Brokers, once they must authenticate. No rule allows such a call.
    Brokers,
}

include!("generated/calls.rs");

/// Returns the row of a path such as `/tidelog.v1.Broker/Produce`.
pub fn find(path: &str) -> Option<&'static Call> {
    static BY_PATH: LazyLock<HashMap<String, &'static Call>> =
        LazyLock::new(|| CALLS.iter().map(|call| (format!("/{}/{}", call.service, call.method), call)).collect());
    BY_PATH.get(path).copied()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use prost::Message;
    use prost_types::FileDescriptorSet;
    use tidelog_proto::api::{FILE_DESCRIPTOR_SET, PEER_DESCRIPTOR_SET};
    use tonic_reflection::pb::{v1, v1alpha};

    use super::*;

    #[test]
    fn every_call_has_a_permission() {
        let (health, reflection) = (tonic_health::pb::FILE_DESCRIPTOR_SET, v1::FILE_DESCRIPTOR_SET);
        let sets = [FILE_DESCRIPTOR_SET, PEER_DESCRIPTOR_SET, health, reflection, v1alpha::FILE_DESCRIPTOR_SET];
        let mut served = BTreeSet::new();
        for file in sets.into_iter().flat_map(|set| FileDescriptorSet::decode(set).unwrap().file) {
            for (service, method) in file.service.iter().flat_map(|it| it.method.iter().map(move |method| (it, method)))
            {
                let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                let call = find(&path).unwrap_or_else(|| panic!("{path} has no row"));
                let outlasts_credentials = matches!(call.usage, Usage::Request | Usage::Essential);
                assert!(!(method.server_streaming() && outlasts_credentials) || call.method == "Login", "{path}");
                served.insert(path);
            }
        }
        assert_eq!(served.len(), CALLS.len(), "a row is for a call that does not exist");
    }
}
