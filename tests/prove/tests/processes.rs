//! Kills broker processes and checks the guarantees. The test needs the broker binary, which `cargo test --workspace`
//! builds.
#![forbid(unsafe_code)]
#![allow(clippy::unwrap_used, reason = "tests")]

use std::process::Command;

#[test]
#[ignore = "slow; `just slow` runs it"]
fn killed_brokers_keep_all_guarantees() {
    let output = Command::new(env!("CARGO_BIN_EXE_prove"))
        .args(["--faults", "6", "--fault", "kill,kill-all,pause,cut,one-way-cut,replace"])
        .args(std::env::var_os("TESTED_TIDELOG").into_iter().flat_map(|program| ["--tidelog".into(), program]))
        .output()
        .unwrap();
    let said = [output.stdout, output.stderr].map(|said| String::from_utf8_lossy(&said).into_owned()).concat();
    eprint!("{said}");
    assert!(output.status.success(), "{}: {said}", output.status);
}
