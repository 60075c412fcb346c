//! Runs the documented commands of security: the manual, the help, and the steps that secure an open cluster.

use std::fs;
use std::io::Write as _;
use std::process::Stdio;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use tempfile::TempDir;
use tidelog_testkit::{Process, free_addresses, memory_dir, poll};

use super::{User, commands, document, examples, shell_lines, tutorial};
use crate::shell::Run;

/// The section of the operations manual that starts with an open cluster.
pub(super) const HEADING: &str = "## Securing an open cluster";

/// Parts of the examples that need a secured cluster, or change its access.
const MARKS: [&str; 11] = [
    "tidelog login",
    "tidelog user",
    "tidelog role",
    "tidelog acl",
    "tidelog token",
    "tidelog quota",
    "tidelog cluster sec",
    "tidelog cluster require-login",
    "tidelog cluster ca",
    "token",
    "--ca-file",
];

/// Each pair has the prefix of an example, and the commands to run before it.
const BEFORE: [(&str, &str); 7] = [
    (
        "tidelog user create admin",
        "tidelog login --user root --password-stdin < password.txt; tidelog user delete admin",
    ),
    ("tidelog acl allow ana", "tidelog user create ana --no-password; tidelog role create team-a"),
    ("tidelog acl check", "tidelog acl allow ana write topic:orders"),
    ("tidelog token revoke", "tidelog token list --output json | head -1 | grep -o '[0-9a-f]\\{16\\}' > id"),
    ("tidelog quota set ana", "tidelog user create ana --no-password"),
    ("tidelog cluster require-login --dry-run", "tidelog cluster require-login --off"),
    ("tidelog context add", "tidelog cluster ca --data-dir /var/lib/tidelog > ca.pem"),
];

pub(super) fn is_about_security(example: &str) -> bool {
    MARKS.iter().any(|mark| example.contains(mark))
}

/// Starts a broker that requires logins, and logs in as its admin.
fn admin(home: &TempDir) -> User<'_> {
    let [address] = free_addresses();
    let replaced = [("BROKER1:7420", address.as_str()), ("3f2a9c1e5b7d4086", "$(cat id)"), ("DIR", "joined")];
    let mut user = User::new(home.path(), replaced.map(|(from, to)| (from.to_owned(), to.to_owned())).to_vec());
    user.follow("umask 077; echo 'a password for this test' > password.txt");
    user.follow("tidelog serve --data-dir /var/lib/tidelog --listen BROKER1:7420 --admin-password-file password.txt");
    user.follow("tidelog context add test BROKER1:7420 && tidelog login --user admin --password-stdin < password.txt");
    user
}

#[test]
fn every_command_of_the_security_manual_works() {
    let home = memory_dir();
    let mut user = admin(&home);
    tutorial::follow(&user, "docs/operate/security.md");

    let commands = ["docs/operate/security.md", "docs/reference/security.md"].map(commands).concat();
    assert!(commands.len() > 5, "{commands:?}");
    commands.iter().for_each(|command| user.follow(command));
    user.finish();
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn every_example_about_security_works() {
    let (home, mut found) = (memory_dir(), Vec::new());
    let mut user = admin(&home);
    for name in ["root --role admin", "ana"] {
        user.follow(&format!("tidelog user create {name} --password-stdin < password.txt"));
    }
    examples("", &mut found);
    // Without arguments, `tidelog login` needs a terminal.
    found.retain(|example| is_about_security(example) && example != "tidelog login");
    assert!(found.len() > 25, "{found:?}");
    for example in found {
        for (_, before) in BEFORE.iter().filter(|(beginning, _)| example.starts_with(beginning)) {
            drop(user.shell(&user.replaced(before)).output().unwrap());
        }
        user.follow(&example.replace("ana --password-stdin", "ana --password-stdin < password.txt"));
    }
    user.finish();
}

/// An application that produces numbers and consumes them in a group, until it is finished.
struct Application {
    producer: Process,
    consumer: Process,
    stop: mpsc::SyncSender<()>,
    /// Returns the number after the last one that was sent.
    sender: JoinHandle<u64>,
}

impl Application {
    fn start(user: &User<'_>, options: &str, first: u64) -> Self {
        let command = |line: &str| user.shell(&user.replaced(&format!("exec tidelog {line} {options}")));
        let mut producer = Process::spawn(command("produce orders --partitioner round-robin").stdin(Stdio::piped()));
        let consumer = Process::spawn(&mut command("consume orders --group billing -o start >> consumed"));
        let (mut input, (stop, stopped)) = (producer.0.stdin.take().unwrap(), mpsc::sync_channel(0));
        let sender = thread::spawn(move || {
            let continues = |_: &u64| stopped.recv_timeout(Duration::from_millis(5)) == Err(RecvTimeoutError::Timeout);
            let numbers = (first..).take_while(continues).inspect(|number| writeln!(input, "{number}").unwrap());
            numbers.last().unwrap() + 1
        });
        Self { producer, consumer, stop, sender }
    }

    /// Checks that every record was acknowledged and consumed. Returns the next number.
    fn finish(mut self, user: &User<'_>) -> u64 {
        drop(self.stop);
        let next = self.sender.join().unwrap();
        assert_eq!(self.producer.wait(), 0, "a record was not acknowledged");
        poll("all records are consumed", || {
            assert!(self.consumer.0.try_wait().unwrap().is_none(), "the consumer has failed");
            let mut consumed = numbers(&fs::read_to_string(user.home.join("consumed")).unwrap());
            consumed.dedup();
            consumed.into_iter().eq(0..next).then_some(())
        });
        self.consumer.signal(rustix::process::Signal::INT);
        assert_eq!(self.consumer.wait(), 0);
        next
    }
}

fn numbers(text: &str) -> Vec<u64> {
    let mut numbers: Vec<u64> = text.lines().map(|line| line.parse().unwrap()).collect();
    numbers.sort_unstable();
    numbers
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn an_open_cluster_is_secured_under_load_and_a_lost_password_is_replaced() {
    const ALL: &str = "10.0.0.1:7420,10.0.0.2:7420,10.0.0.3:7420";
    const HEALTHY: &str = "tidelog cluster health --exit-when-healthy --timeout 60";
    let home = memory_dir();
    let documented = (1..=3).map(|host| format!("10.0.0.{host}:7420"));
    let mut user = User::new(home.path(), documented.zip(free_addresses::<3>()).collect());
    let serve = |id| format!("tidelog serve --node-id {id} --data-dir /var/lib/tidelog --listen 10.0.0.{id}:7420");
    user.follow(&serve(1));
    (2..=3).for_each(|id| user.follow(&format!("{} --join {ALL}", serve(id))));
    user.follow(&format!("tidelog context add prod {ALL} && tidelog topic create orders -p 3 -r 3 && {HEALTHY}"));
    let mut application = Application::start(&user, &format!("--bootstrap {ALL}"), 0);

    let manual = document("docs/operate/operations.md");
    let mut lines: Vec<&str> = shell_lines(manual.split_once(HEADING).unwrap().1).collect();
    let reset = lines.pop().unwrap();
    for line in lines {
        if line.contains("Copy cluster.key") {
            user.follow("for id in 1 2 3; do cp cluster.key machine-$id; done");
        }
        if let Some((_, options)) = line.split_once("Restart each broker") {
            let options = options.trim_start_matches(" with").trim_end_matches('.');
            for id in 1..=3 {
                user.follow(&format!("kill BROKER_{id}_PID"));
                user.follow(&format!("{} --join {ALL}{options}", serve(id)));
                user.follow(HEALTHY);
            }
        } else if line.contains("Give each application its token") {
            let next = application.finish(&user);
            application = Application::start(&user, "--token-file shop.token", next);
        } else if !line.starts_with('#') {
            user.follow(line);
        }
        assert!(user.failures.is_empty(), "{}", user.failures.join("\n\n"));
    }
    let next = application.finish(&user);
    let run = |line: &str| Run::of(&mut user.shell(&user.replaced(line)));
    assert!(numbers(&run("tidelog consume orders -o :end").stdout).into_iter().eq(0..next), "each is stored once");
    run("tidelog topic list --bootstrap 10.0.0.1:7420").is_refused("requires TLS");

    let password = run(reset).stdout.lines().last().unwrap().to_owned();
    run("tidelog whoami").is_refused("tidelog login");
    run("tidelog login --user admin --password-stdin < admin.password").is_refused("invalid user or password");
    assert_eq!(run(&format!("echo {password} | tidelog login --user admin --password-stdin")).code, 0);
    let health = run("tidelog cluster health");
    assert!(health.code == 0 && health.stdout.contains("reset"), "{health:?}");
}
