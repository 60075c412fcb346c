//! Follows the manual's pages on the Rust client: runs their sessions against a broker, and compares code and output.

#![forbid(unsafe_code)]
#![allow(clippy::unwrap_used, reason = "tests")]

mod kills;
mod page;
mod receipts;
mod terminal;

use std::process::Command;

use page::follow;
use tidelog_testkit::not_run;

#[test]
fn the_first_rust_service_prints_what_its_page_shows() {
    follow("docs/start/first-rust-service.md");
}

#[test]
fn the_producer_prints_what_its_page_shows() {
    follow("docs/develop/rust/produce.md");
}

#[test]
fn the_consumers_print_what_their_page_shows() {
    follow("docs/develop/rust/consume.md");
}

#[test]
fn the_member_with_its_own_offsets_prints_what_its_page_shows() {
    follow("docs/develop/rust/own-offsets.md");
}

#[test]
fn the_web_service_prints_what_its_page_shows() {
    if Command::new("curl").arg("--version").output().is_err() {
        return not_run("the page on a web service needs curl");
    }
    follow("docs/develop/rust/web-service.md");
}

#[test]
fn the_test_with_a_cluster_prints_what_its_page_shows() {
    follow("docs/develop/rust/testing.md");
}

#[test]
fn the_port_from_rdkafka_prints_what_its_page_shows() {
    follow("docs/develop/rust/from-rdkafka.md");
}
