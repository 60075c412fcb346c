//! The backup of a whole cluster.
//!
//! ```text
//! DIR/topics/TOPIC    the backup of each topic, with its groups and queues
//! DIR/access.json     users, roles, rules and quotas, as `tidelog acl export` writes them
//! DIR/amqp.json       as `tidelog amqp export` writes it
//! DIR/cluster.json    written last: cluster configs, and the checksums of all other files
//! ```
//!
//! - `survey` looks at the cluster, and `save` writes the files; `index` is `cluster.json`
//! - `verified` reads the files, and `restore` orders the steps: `records`, `amqp` and `delivery`
//! - `journal` lets a restore resume; `sight` checks the user; `omissions` lists what is left out; `report` prints

mod amqp;
mod delivery;
mod index;
mod journal;
mod omissions;
mod records;
mod report;
mod restore;
mod save;
mod sight;
mod survey;
mod verified;

pub(super) use self::restore::ClusterRestore;
pub(super) use self::save::ClusterBackup;
