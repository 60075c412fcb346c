//! The Rust examples as they were released. They have to compile with every later version.

#![allow(dead_code, reason = "the compiler checks them; nothing calls them")]

#[path = "../compat/examples/admin.rs"]
mod admin;
#[path = "../compat/examples/consume.rs"]
mod consume;
#[path = "../compat/examples/group.rs"]
mod group;
#[path = "../compat/examples/guide.rs"]
mod guide;
#[path = "../compat/examples/partitioner.rs"]
mod partitioner;
#[path = "../compat/examples/produce.rs"]
mod produce;
#[path = "../compat/examples/readme.rs"]
mod readme;
#[path = "../compat/examples/replay_range.rs"]
mod replay_range;

#[path = "../compat/examples/0.2.0"]
mod release_0_2_0 {
    mod admin;
    mod consume;
    mod documents;
    mod group;
    mod notifications;
    mod order_pipeline;
    mod partitioner;
    mod produce;
    mod reminder;
    mod replay_range;
    mod worker_pool;
}

#[path = "../compat/examples/0.3.0"]
mod release_0_3_0 {
    mod admin;
    mod consume;
    mod database_commit;
    mod documents;
    mod exactly_once;
    mod group;
    mod notifications;
    mod order_pipeline;
    mod partitioner;
    mod produce;
    mod reminder;
    mod replay_range;
    mod service_registry;
    mod time_windows;
    mod transfer;
    mod worker_pool;
}

#[path = "../compat/examples/0.4.0"]
mod release_0_4_0 {
    mod admin;
    mod consume;
    mod database_commit;
    mod documents;
    mod exactly_once;
    mod group;
    mod notifications;
    mod order_pipeline;
    mod partitioner;
    mod produce;
    mod reminder;
    mod replay_range;
    mod service_registry;
    mod time_windows;
    mod transfer;
    mod worker_pool;
}
