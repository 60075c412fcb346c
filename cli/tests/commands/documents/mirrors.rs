//! Runs the manual of mirrors, the failover and the way back. `tests/interop/kafka` runs the move from Kafka.

use rustix::process::Signal;

use super::tutorial::follow_part;
use super::{User, document};
use crate::mirrors::Sources;

#[test]
fn the_manual_of_mirrors_prints_what_it_shows() {
    let sources = Sources::new();
    let [source, target] = ["kafka", "new"].map(|name| sources.start(name));
    for line in ["topic create orders -p 3", "topic create payments -p 1", "topic create other -p 1"] {
        source.done(line);
    }
    source.produce("payments", "one\ntwo\nthree\n");
    source.done("consume payments --group ledger -o start -n 2");
    let text =
        document("docs/migrate/mirrors.md").replace("promote kafka payments", "promote kafka payments --idle 0 2> log");
    follow_part(&User::connected_to(&target), "docs/migrate/mirrors.md", &text);
    target.done("produce payments -v four");
    target.refuses("produce orders -v four", "read-only");
}

#[test]
fn the_failover_and_the_way_back_print_what_they_show() {
    const PATH: &str = "docs/operate/standby.md";
    let text = document(PATH);
    let (standby, rest) = text.split_once("## Fail over").unwrap();
    let (failover, way_back) = rest.split_once("## Start the way back").unwrap();
    let sources = Sources::new();
    let [east, west] = ["east", "west"].map(|name| sources.start(name));
    let mut user = User::new(west.dir.path(), Vec::new());
    user.follow(&format!("tidelog context add east {} && tidelog context add west {}", east.address, west.address));

    follow_part(&user, PATH, standby);
    let (_, dir) = east.end(Signal::KILL);
    follow_part(&user, PATH, failover);
    let east = sources.start_in("east", dir);
    user.follow(&format!("tidelog context remove east && tidelog context add east {}", east.address));
    follow_part(&user, PATH, way_back);
    user.finish();
}
