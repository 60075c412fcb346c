//! Consumers whose credentials end while they run.

use std::io::Read as _;
use std::process::Stdio;

use tidelog_testkit::{Process, poll};

use super::{secured, token};

/// Regression test: the command opened its stream again and again, and printed nothing.
#[test]
fn consume_fails_when_its_credentials_are_refused() {
    let (broker, admin) = secured("");
    admin.done("topic create orders -p 1");
    admin.done("produce orders --value first");
    let ana = broker.shell(&format!("token={}", token(&admin, "ana --role reader")));
    let mut consumer =
        Process::spawn(ana.command("consume orders -o start").stdout(Stdio::piped()).stderr(Stdio::piped()));
    consumer.0.stdout.as_mut().unwrap().read_exact(&mut [0; 6]).unwrap();
    admin.done("user alter ana --disable");
    let status = poll("the consumer ends", || consumer.0.try_wait().unwrap());
    let errors = consumer.errors();
    assert!(status.code() == Some(1) && errors.contains("invalid, expired or revoked"), "{status}: {errors}");
}
