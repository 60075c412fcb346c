# Everyday commands. `just` lists them. `verify` only checks, `fix` changes files.

[private]
default:
    @just --list

# Check formatting, lints, tests and documentation
verify:
    cargo fmt --all --check
    cargo clippy --workspace --all-targets --all-features --locked -- -D warnings
    cargo test --workspace --locked
    RUSTDOCFLAGS="-D warnings" cargo doc --workspace --no-deps --all-features --locked

# Format the code, and apply suggestions of the lints
fix:
    cargo fmt --all
    cargo clippy --workspace --all-targets --all-features --fix --allow-dirty --allow-staged

# Run the quick tests whose names contain FILTER
test *FILTER:
    cargo test --workspace -- {{ FILTER }}

# Run the slow tests whose names contain a FILTER, or all: faults, damage, mirrors, restores, permissions, the manual
slow *FILTER:
    tests/prove/slow "" {{ FILTER }}

# Run all that the quick tests leave out: the slow ones, all seeds of the log, and long faults of real clusters
long:
    tests/prove/long

# Simulate N clusters with consumer groups, and N each with queues, transactions, accounts, AMQP and a mirror
simulate N='100':
    cargo run --release --locked -p tidelog-simulation -- 0 --seeds {{ N }}
    cargo run --release --locked -p tidelog-simulation -- 0 --seeds {{ N }} --queues
    cargo run --release --locked -p tidelog-simulation -- 0 --seeds {{ N }} --transactions
    cargo run --release --locked -p tidelog-simulation -- 0 --seeds {{ N }} --accounts
    cargo run --release --locked -p tidelog-simulation -- 0 --seeds {{ N }} --amqp
    cargo run --release --locked -p tidelog-simulation -- 0 --seeds {{ N }} --mirror

# Compare N random runs of a log with its model, and print failing seeds
model-cases N='100000':
    TIDELOG_CASES={{ N }} cargo test -p tidelog-log-tests log_model

# Crash N random runs of a log, and print failing seeds
crash-seeds N='100000':
    TIDELOG_CRASH_SEEDS={{ N }} cargo test -p tidelog-log-tests crash_seeds

# Crash a log at every point of every operation
crash-points:
    TIDELOG_ALL_SEEDS=1 TIDELOG_CRASH_POINTS=1 cargo test -p tidelog-log-tests log_crash::points

# Search for violated guarantees for MINUTES, and record the results in target/campaign/ledger.md
prove MINUTES='60' *ARGS:
    cargo build --release --locked -p tidelog -p tidelog-prove -p tidelog-simulation
    "${CARGO_TARGET_DIR:-target}/release/campaign" --minutes {{ MINUTES }} {{ ARGS }}

# Inject FAULTS in pairs, and account for every confirmed record of five clients; 156 faults are all pairs
accounts FAULTS='156' *ARGS:
    cargo build --release --locked -p tidelog -p tidelog-prove
    "${CARGO_TARGET_DIR:-target}/release/prove" --accounts --faults {{ FAULTS }} {{ ARGS }}

# Run the last release and this checkout in one cluster under load, with a rollback and the upgrade
upgrade *ARGS:
    tests/compat/upgrade {{ ARGS }}

# Add known bugs, and check that the tests detect them
planted *NAMES:
    tests/planted/run {{ NAMES }}

# Fail system calls of three brokers for ROUNDS rounds, and check their recovery and `cluster health`
heal ROUNDS='200':
    cargo build --release -p tidelog -p tidelog-prove
    "${CARGO_TARGET_DIR:-target}/release/prove" --heal {{ ROUNDS }} --keep-going

# Simulate the metadata, placement and heartbeats of 100 brokers with 100,000 partitions
scale:
    TIDELOG_FULL_SCALE=1 cargo test --release -p tidelog-raft --lib peers::scale_tests -- --nocapture --test-threads 1

# Move a partition of MIB mebibytes to another broker
moves MIB='2048':
    TIDELOG_MOVED_MIB={{ MIB }} cargo test --release -p tidelog --test commands a_large_partition -- --ignored --nocapture

# Measure Tidelog, the limits of this machine and installed peers; writes target/bench/report.html
bench *ARGS:
    cargo build --release --locked -p tidelog -p tidelog-benches
    "${CARGO_TARGET_DIR:-target}/release/end-to-end" --report "${CARGO_TARGET_DIR:-target}/bench" {{ ARGS }}

# Run the micro-benchmarks whose names contain FILTER
micro *FILTER:
    cargo bench -p tidelog-benches --features micro --locked --bench codec --bench log -- {{ FILTER }}

# Measure the limits of this machine, and how close Tidelog gets to them; `--help` lists the ARGS
limits *ARGS:
    cargo run --release --locked -p tidelog-benches --bin limits -- {{ ARGS }}

# Check a broker under steady load and idle, and consumer groups on three brokers
soak *ARGS:
    cargo build --release --locked -p tidelog -p tidelog-benches
    "${CARGO_TARGET_DIR:-target}/release/soak" {{ ARGS }}

# Measure consumer groups on three brokers: many that commit, and an idle one
group-load *ARGS: (soak "--only" "groups,members" ARGS)

# Run all checks that a change must pass before it is merged
ci:
    .ci/run

# Run every check of the repository, or the named ones, and print a table; `--list` names them
[positional-arguments]
check-all *ARGS:
    tests/all/run "$@"

# Compare the instructions of the release build with benches/weights.txt; `--record` updates that file
weigh *ARGS:
    cargo build --release --locked -p tidelog
    benches/weigh "${CARGO_TARGET_DIR:-target}/release/tidelog" {{ ARGS }}

# Create an archive and a Debian package in target/package, with LTO and profile guidance; needs llvm-tools
package:
    program=$(packaging/optimise) && packaging/package "$program" "${CARGO_TARGET_DIR:-target}/package"

# Check that the crates build outside the checkout, with `cargo install --git` and in a new project
package-check:
    packaging/check

# Run the examples of proto/examples in Python and Go
examples *ARGS:
    tests/all/run grpc/examples-with-go {{ ARGS }}

# Run the recipes of the manual, as root
recipes *ARGS:
    tests/all/run recipes {{ ARGS }}

# Check the licences, sources and known vulnerabilities of all dependencies
deny:
    cargo deny check

# Test the console of a new cluster in a headless browser; writes screenshots to target/console
console:
    cargo build --locked -p tidelog
    tests/console/run

# Test the HTTP API against its description, in a headless browser, and with many streams; kill a route 50 times
web *ARGS:
    tests/all/run web idle/streams faults/route {{ ARGS }}

# Update the documents that are generated from the code
documents:
    TIDELOG_UPDATE_DOCUMENTS=1 cargo test -p tidelog-tests generated

# Update the Rust code that is generated from the .proto files
api-code:
    cargo run -p tidelog-proto-generator --features generate

# Update the Rust code that is generated from Kafka's schemas
kafka-code:
    proto/generator/kafka-code

# Update the listing of the published API after an intended change
api-listing:
    TIDELOG_UPDATE_LISTING=1 cargo test -p tidelog-proto the_published_api_matches_its_listing

# Add the commands, flags, configs, metrics, JSON fields, routes and calls to tests/compat/names.txt; only for a release
promises:
    TIDELOG_ADD_PROMISES=1 cargo test --workspace --tests released

# Freeze the client's public API in tests/compat/client_api.rs; only for a release
client-api:
    RUSTC_BOOTSTRAP=1 RUSTDOCFLAGS='-Z unstable-options --output-format json' cargo doc --no-deps --all-features -p tidelog-client -p tidelog-proto
    tests/compat/freeze_api "${CARGO_TARGET_DIR:-target}/doc" tests/compat/client_api.rs
