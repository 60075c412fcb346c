//! Counts and checksums the records of each key, to show whether every record arrived once and in order.

use std::collections::HashMap;

use bytes::Bytes;

/// A record count and a checksum for each key.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Ledger {
    by_key: HashMap<Bytes, Account>,
}

/// The records of one key: their count, and a checksum over all of them in order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Account {
    records: u64,
    bytes: u64,
    checksum: u32,
}

impl Ledger {
    /// Adds a record to the count and the checksum of its key.
    pub(super) fn note(&mut self, key: &Bytes, value: &[u8]) {
        if let Some(account) = self.by_key.get_mut(key) {
            account.note(value);
            return;
        }
        let mut account = Account::default();
        account.note(value);
        self.by_key.insert(key.clone(), account);
    }

    /// Returns the number of records.
    pub(crate) fn records(&self) -> u64 {
        self.by_key.values().map(|account| account.records).sum()
    }

    /// Returns the number of keys.
    pub(crate) fn keys(&self) -> usize {
        self.by_key.len()
    }
}

impl Account {
    fn note(&mut self, value: &[u8]) {
        let mut checksum = crc32fast::Hasher::new_with_initial(self.checksum);
        // Include the length, so that the checksum also depends on the record boundaries.
        checksum.update(&(value.len() as u64).to_le_bytes());
        checksum.update(value);
        self.checksum = checksum.finalize();
        self.records += 1;
        self.bytes += value.len() as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ledger(values: &[&str]) -> Ledger {
        let mut ledger = Ledger::default();
        values.iter().for_each(|value| ledger.note(&Bytes::from_static(b"key"), value.as_bytes()));
        ledger
    }

    #[test]
    fn missing_duplicate_reordered_and_changed_records_are_detected() {
        let sent = ledger(&["a", "b", "cd"]);
        assert_eq!(sent, ledger(&["a", "b", "cd"]));
        for other in [&["a", "cd"][..], &["a", "b", "b", "cd"], &["b", "a", "cd"], &["a", "bc", "d"], &["a", "b", "cD"]]
        {
            assert_ne!(sent, ledger(other), "{other:?}");
        }
        assert_eq!((sent.records(), sent.keys()), (3, 1));
    }
}
