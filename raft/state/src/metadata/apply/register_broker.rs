//! Registration of a broker, on every start.

use std::sync::Arc;

use tidelog_proto::ids::BrokerId;

use super::{Applied, MetadataError, MetadataLimit, MetadataOutcome, MetadataState};
use crate::metadata::command::RegisterBroker;
use crate::metadata::state::Cluster;
use crate::metadata::{
    Address, BootId, Broker, ClusterVersion, DirectoryId, FIRST_INCARNATION, ListenerAddresses, RemovedBroker,
    is_same_fork,
};

/// The address of a broker that has not started since the cluster was forked. No name server resolves it (RFC 6761).
const NOT_IN_FORK: &str = "not-started-in-this-fork.invalid:7420";

impl MetadataState {
    /// Registers a broker. A known broker must present the same data directory as before, with a higher boot counter.
    /// Otherwise it is rejected, because it may have forgotten Raft votes that it cast.
    pub(super) fn register_broker(&mut self, cluster: Cluster, command: &RegisterBroker) -> Applied {
        let broker_id = command.broker_id;
        if command.cluster_version_max < cluster.version {
            let knows = command.cluster_version_max;
            let needs = cluster.version;
            return Err(MetadataError::BrokerTooOld { broker_id, knows, needs });
        }
        let removed = self.removed.get(&broker_id);
        if self.is_removed(command.directory_id) {
            return Err(MetadataError::BrokerRemoved { broker_id });
        }
        let owner = self.brokers().find(|(_, broker)| broker.directory_id == command.directory_id);
        if let Some((owner, _)) = owner.filter(|(owner, _)| *owner != broker_id) {
            return Err(MetadataError::DirectoryTaken { broker_id: owner });
        }
        let known = self.broker(broker_id);
        if self.is_given_up(command.directory_id) {
            let other = |known: &Broker| MetadataError::OtherDirectory { broker_id, registered: known.directory_id };
            return Err(known.map_or(MetadataError::BrokerRemoved { broker_id }, other));
        }
        if let Some(known) = known {
            known.check_start(
                cluster.version,
                broker_id,
                command.directory_id,
                (command.boot_counter, command.boot_id),
            )?;
        } else {
            MetadataLimit::Brokers.check(self.brokers.len() + 1)?;
        }
        let before = known.map(Broker::as_removed).or(removed.copied());
        let first = before.map_or(FIRST_INCARNATION, |before| before.next_incarnation);
        let has_new_directory = known.is_some_and(|known| known.directory_id != command.directory_id);
        let next_incarnation = if has_new_directory { self.incarnations_end(broker_id, first)? } else { first };
        let is_same_start = |known: &Broker| !has_new_directory && known.boot_counter == command.boot_counter;
        let broker = Broker {
            address: command.address.clone(),
            // The listeners stay until the broker replaces them, so that a restart does not hide it from their clients.
            listeners: known.map_or_default(|known| known.listeners.clone()),
            rack: command.rack.clone(),
            directory_id: command.directory_id,
            boot_counter: command.boot_counter,
            boot_id: command.boot_id,
            cluster_version_max: command.cluster_version_max,
            next_incarnation,
            // Only a later start cancels a replacement: a running broker may repeat its registration.
            is_replaced: known.is_some_and(|known| known.is_replaced && is_same_start(known)),
        };
        if known == Some(&broker) {
            return Ok(MetadataOutcome::Unchanged);
        }
        if has_new_directory {
            self.renew_replicas(broker_id, first);
        }
        if let Some(before) = before.filter(|before| before.directory_id != command.directory_id) {
            Arc::make_mut(&mut self.given_up).insert(before.directory_id);
        }
        Arc::make_mut(&mut self.brokers).insert(broker_id, broker);
        self.forget_addresses_of_other_forks(command.boot_counter);
        if self.removed.contains_key(&broker_id) {
            Arc::make_mut(&mut self.removed).remove(&broker_id);
        }
        Ok(MetadataOutcome::BrokerRegistered(broker_id))
    }

    /// Takes the addresses from the brokers that have not registered in the fork of this boot counter. They lead
    /// to the cluster that the fork came from, which no client of the fork may reach.
    fn forget_addresses_of_other_forks(&mut self, boot_counter: u64) {
        let Ok(nowhere) = Address::new(NOT_IN_FORK) else { return };
        let earlier =
            self.brokers().filter(|(_, it)| !is_same_fork(it.boot_counter, boot_counter) && it.address != nowhere);
        let earlier: Vec<_> = earlier.map(|(broker_id, broker)| (broker_id, broker.clone())).collect();
        for (broker_id, broker) in earlier {
            let broker = Broker { address: nowhere.clone(), listeners: ListenerAddresses::default(), ..broker };
            Arc::make_mut(&mut self.brokers).insert(broker_id, broker);
        }
    }

    /// Replaces the extra listeners of a broker, unless the command is from an earlier run of that broker.
    pub(super) fn set_listeners(
        &mut self,
        cluster: Cluster,
        (broker_id, boot_id): (BrokerId, BootId),
        listeners: &ListenerAddresses,
    ) -> Applied {
        cluster.require(ClusterVersion::THIRD)?;
        MetadataLimit::ListenersPerBroker.check(listeners.len())?;
        let known = self.broker(broker_id).ok_or(MetadataError::UnknownBroker { broker_id })?;
        if known.boot_id != boot_id || known.listeners == *listeners {
            return Ok(MetadataOutcome::Unchanged);
        }
        let broker = Broker { listeners: listeners.clone(), ..known.clone() };
        Arc::make_mut(&mut self.brokers).insert(broker_id, broker);
        Ok(MetadataOutcome::BrokerRegistered(broker_id))
    }
}

impl Broker {
    /// Returns what the metadata must remember about this broker once it is removed.
    pub(super) fn as_removed(&self) -> RemovedBroker {
        RemovedBroker { directory_id: self.directory_id, next_incarnation: self.next_incarnation }
    }

    /// Checks that a starting broker still has its Raft votes. The broker must use its registered data directory, and
    /// must either be the process that registered last or have a higher boot counter.
    ///
    /// If an operator has retired the registered directory, the broker may use a different one. Before cluster version
    /// 3, it must.
    ///
    /// # Errors
    /// Fails if the directory is a different one or an older copy.
    pub fn check_start(
        &self,
        version: ClusterVersion,
        broker_id: BrokerId,
        directory_id: DirectoryId,
        (boot_counter, boot_id): (u64, BootId),
    ) -> Result<(), MetadataError> {
        if self.is_replaced && self.directory_id != directory_id {
            return Ok(());
        }
        if (self.is_replaced && version < ClusterVersion::THIRD) || self.directory_id != directory_id {
            return Err(MetadataError::OtherDirectory { broker_id, registered: self.directory_id });
        }
        let is_later_start = boot_counter > self.boot_counter;
        let is_same_start = boot_counter == self.boot_counter && boot_id == self.boot_id;
        if is_later_start || is_same_start {
            return Ok(());
        }
        Err(MetadataError::RolledBack { broker_id, registered: self.boot_counter, found: boot_counter })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::apply::test_commands::{Cluster, broker_id, start};
    use crate::metadata::{ListenerName, MetadataCommand};

    #[test]
    fn listeners_need_version_3_and_are_set_only_by_the_latest_run_of_their_broker() {
        let set = |boot, count| {
            let listener =
                |number| (ListenerName::new(format!("l{number}")).unwrap(), Address::new("host:9092").unwrap());
            let (boot_id, listeners) = (start(1, boot).boot_id, (0..count).map(listener).collect());
            let command = MetadataCommand::SetListeners { broker_id: broker_id(1), boot_id, listeners };
            MetadataCommand::decode(&command.encode().unwrap()).unwrap()
        };
        let count = |cluster: &Cluster| {
            MetadataState::decode(cluster.state.encode()).unwrap().broker(broker_id(1)).unwrap().listeners.len()
        };
        let mut cluster = Cluster::of(1);
        assert!(matches!(cluster.apply(&set(1, 2)), Err(MetadataError::NeedsClusterVersion { .. })));
        cluster.apply(&MetadataCommand::SetClusterVersion { cluster_version: ClusterVersion::THIRD }).unwrap();
        cluster.apply(&set(1, 2)).unwrap();
        cluster.apply(&set(1, 9)).unwrap_err();
        cluster.apply(&MetadataCommand::RegisterBroker(start(1, 2))).unwrap();
        assert_eq!((cluster.apply(&set(1, 1)), count(&cluster)), (Ok(MetadataOutcome::Unchanged), 2));
        cluster.apply(&set(2, 0)).unwrap();
        assert_eq!(count(&cluster), 0);
    }
}
