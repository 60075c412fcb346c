//! Runs the pages on replays as printed.

use std::path::Path;

use tidelog_testkit::not_run;

use super::{User, document, tutorial};
use crate::broker::Broker;

#[test]
fn the_guide_to_replays_prints_what_it_shows() {
    let broker = Broker::start();
    let mut user = User::connected_to(&broker);
    // The reader interrupts this command after its first record. The signal must reach the program, not a wrapper.
    let arguments = "replay orders --speed 1x --into file:slow.txt";
    let interrupted = format!(
        "$(command -v tidelog) {arguments} & while kill -0 $! && [ ! -s slow.txt ]; do sleep 0.1; done; \
         kill $!; ! wait $!"
    );
    user.replaced.push((format!("tidelog {arguments}"), interrupted));
    tutorial::follow(&user, "docs/develop/replay.md");
}

#[test]
fn the_guide_to_replays_from_rust_shows_its_program_and_what_it_prints() {
    const PAGE: &str = "docs/develop/rust/replay.md";
    assert!(document(PAGE).contains(&document("client/examples/replay.rs")), "{PAGE} shows another program");
    // Cargo builds the examples when it tests the whole workspace, but not for a single test binary.
    let program = Path::new(env!("CARGO_BIN_EXE_tidelog")).with_file_name("examples").join("replay");
    if !program.exists() {
        return not_run(&format!("{} is not built", program.display()));
    }
    let broker = Broker::start();
    let mut user = User::connected_to(&broker);
    let built = format!("{} orders 3 {}", program.display(), broker.address);
    user.replaced.push(("cargo run -q --example replay -- orders 3".to_owned(), built));
    tutorial::follow(&user, PAGE);
}
