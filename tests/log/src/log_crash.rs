//! Injects crashes and failures, both at each operation in turn and at random. Acknowledged entries survive, other
//! entries are complete or absent, truncated entries do not return, and the log always opens.

mod failed_operations;
mod full_disk;
mod points;
mod random_crashes;
mod script;
