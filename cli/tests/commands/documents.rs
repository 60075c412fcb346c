//! Runs every `tidelog` command that appears in the README, the manuals and the help texts, in the order written. Only
//! addresses, paths and process ids are replaced.

mod local_cluster;
mod mirrors;
mod replays;
mod security;
mod tutorial;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use tidelog_testkit::{Process, free_addresses, memory_dir};

use crate::broker::Broker;
use crate::dev_cluster::DevCluster;
use crate::shell::{Run, run};

/// Commands that run until they are interrupted, or for a long time.
const ENDLESS: [&str; 5] =
    ["tidelog top", "tidelog bench", "tidelog cluster health --watch", "tidelog consume", "tidelog queue consume"];

/// Arguments that make a command in `ENDLESS` end by itself.
const ENDS: [&str; 6] = [":end", ":yesterday", " -n ", "--rounds", "--last", "--duration 2"];

/// Setup for examples in help texts. Each pair has the prefix of an example, and a command to run before that example.
const BEFORE: [(&str, &str); 26] = [
    ("tidelog amqp import", r#"echo '{"queues":[{"vhost":"/","name":"invoices"}]}' > definitions.json"#),
    ("tidelog backup", "tidelog consume orders --group billing -o start -n 1"),
    ("tidelog topic create", "tidelog topic delete orders"),
    ("tidelog topic delete-records", "tidelog topic create orders -p 12 -r 3; seq 2000 | tidelog produce orders -p 0"),
    ("tidelog route", "tidelog topic create large-orders"),
    ("tidelog restore", "tidelog topic delete orders"),
    ("tidelog replay orders --from @-2h", "tidelog topic delete orders-again"),
    (
        "tidelog group describe",
        "tidelog group delete billing; tidelog consume orders payments --group billing -o start -n 4",
    ),
    ("tidelog group seek billing --to @-1h", "tidelog consume orders --group billing-old -o start -n 1"),
    ("tidelog context use", "tidelog context add staging 10.0.0.1:7420"),
    ("tidelog context remove", "tidelog context add staging 10.0.0.1:7420"),
    ("tidelog cluster health", "tidelog cluster health --exit-when-healthy --timeout 20"),
    ("tidelog cluster replace 2", "tidelog dev kill 2"),
    ("tidelog cluster transfer-leader", "tidelog cluster health --exit-when-healthy --timeout 20"),
    ("tidelog cluster remove 4", "tidelog cluster health --exit-when-healthy --timeout 60"),
    (
        "tidelog replay orders --from start --to end --rate",
        "rm orders.txt; tidelog topic delete orders; tidelog topic create orders -p 12; seq 9 | tidelog produce orders",
    ),
    ("tidelog queue create emails", "tidelog topic create orders"),
    (
        "tidelog queue consume",
        "tidelog queue create emails --topic orders; seq 99 | tidelog produce orders -p 0; echo cat > send.sh; \
         chmod +x send.sh",
    ),
    (
        "tidelog queue dlq emails list",
        "tidelog queue seek emails --to end; tidelog queue replay emails -p 0 --from 1 --to 2; \
         tidelog queue consume emails -n 1 --exec 'exit 65'",
    ),
    ("tidelog queue dlq emails show", "tidelog consume emails.dlq -o start -n 1"),
    ("tidelog transaction describe", "tidelog produce orders -v one --atomic --transactional-id nightly-import"),
    ("tidelog bench consume", "tidelog bench produce --topic filled --keep --duration 1 --warm-up 0 --rate 9"),
    // What a running broker changes may appear as damage.
    ("tidelog log verify", "tidelog dev down"),
    ("tidelog completions", "mkdir -p ~/.local/share/bash-completion/completions"),
    ("tidelog config check", "tidelog config print-default > tidelog.toml"),
    ("tidelog dev up", "tidelog dev purge --yes"),
];

/// These commands are allowed to fail here, because they need brokers that are lost or copied, an open connection,
/// uploaded objects or another cluster. A usage error still fails the test.
const MAY_BE_REFUSED: [&str; 8] = [
    "tidelog cluster fork",
    "tidelog cluster recover",
    "tidelog mirror",
    "tidelog transaction end",
    "tidelog amqp connection close",
    "tidelog tier list --from",
    "tidelog tier restore",
    "tidelog tier verify",
];

/// A simulated user: a home directory, and the brokers started from it.
struct User<'a> {
    home: &'a Path,
    /// The running brokers, keyed by broker id. A broker started without an id is keyed by its command line.
    brokers: BTreeMap<String, Process>,
    replaced: Vec<(String, String)>,
    failures: Vec<String>,
}

impl<'a> User<'a> {
    fn new(home: &'a Path, replaced: Vec<(String, String)>) -> Self {
        Self { home, brokers: BTreeMap::new(), replaced, failures: Vec::new() }
    }

    /// Returns a user whose commands connect to `broker`, also where a document names the default address.
    fn connected_to(broker: &'a Broker) -> Self {
        let mut user = Self::new(broker.dir.path(), vec![("127.0.0.1:7420".to_owned(), broker.address.clone())]);
        user.follow(&format!("tidelog context add manual {} && tidelog context use manual", broker.address));
        assert!(user.failures.is_empty(), "{:?}", user.failures);
        user
    }

    #[track_caller]
    fn finish(self) {
        assert!(self.failures.is_empty(), "{}", self.failures.join("\n\n"));
    }

    /// Replaces the addresses, paths and process IDs in a documented command with the ones that this test uses.
    fn replaced(&self, line: &str) -> String {
        let mut line = line.to_owned();
        let node = node_id(&line).unwrap_or("1").to_owned();
        for (from, to) in &self.replaced {
            line = line.replace(from, to);
        }
        for (id, broker) in &self.brokers {
            line = line.replace(&format!("BROKER_{id}_PID"), &broker.0.id().to_string());
        }
        line.replace("/var/lib/tidelog", &format!("{}/machine-{node}", self.home.display()))
    }

    fn shell(&self, line: &str) -> Command {
        let program = crate::shell::program();
        let mut command = Command::new("sh");
        command.args(["-c", line]).current_dir(self.home).env_clear().stdin(Stdio::null());
        command.env("PATH", format!("{}:{}", program.parent().unwrap().display(), std::env::var("PATH").unwrap()));
        command.env("HOME", self.home).env("TIDELOG_LOG", "warn").env("TIDELOG_DISK_RESERVE_BYTES", "0");
        // Use free ports. The documents assume one machine per broker, but here all brokers and other tests share a
        // machine.
        command.env("TIDELOG_LISTEN", "127.0.0.1:0").env("TIDELOG_HTTP_LISTEN", "127.0.0.1:0");
        command.env("TIDELOG_DATA_DIR", self.home.join("served"));
        command
    }

    /// Starts a broker and waits until it serves.
    fn serve(&mut self, line: &str) {
        let log = self.home.join("brokers.log");
        let errors = fs::OpenOptions::new().create(true).append(true).open(&log).unwrap();
        let mut broker = Process::spawn(self.shell(&format!("exec {line}")).stdout(Stdio::piped()).stderr(errors));
        let ready = broker.lines().next().unwrap_or_default();
        assert!(ready.contains("serves"), "{line}: {}", fs::read_to_string(log).unwrap());
        self.brokers.insert(node_id(line).unwrap_or(line).to_owned(), broker);
    }

    /// Runs a documented command. If it fails, records the failure for the final report.
    fn follow(&mut self, command: &str) {
        let line = self.replaced(command);
        if let Some((variables, rest)) = line.split_once("tidelog serve ") {
            return self.serve(&format!("env {variables}tidelog serve {rest}"));
        }
        // Whole words are compared, because `tidelog top` is also the start of `tidelog topic`.
        let is_named = |name: &str| format!("{command} ").starts_with(&format!("{name} "));
        let is_endless = ENDLESS.into_iter().any(is_named) && !ENDS.iter().any(|end| command.contains(end));
        let limit = if is_endless { "timeout --foreground --preserve-status -s INT 1" } else { "timeout 120" };
        let limited = line.replacen("tidelog ", &format!("{limit} tidelog "), 1);
        let run = Run::of(&mut self.shell(&limited));
        // The interrupt may arrive before a command handles signals (code 130), or before a bench finishes (code 1).
        let is_interrupted = run.code == 130 || run.code == 1 && run.stderr.contains("error: interrupted ");
        let is_done = run.code == 0
            || is_endless && is_interrupted
            || MAY_BE_REFUSED.iter().any(|it| command.starts_with(it)) && run.code == 1;
        if !is_done {
            self.failures.push(format!("{command}\nas {line}\nended with {}: {}{}", run.code, run.stdout, run.stderr));
        }
        let killed = self.brokers.keys().find(|id| command.contains(&format!("BROKER_{id}_PID"))).cloned();
        if let Some(mut broker) = killed.and_then(|id| self.brokers.remove(&id)) {
            broker.wait();
        }
    }
}

fn node_id(line: &str) -> Option<&str> {
    line.split_once("--node-id ").and_then(|(_, rest)| rest.split(' ').next())
}

/// Returns the text of a document, with each long command on one line.
fn document(path: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)).unwrap().replace("\\\n", "")
}

/// Returns the lines of the shell blocks in a text.
fn shell_lines(text: &str) -> impl Iterator<Item = &str> {
    text.split("```sh\n").skip(1).flat_map(|rest| rest.split("```").next().unwrap().lines())
}

/// Returns the `tidelog` commands in the shell blocks of a document. The procedures that need an open cluster have a
/// test of their own.
fn commands(path: &str) -> Vec<String> {
    let text = document(path);
    let starts = |line: &str, starts: [&str; 2]| starts.iter().any(|start| line.starts_with(start));
    let lines = shell_lines(text.split(security::HEADING).next().unwrap());
    let lines = lines.filter(|line| line.contains("tidelog ") || starts(line, ["kill ", "(umask "]));
    lines.filter(|line| !starts(line, ["docker ", "cargo "])).map(str::to_owned).collect()
}

/// Collects the examples from the help texts of a command and its subcommands into `found`.
fn examples(command: &str, found: &mut Vec<String>) {
    let help = run(&format!("{command} --help")).stdout;
    // The top-level help lists its commands under several headings.
    let (start, end) = if command.is_empty() { ("\nUsage:", "\nOptions:") } else { ("\nCommands:\n", "\n\n") };
    let below = help.split(start).nth(1).map_or("", |rest| rest.split(end).next().unwrap());
    let names = below.lines().filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    for name in names.filter(|name| !["", "help"].contains(name)) {
        examples(&format!("{command} {name}"), found);
    }
    // Joins the lines of a long command.
    let help = help.replace("\\\n    ", "");
    let lines = help.lines().skip_while(|line| !(line.starts_with("Example") && line.ends_with(':')));
    let lines = lines.filter_map(|line| line.strip_prefix("  ")).filter(|line| line.contains("tidelog "));
    found.extend(lines.map(str::to_owned));
}

#[test]
fn every_command_of_the_readme_works() {
    let cluster = DevCluster::up_on_default_ports();
    // The README's `dev up` starts these brokers again.
    cluster.done("dev down");
    fs::write(cluster.home.path().join("text.txt"), "some text\n".repeat(1000)).unwrap();
    let mut user = User::new(cluster.home.path(), Vec::new());
    tutorial::follow(&user, "README.md");
    assert!(document("README.md").contains("\ncargo run -- demo\n"));
    let mut commands = commands("README.md");
    commands.insert(0, "tidelog demo".to_owned());
    assert!(commands.len() > 10, "{commands:?}");
    commands.iter().for_each(|command| user.follow(command));
    user.finish();
}

#[test]
fn the_guide_to_queues_prints_what_it_shows() {
    let broker = Broker::start();
    tutorial::follow(&User::connected_to(&broker), "docs/develop/queues.md");
}

#[test]
fn the_manual_of_transactions_prints_what_it_shows() {
    let broker = Broker::start();
    tutorial::follow(&User::connected_to(&broker), "docs/develop/transactions.md");
}

#[test]
fn the_manual_of_filters_prints_what_it_shows() {
    let cluster = DevCluster::up(3);
    tutorial::follow(&User::new(cluster.home.path(), Vec::new()), "docs/develop/filters.md");
}

#[test]
fn the_guide_to_schemas_prints_what_it_shows() {
    let broker = Broker::start();
    let text = document("docs/develop/schemas.md");
    let (text, _) = text.split_once("## Run a registry").unwrap();
    for (name, language) in [("order.avsc", "```json\n"), ("visit.proto", "```proto\n")] {
        broker.file(name, text.split_once(language).unwrap().1.split_once("```").unwrap().0);
    }
    tutorial::follow_part(&User::connected_to(&broker), "docs/develop/schemas.md", text);
}

#[test]
fn the_guide_to_the_command_line_prints_what_it_shows() {
    let broker = Broker::start();
    tutorial::follow(&User::connected_to(&broker), "docs/develop/command-line.md");
}

#[test]
fn the_manual_of_apply_prints_what_it_shows() {
    let broker = Broker::start();
    tutorial::follow(&User::connected_to(&broker), "docs/operate/apply.md");
}

#[test]
#[ignore = "needs curl and jq; `just slow` runs it"]
fn the_guide_to_http_prints_what_it_shows() {
    let broker = Broker::start();
    tutorial::follow(&User::connected_to(&broker), "docs/develop/http.md");
}

#[test]
fn the_guide_for_users_of_redis_prints_what_it_shows() {
    let broker = Broker::start();
    tutorial::follow(&User::connected_to(&broker), "docs/migrate/from-redis.md");
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn every_procedure_of_the_operations_manual_works() {
    let home = memory_dir();
    let documented = (1..=5).map(|host| format!("10.0.0.{host}:7420"));
    let documented = documented.chain(["127.0.0.1:7430", "127.0.0.1:7431"].map(str::to_owned));
    let mut user = User::new(home.path(), documented.zip(free_addresses::<7>()).collect());
    let pages = ["operations", "monitor", "troubleshoot", "size"];
    let commands: Vec<_> = pages.iter().flat_map(|page| commands(&format!("docs/operate/{page}.md"))).collect();
    assert!(commands.len() > 30, "{commands:?}");
    // This consumer group must still work after all procedures in the manual have run.
    let consume = "tidelog consume orders --group billing -o start -n 1";
    for command in &commands {
        if command.starts_with("tidelog backup") {
            // The manual later deletes the records of partition 0.
            user.follow("tidelog produce orders -p 1 -v before -v after");
            user.follow(consume);
        }
        user.follow(command);
    }
    user.follow(consume);
    user.finish();
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn every_example_of_the_help_works() {
    let cluster = DevCluster::up_on_default_ports();
    let home = cluster.home.path();
    let bootstrap = cluster.bootstrap();
    let first = bootstrap.split(',').next().unwrap().to_owned();
    fs::create_dir(home.join("texts")).unwrap();
    let [texts, pairs] = ["text\n", "k:v\n"].map(|line| line.repeat(100));
    for (file, text) in [("access.log", &texts), ("texts/a.txt", &texts), ("orders.txt", &pairs), ("more.txt", &pairs)]
    {
        fs::write(home.join(file), text).unwrap();
    }
    fs::write(home.join("tidelog.toml"), "").unwrap();
    for topic in ["orders", "payments", "access"] {
        cluster.done(&format!("topic create {topic}"));
        cluster.done(&format!("produce {topic} -v one -v two -v three"));
    }
    let log = cluster.data_dir().join("broker-1");
    let topic = cluster.json("topic describe payments", "topic")[0]["id"].clone();
    let (topic, data) = (topic.as_str().unwrap().to_owned(), log.to_str().unwrap().to_owned());
    let segment = "00000000000000000000-0.log";
    let replaced = [
        ("/tmp/", "tmp-"),
        ("10.0.0.1:7420,10.0.0.2:7420", bootstrap.as_str()),
        ("10.0.0.1:7420", first.as_str()),
        ("BROKER1:7420", first.as_str()),
        ("--listen 0.0.0.0:7420 --advertise broker1.example:7420", "--listen 127.0.0.1:0"),
        // Another example uses the directory that this test's variable names.
        ("serve --dev", "serve --dev --data-dir for-tests"),
        ("7d444840-9dc0-11d1-b245-5ffdce74fad2", topic.as_str()),
        ("dump --records --output json ", &format!("dump --records --output json {data}/{topic}/0/")),
        ("log verify data", &format!("log verify {data}")),
        (&format!(" data/{topic}"), &format!(" {data}/{topic}")),
        ("/backups/", "backups/"),
        ("/var/log", "texts"),
        // The previous example has removed broker 4.
        ("orders/0 4,2,3", "orders/0 1,2,3"),
    ]
    .map(|(from, to)| (from.to_owned(), to.to_owned()));
    assert!(log.join(&topic).join("0").join(segment).exists());
    let mut user = User::new(home, replaced.to_vec());
    let mut found = Vec::new();
    examples("", &mut found);
    found.retain(|example| !security::is_about_security(example));
    // Examples of `tidelog dev` run last, because they replace this cluster.
    let (dev, others): (Vec<String>, Vec<String>) =
        found.into_iter().partition(|example| example.starts_with("tidelog dev"));
    assert!(others.len() > 50, "{others:?}");
    for example in others.into_iter().chain(dev) {
        for (_, before) in BEFORE.iter().filter(|(beginning, _)| example.starts_with(beginning)) {
            // The setup may fail if an earlier example has already done it.
            drop(user.shell(&user.replaced(before).replace("tidelog ", "timeout 20 tidelog ")).output().unwrap());
        }
        user.follow(&example);
    }
    user.finish();
}
