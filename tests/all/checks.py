"""The table of all checks. tests/all/run runs any of them, and .ci/run those that every change must pass."""

import re
from dataclasses import dataclass


@dataclass(frozen=True)
class Check:
    # GROUP/NAME. The workflow runs each group on a machine of its own.
    name: str
    # The time limit. It ends a check that hangs, so it allows for a first build on a busy machine.
    minutes: float
    # A line for bash, which runs in the root of the checkout. needs.py provides the variables. .ci/run provides
    # only TIDELOG, PROVE and PYTHON.
    command: str
    # Names from needs.py, separated by spaces.
    tools: str = ""

    @property
    def group(self) -> str:
        return self.name.partition("/")[0]

    @property
    def needs(self) -> list[str]:
        return self.tools.split() + re.findall(r"\$([A-Z_]+)", self.command)


def interop(name: str, minutes: float, script: str, tools: str = "") -> Check:
    """Returns the check for a script in tests/interop whose first argument is the program."""
    file, _, arguments = script.partition(" ")
    return Check(name, minutes, f'python3 tests/interop/{file} "$TIDELOG" {arguments}'.strip(), f"venv {tools}")


def prove(name: str, arguments: str, tools: str = "") -> Check:
    return Check(f"faults/{name}", 45, f'"$PROVE" --tidelog "$TIDELOG" {arguments}', tools)


def slow(name: str, filters: str) -> Check:
    """Returns the check for the slow tests whose names contain one of the filters."""
    return Check(f"tests/{name}", 60, f'tests/prove/slow "$TIDELOG" {filters}', f"{RUST_TESTS} minio")


def page(name: str, title: str, tools: str = "") -> Check:
    return Check(name, 45, f'packaging/recipes/pages "$TIDELOG" {title}', f"{NAMESPACES} {tools}")


JAVA = "javac mvn"
NODE = "node npm"
ACCOUNTS = f"cc strace venv {JAVA}"
NAMESPACES = "root ip namespaces openssl"
RUST_TESTS = "compiler curl jq openssl sqlite3 strace"
README_TEST_COMMAND = "cargo test --workspace"

CHECKS = [
    Check("lint/format", 10, "cargo fmt --all --check", "cargo"),
    *(Check(f"lint/{tool}", 10, f".ci/lint-scripts {tool}", "PYTHON") for tool in ("ruff", "mypy", "shellcheck")),
    *(Check(f"lint/{tool}", 10, f".ci/lint-scripts {tool}", NODE) for tool in ("eslint", "tsc")),
    Check("lint/workflows", 5, "actionlint", "go actionlint PYTHON"),
    Check("lint/table", 5, "tests/all/guard.py"),
    Check("lint/readme", 1, f"grep --quiet --line-regexp --fixed-strings '{README_TEST_COMMAND}' README.md"),
    # The fuzz targets are a workspace of their own, whose lock file must follow the dependencies of our crates.
    Check("lint/fuzz-lock", 10, "cargo update --workspace --locked --manifest-path tests/fuzz/Cargo.toml", "cargo"),
    Check("lint/planted-patch", 5, "tests/planted/run check"),
    Check("lint/kafka-code", 10, "proto/generator/kafka-code --check", "mvn"),
    Check("lint/dependencies", 15, "cargo deny --locked check bans licenses sources", "cargo cargo-deny"),
    Check("lint/advisories", 15, "cargo deny --locked check advisories", "internet cargo cargo-deny"),
    Check("lint/clippy", 60, "cargo clippy --workspace --all-targets --all-features --locked -- -D warnings", "compiler"),
    Check("lint/core", 30,
          "cargo clippy --locked -p tidelog-server --no-default-features --features test-cluster -- -D warnings", "compiler"),
    Check("lint/macos", 60, "tests/portable/check-macos", "compiler"),
    Check("lint/rustdoc", 60, "RUSTDOCFLAGS=-Dwarnings cargo doc --workspace --no-deps --all-features --locked", "compiler"),
    Check("lint/api-code", 30, "cargo test --locked -p tidelog-proto-generator --features generate", "compiler"),

    Check("tests/runner", 5, "python3 tests/all/runner_test.py"),
    # The tests compile tests/compat/client_api.rs, which fails if the client's API breaks programs of the last release.
    Check("tests/quick", 90, README_TEST_COMMAND, f"{RUST_TESTS} minio"),
    Check("tests/slow", 90, 'tests/prove/slow "$TIDELOG"', f"{RUST_TESTS} minio"),
    # Parts of tests/slow. The first has each guarantee once that the quick suite leaves out.
    slow("guarantees", "one_seed_of_ killed_brokers_keep_all a_cluster_without_a_majority_recovers "
         "a_paused_or_killed_member one_command_restores_a_cluster a_planned_switch_of_a_standby "
         "release_data:: each_call_needs_exactly callers_without_valid_credentials hostile::"),
    slow("examples", "documents::"),
    slow("permissions", "security::matrix::"),
    slow("damage", "damage:: forks:: membership:: moves:: clusters:: memory::"),
    slow("copies", "mirrors:: restores:: switches::"),
    Check("tests/core", 45, "cargo test --locked -p tidelog-server --no-default-features --lib -- core_only cluster_tests",
          "compiler"),
    Check("tests/long", 150, 'TESTED_TIDELOG="$TIDELOG" tests/prove/long', RUST_TESTS),
    Check("tests/crash-points", 60,
          "TIDELOG_ALL_SEEDS=1 TIDELOG_CRASH_POINTS=1 cargo test --locked -p tidelog-log-tests log_crash::points", "compiler"),
    Check("tests/scale", 60,
          "TIDELOG_FULL_SCALE=1 cargo test --release --locked -p tidelog-raft --lib peers::scale_tests -- --test-threads 1",
          "compiler"),
    Check("tests/fuzz", 60, "tests/fuzz/run smoke", "compiler c++"),
    Check("tests/portable", 90, "tests/portable/run", f"{RUST_TESTS} root mkfs.ext4 ps"),

    Check("compat/topics", 10, 'tests/compat/check --tidelog "$TIDELOG"'),
    Check("compat/features", 10, 'tests/compat/features check --tidelog "$TIDELOG"'),
    Check("compat/protocols", 15, 'tests/compat/protocols check --tidelog "$TIDELOG"'),
    Check("compat/storage", 15, 'tests/compat/storage check --tidelog "$TIDELOG"'),
    Check("compat/clusters", 30, 'tests/compat/clusters check --tidelog "$TIDELOG"'),
    Check("compat/mixed", 10, 'tests/compat/clusters mixed --tidelog "$TIDELOG" --old "$OLDER_RELEASE"'),
    Check("compat/upgrade", 30, 'tests/compat/upgrade "$RELEASED" "$TIDELOG"', f"{ACCOUNTS} PROVE"),
    Check("compat/programs", 45, "tests/compat/programs", "compiler"),

    prove("audit", "--audit", "strace"),
    prove("two-pairs", "--accounts --seed 1 --faults 0 --pair=cut+other-config --pair=kill+boot-ahead", ACCOUNTS),
    Check("faults/accounts", 30, 'tests/prove/accounts "$TIDELOG"', f"{ACCOUNTS} PROVE"),
    prove("kills-and-cuts", "--faults 12 --fault kill,cut"),
    prove("leaders", "--faults 12 --fault kill-coordinator,transfer"),
    prove("rolling-restarts", "--faults 5 --fault rolling-restart"),
    prove("one-broker", "--brokers 1 --faults 20 --fault kill --hurry"),
    prove("mixture", "--faults 20 --fault kill-all,pause,one-way-cut,slow-disk,failed-sync,resets", "strace"),
    prove("disks", "--faults 20 --fault power-cut,power-cut-all,full-disk --hurry", "root mkfs.ext4"),
    prove("membership", "--faults 15 --fault replace,exchange,reassign,new-addresses,lost-majority"),
    prove("queues", "--queues erratic --transfers 10 --restarts 3 --faults 10"),
    prove("transactions", "--transactions --faults 15"),
    prove("heal", "--heal 20", "strace"),
    prove("random-pairs", "--accounts --faults 15", ACCOUNTS),
    prove("tiered-pairs", "--accounts --tiered --faults 10", ACCOUNTS),
    prove("mirrored-pairs", "--accounts --mirrors --share-consumers --faults 12", ACCOUNTS),
    *(Check(f"faults/tiered-{part}", 45, f'python3 tests/interop/s3/full_size.py {part} "$TIDELOG"',
            f"venv minio {NAMESPACES} {JAVA}") for part in ("read", "backlog", "replace", "restore")),
    interop("faults/route", 30, "route_kills.py"),
    interop("faults/mirror", 30, "route_kills.py --mirror"),
    interop("faults/standby", 15, "kafka/mirrors/drill.py"),

    Check("simulation/groups", 45, '"$SIMULATE" "$SEED" --seeds 20'),
    *(Check(f"simulation/{load}", 45, f'"$SIMULATE" "$SEED" --seeds 20 --{load}')
      for load in ("queues", "transactions", "accounts", "amqp", "mirror")),
    *(Check(f"simulation/tiered-{load}", 45, f'"$SIMULATE" "$SEED" --seeds 10 --{load} --tiered')
      for load in ("queues", "transactions", "accounts")),

    Check("grpc/python", 10, '"$PYTHON" tests/interop/grpc_client.py --tidelog "$TIDELOG"'),
    Check("grpc/examples", 10, 'proto/examples/check "$TIDELOG" "$PYTHON" python'),
    Check("grpc/examples-with-go", 30, 'proto/examples/check "$TIDELOG" "$PYTHON"', "go"),

    Check("kafka/batches", 5, '"$PYTHON" tests/interop/kafka_python_vectors.py --check tests/interop/from-tidelog'),
    interop("kafka/python", 10, "kafka/clients.py kafka-python"),
    interop("kafka/python-others", 20, "kafka/clients.py confluent-kafka aiokafka"),
    interop("kafka/node", 15, "kafka/clients.py kafkajs", NODE),
    interop("kafka/go", 30, "kafka/clients.py franz-go sarama", "go"),
    interop("kafka/java", 30, "kafka/clients.py java", JAVA),
    interop("kafka/consumers", 30, "kafka/consumers.py", f"go {JAVA}"),
    interop("kafka/rolling", 45, "kafka/rolling.py 3", f"go {JAVA} {NODE}"),
    interop("kafka/racks", 20, "kafka/racks.py", f"go {JAVA}"),
    interop("kafka/tools", 60, "kafka/tools.py", f"kcat postgresql {JAVA}"),
    interop("kafka/read-back", 20, "kafka/read_back.py", JAVA),
    interop("kafka/serializers", 10, "kafka/serializers.py", "openssl"),
    interop("kafka/mirror-maker", 45, "kafka/mirror.py", JAVA),
    interop("kafka/mirrors", 45, "kafka/mirrors/from_kafka.py", f"openssl {JAVA}"),
    interop("kafka/transactions", 90, "kafka/transactions.py", f"go {JAVA}"),
    interop("kafka/verifiable", 20, "kafka/suites.py verifiable", JAVA),
    interop("kafka/franz-go-suite", 60, "kafka/suites.py franz-go", "go"),
    interop("kafka/share-groups", 60, "kafka/share_groups.py", f"go {JAVA}"),
    interop("kafka/franz-go-share", 30, "kafka/suites.py franz-go-share", "go"),

    interop("amqp/python", 10, "amqp/clients.py pika"),
    interop("amqp/node", 10, "amqp/clients.py amqplib", NODE),
    interop("amqp/go", 15, "amqp/clients.py go", "go"),
    interop("amqp/java", 15, "amqp/clients.py spring", JAVA),
    interop("amqp/replies", 15, "amqp/replies.py"),
    # A shorter run does not check the memory.
    interop("amqp/faults", 40, "amqp/faults.py --minutes 10"),

    interop("web/schema", 20, "web/schema.py"),
    Check("web/node", 15, 'tests/interop/web/node/run "$TIDELOG"', NODE),
    interop("web/browser", 30, "web/browser.py", "chromium"),
    *(Check(f"web/streams-{part}", 20, f'python3 tests/interop/web/streams.py {part} "$TIDELOG"')
      for part in ("once", "faults")),
    Check("web/console", 15, 'tests/console/run "$RESULTS/console"', "node chromium TIDELOG"),

    page("recipes/readme", "README"),
    page("recipes/topics", "TOPICS"),
    interop("recipes/migration", 15, "kafka/mirrors/manual.py", f"openssl {JAVA}"),
    page("recipes/connecting", "CONNECTING", f"compiler venv go {JAVA} {NODE}"),
    Check("recipes/containers", 15, '"$RECIPES_PYTHON" packaging/recipes/check "$TIDELOG"', NAMESPACES),
    Check("recipes/helm", 30, 'packaging/helm/check "$TIDELOG"', f"kubernetes {NAMESPACES}"),
    Check("recipes/image", 10, "packaging/recipes/image", "buildah"),

    Check("packages/archives", 15, 'packaging/check-archives "$TIDELOG"', "cargo dpkg-deb objdump"),
    Check("packages/crates", 15, "packaging/crates --no-verify --allow-dirty --quiet", "cargo"),
    Check("packages/install", 150, "packaging/check", "compiler"),
    Check("packages/optimised", 180, 'program=$(packaging/optimise) && packaging/check-archives "$program"',
          "compiler llvm-profdata dpkg-deb objdump"),

    # The figures of `--quick` mean nothing. These rows check that the programs work.
    Check("benches/limits", 30, '"$BENCHES/limits" --quick'),
    Check("benches/end-to-end", 45, '"$BENCHES/end-to-end" --quick --peers none'),
    Check("benches/micro", 45, "cargo test --locked -p tidelog-benches --features micro --bench codec --bench log", "compiler"),

    # The targets of these hold on an idle machine, so no workflow runs them.
    Check("idle/instructions", 30, 'benches/weigh "$TIDELOG"', "valgrind"),
    Check("idle/streams", 20, 'python3 tests/interop/web/streams.py idle "$TIDELOG"'),
    Check("idle/soak", 45, '"$BENCHES/soak"'),

    # These need checkouts or servers of other projects, so no workflow runs them.
    *(interop(f"upstream/{suite}", 60, f"kafka/suites.py {suite}", "KAFKA_INTEROP_SOURCES")
      for suite in ("kafka-python", "confluent-kafka", "confluent-kafka-848", "confluent-kafka-share")),
    *(interop(f"upstream/{suite}", 60, f"amqp/suites.py {suite}", "AMQP_INTEROP_SOURCES")
      for suite in ("pika", "aio-pika", "kombu", "amqp091-go")),
    interop("upstream/amqplib", 60, "amqp/suites.py amqplib", f"AMQP_INTEROP_SOURCES {NODE}"),
    interop("upstream/rabbitmq", 15, "amqp/moving.py", "AMQP_INTEROP_RABBITMQ"),
    page("upstream/karapace", "SCHEMAS", "karapace curl venv"),

    Check("planted/mistakes", 330, "tests/planted/run", f"{RUST_TESTS} valgrind"),
]
