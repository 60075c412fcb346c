//! Saves the state of the cluster in the object store, and restores topics and clusters from there.
//!
//! - `service`: the state that the task and the calls share
//! - `save`: the task that saves metadata, offsets and AMQP's topology
//! - `saved`: the objects that hold them
//! - `source`: a saved cluster and its topics
//! - `heartbeat`: tells a running cluster from a lost one
//! - `ownership`: whether this broker may write to the store
//! - `lease`: keeps an outdated copy of this cluster from writing; `claim` is `Admin.ClaimTier`
//! - `owners`: the clusters that have taken those topics over
//! - `steps`: `Admin.RestoreFromTier`, whose steps are in `topics`, `offsets`, `amqp` and `settings`
//! - `manifests`: the objects of a topic, by its manifests and beyond them
//! - `gaps`: finds the objects that a restored topic lacks; `report`: what is not as it was
//! - `list`, `verify`: `Admin.ListTier` and `Admin.VerifyTier`
//!
//! Every step of a restore adds only what is missing, so it can be repeated on any broker.

mod amqp;
pub mod claim;
mod error;
mod gaps;
mod heartbeat;
mod lease;
pub mod list;
mod manifests;
mod offsets;
pub(crate) mod owners;
mod ownership;
mod report;
pub mod save;
mod saved;
mod service;
mod settings;
mod source;
pub mod steps;
mod topics;
pub mod verify;

use std::time::Duration;

pub(crate) use self::lease::LeaseHolder;
pub use self::service::RestoreService;

/// A call starts no further work after this time, and returns a cursor instead.
const STEP_TIME: Duration = Duration::from_secs(2);

/// The same once its response has about this size.
const STEP_BYTES: usize = 512 * 1024;
