//! Aborts that share a range.

use proptest::prelude::*;
use tidelog_proto::ids::{Offset, ProducerId};

use super::{begin, epoch};
use crate::transactions::{Begin, End, Ledger, Outcome, ProducerIdAndEpoch, TransactionNumber};

/// Runs a transaction with one record at twice its number. The next offset belongs to another producer.
fn transact(ledger: &mut Ledger, producer: ProducerIdAndEpoch, number: u16, outcome: Outcome, joins: bool) -> Offset {
    let offset = Offset::new(2 * u64::from(number));
    let number = TransactionNumber(number.into());
    ledger.begin(&Begin { producer, number, ..begin() }, offset, 0).unwrap();
    assert!(ledger.add_batch(producer, offset..offset.next()));
    let end = if joins { Ledger::end_joining_aborts } else { Ledger::end };
    assert!(end(ledger, End { producer_id: producer.id, number, outcome }, offset.next(), 0));
    offset
}

/// A listener that rolled back one bad record again and again closed its partition to all transactions.
#[test]
fn a_producer_that_keeps_aborting_takes_one_range() {
    let mut ledger = Ledger::default();
    for number in 0..1000 {
        transact(&mut ledger, epoch(number), number, Outcome::Abort, true);
        ledger = Ledger::decode(&ledger.encode()).unwrap();
    }
    assert_eq!(ledger.aborted.count(), 1);
}

proptest! {
    #[test]
    fn shared_ranges_hide_exactly_the_aborted_batches(
        steps in prop::collection::vec((0..2_u64, any::<bool>(), any::<[bool; 2]>()), 0..40),
    ) {
        let mut replicas = [Ledger::default(), Ledger::default()];
        let mut batches = Vec::new();
        for (number, (id, commits, joins)) in (0..).zip(steps) {
            let producer = ProducerIdAndEpoch { id: ProducerId::new(id), ..epoch(number / 3) };
            for (ledger, joins) in replicas.iter_mut().zip(joins) {
                batches.push((producer, transact(ledger, producer, number, Outcome::of(commits), joins), commits));
            }
        }
        let [mut merged, other] = replicas;
        merged.aborted.merge(&other.aborted);
        prop_assert_eq!(&Ledger::decode(&merged.encode()).unwrap(), &merged);
        for (producer, offset, commits) in batches {
            prop_assert_eq!([&merged, &other].map(|it| it.aborted.has(producer, offset)), [!commits; 2]);
        }
    }
}
