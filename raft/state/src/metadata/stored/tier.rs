//! Encoding of the metadata of tiered storage.

use tidelog_proto::ids::{BrokerId, TopicId};

use super::messages;
use crate::metadata::security::Security;
use crate::metadata::{
    CreateTopic, Grace, Home, Lease, Origin, Remains, Renumbering, RestoreTopic, Retention, Schedule, StoreId,
    StoredTopic, Tier,
};
use crate::stored::{Stored, StoredEntry, StoredError, stored_entries, stored_required, stored_structs};

impl Stored<messages::Tier> for Tier {
    fn stored(&self) -> messages::Tier {
        messages::Tier {
            store_id: self.store_id.stored(),
            stores: self.stores.stored(),
            producer_floor: self.producer_floor,
            topics: self.topics().map(|(id, topic)| topic.stored_entry(&id)).collect(),
        }
    }

    fn restored(stored: messages::Tier, field: &'static str) -> Result<Self, StoredError> {
        Ok(Self {
            store_id: Stored::restored(stored.store_id, field)?,
            stores: Stored::restored(stored.stores, field)?,
            producer_floor: stored.producer_floor,
            topics: stored.topics.into_iter().map(StoredTopic::restored_entry).collect::<Result<_, _>>()?,
        })
    }
}

impl StoredEntry<BrokerId, messages::BrokerStore> for StoreId {
    fn stored_entry(&self, broker_id: &BrokerId) -> messages::BrokerStore {
        messages::BrokerStore { broker_id: broker_id.get(), store_id: self.stored() }
    }

    fn restored_entry(stored: messages::BrokerStore) -> Result<(BrokerId, Self), StoredError> {
        Ok((Stored::restored(stored.broker_id, "broker_id")?, Self::restored(stored.store_id, "store_id")?))
    }
}

stored_entries! {
    topic_id: TopicId => StoredTopic = StoredTopic { owned, refounded, remains, origin, borrowed, retention }
}

stored_structs! {
    Home = Home { cluster_id, topic_id }
    Remains = Remains { name, partition_count, replication_factor, configs, purge_at_ms, is_purging }
    Origin = Origin { home, ends, renumbering }
    Renumbering = Renumbering { former, new }
    Retention = Retention { ms, bytes, grace }
    Grace = Grace { began_ms, shortened_ms }
    Lease = Lease { number, random, fork, claimed_at }
    RestoreTopic = RestoreTopic { topic, origin, owned, queues, producer_floor, read }
}

stored_required!(
    Lease = Lease,
    Retention = Retention,
    CreateTopic = CreateTopic,
    Home = Home,
    Schedule = Schedule,
    Security = Security
);
