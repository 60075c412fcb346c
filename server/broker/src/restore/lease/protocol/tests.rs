//! Simulates a cluster and its twin, which is copied and started at any step. Both run the real rules of the lease, and
//! a model of a leader that uploads, gives up its tail and sweeps. The simulation interleaves their requests at random.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use fastrand::Rng;

use super::*;

const SEEDS: u64 = 3000;
const STEPS: usize = 600;

#[derive(Default)]
struct Store {
    leases: RefCell<BTreeSet<Name>>,
    objects: RefCell<BTreeSet<u64>>,
    /// The objects that any manifest has named.
    published: RefCell<BTreeSet<u64>>,
    /// The objects whose records a cluster no longer has on its disks.
    last_copies: RefCell<BTreeSet<u64>>,
    drawn: Cell<u64>,
}

/// What a copy of the disks has.
#[derive(Clone, Default)]
struct Disks {
    name: Cell<Option<Name>>,
    objects: RefCell<BTreeSet<u64>>,
}

struct Model<'a> {
    store: &'a Store,
    disks: &'a Disks,
}

type Task<'a> = Pin<Box<dyn Future<Output = Result<(), ColdError>> + 'a>>;

/// Lets the simulation run something else, or end the caller.
async fn pause() {
    let mut has_paused = false;
    std::future::poll_fn(|_| if std::mem::replace(&mut has_paused, true) { Poll::Ready(()) } else { Poll::Pending })
        .await;
}

/// Makes a request, which takes effect some time before its answer arrives.
async fn request<T>(effect: impl FnOnce() -> T) -> Result<T, ColdError> {
    pause().await;
    let answer = effect();
    pause().await;
    Ok(answer)
}

impl Store {
    fn unique(&self) -> u64 {
        self.drawn.replace(self.drawn.get() + 1)
    }
}

impl Site for Model<'_> {
    fn name(&self) -> Option<Name> {
        self.disks.name.get()
    }

    async fn catch_up(&self) -> Result<(), ColdError> {
        request(|| ()).await
    }

    async fn draw(&self, from: Option<Name>, number: u64) -> Result<Name, ColdError> {
        let name = Name { number, random: self.store.unique() };
        request(|| self.disks.name.update(|own| if own == from { Some(name) } else { own })).await.map(|()| name)
    }

    async fn list(&self) -> Result<Vec<Name>, ColdError> {
        request(|| self.store.leases.borrow().iter().copied().collect()).await
    }

    async fn put(&self, name: Name) -> Result<(), ColdError> {
        request(|| _ = self.store.leases.borrow_mut().insert(name)).await
    }

    async fn delete(&self, name: Name) -> Result<(), ColdError> {
        request(|| _ = self.store.leases.borrow_mut().remove(&name)).await
    }
}

impl Model<'_> {
    /// Runs from the start of a broker until it loses the lease.
    async fn lead(self, claims: bool) -> Result<(), ColdError> {
        let Self { store, disks } = self;
        Holder::default().begin(&self, || claims).await?;
        request(|| disks.objects.borrow_mut().extend(store.published.borrow().iter())).await?;
        loop {
            let object = store.unique();
            request(|| store.objects.borrow_mut().insert(object)).await?;
            request(|| disks.objects.borrow_mut().insert(object)).await?;
            request(|| store.published.borrow_mut().insert(object)).await?;
            check(&self, &self.list().await?).await?;
            store.last_copies.borrow_mut().insert(object);

            let garbage = request(|| &*store.objects.borrow() - &disks.objects.borrow()).await?;
            check(&self, &self.list().await?).await?;
            request(|| store.objects.borrow_mut().retain(|object| !garbage.contains(object))).await?;
            renew(&self).await?;
        }
    }
}

/// Returns how often a side has lost the lease.
fn simulate(seed: u64) -> usize {
    let mut random = Rng::with_seed(seed);
    let store = Store::default();
    let disks = [Disks::default(), Disks::default()];
    let start =
        |side: usize, claims| -> Task<'_> { Box::pin(Model { store: &store, disks: &disks[side] }.lead(claims)) };
    let mut running = [Some(start(0, false)), None];
    let copied_at = random.usize(..STEPS / 4);
    let started_at = copied_at + random.usize(..30);
    let mut side = 0;
    let mut losses = 0;
    for step in 0..STEPS {
        if step == copied_at {
            disks[1].name.set(disks[0].name.get());
            disks[1].objects.replace(disks[0].objects.borrow().clone());
        }
        // Each side runs for a while, so that the other one is paused in the middle of anything.
        if step >= started_at && random.u8(..6) == 0 {
            side = 1 - side;
        }
        if step == started_at {
            running[1] = Some(start(1, false));
        } else if random.u8(..100) == 0 {
            running[side] = Some(start(side, random.bool()));
        }
        if running[side]
            .as_mut()
            .is_some_and(|task| task.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready())
        {
            running[side] = None;
            losses += 1;
        }
        assert!(store.last_copies.borrow().is_subset(&store.objects.borrow()), "seed {seed} deletes a last copy");
    }
    losses
}

#[test]
fn a_twin_that_starts_at_any_step_deletes_no_last_copy() {
    let contested = (0..SEEDS).filter(|seed| simulate(*seed) > 0).count();
    assert!(contested as u64 > SEEDS * 9 / 10, "only {contested} runs had a conflict");
}

#[test]
fn a_name_is_parsed_as_it_is_written_and_is_no_mark_of_an_owner() {
    let name = Name { number: 7, random: u64::MAX };
    assert_eq!(Name::parse(&name.to_string()), Some(name));
    // Release 0.4.0 takes each name with a dot for such a mark.
    assert!(!name.to_string().contains('.'));
}
