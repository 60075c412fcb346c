//! A cluster whose brokers can be killed, and come back at the same addresses.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Stdio;
use std::rc::Rc;

use fastrand::Rng;
use rustix::process::{Pid, Signal, WaitOptions, waitpid};
use tempfile::TempDir;
use tidelog_testkit::{Process, poll, within};

use crate::broker::{free_addresses, serve};
use crate::mirrors::Sources;
use crate::security::{PASSWORD, private};
use crate::shell::{Run, Shell};

pub(super) struct Site {
    pub(super) name: &'static str,
    pub(super) admin: Shell,
    pub(super) addresses: Vec<String>,
    pub(super) has_logins: bool,
    /// Further configs for the next start.
    pub(super) configs: &'static str,
    brokers: Vec<Process>,
    sources: Rc<Sources>,
    dir: TempDir,
}

impl Site {
    /// Starts two clusters, each of which is a source for the other. They have logins and one broker, or else three.
    pub(super) fn pair(has_logins: bool) -> [Self; 2] {
        let sources = Rc::new(Sources::new());
        ["east", "west"].map(|name| {
            let dir = TempDir::new().unwrap();
            let addresses = free_addresses::<3>()[..if has_logins { 1 } else { 3 }].to_vec();
            let admin = Shell::with(&format!("bootstrap={}", addresses.join(","))).in_home(dir.path());
            let mut site = Self {
                name,
                admin,
                addresses,
                has_logins,
                configs: "",
                brokers: Vec::new(),
                sources: Rc::clone(&sources),
                dir,
            };
            site.restart();
            site.offer_as_source();
            site
        })
    }

    /// Runs a command as the admin. It is repeated if it fails, because a broker may have just been killed.
    #[track_caller]
    pub(super) fn run(&self, line: &str) -> Run {
        let mut last = None;
        within(tidelog_testkit::PATIENCE, || (last.insert(self.admin.run(line)).code == 0).then_some(()));
        let run = last.unwrap();
        assert_eq!(run.code, 0, "{}: {line}: {run:?}\n{}", self.name, fs::read_to_string(self.path("log")).unwrap());
        run
    }

    pub(super) fn with_token(&self, token: &str) -> Shell {
        Shell::with(&format!("bootstrap={} token={token}", self.addresses.join(",")))
    }

    pub(super) fn topics(&self) -> Vec<String> {
        let topics = self.run("topic list --output json").objects_of("topic");
        topics.iter().map(|it| it["topic"].as_str().unwrap().to_owned()).collect()
    }

    pub(super) fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    pub(super) fn store(&self) -> PathBuf {
        self.dir.path().join("store")
    }

    /// Stops the brokers, and removes the store, so that another can take its place.
    pub(super) fn new_store(&mut self) -> PathBuf {
        self.brokers.clear();
        fs::remove_dir_all(self.store()).unwrap();
        self.store()
    }

    pub(super) fn kill_one(&mut self, random: &mut Rng) {
        let number = random.usize(..self.brokers.len());
        drop(self.brokers.remove(number));
        self.brokers.insert(number, self.start(number));
    }

    /// Stops all brokers at one moment, as a lost data center does.
    pub(super) fn pause(&self) {
        for broker in &self.brokers {
            broker.signal(Signal::STOP);
            waitpid(Some(Pid::from_child(&broker.0)), WaitOptions::UNTRACED).unwrap();
        }
    }

    pub(super) fn resume(&self) {
        self.brokers.iter().for_each(|broker| broker.signal(Signal::CONT));
    }

    pub(super) fn restart(&mut self) {
        self.brokers = (0..self.addresses.len()).map(|number| self.start(number)).collect();
        if self.has_logins {
            let login = || self.admin.run_with_input("login --user admin --password-stdin", PASSWORD);
            poll("the admin logs in", || (login().code == 0).then_some(()));
        }
        let members = || self.admin.run("cluster members --output json").objects_of("member").len();
        poll("all brokers have joined", || (members() == self.addresses.len()).then_some(()));
    }

    fn start(&self, number: usize) -> Process {
        let mut configs = format!(
            "node_id={} listen={} {} tier_url={} tier_save_interval_ms=500 cleanup_interval_ms=200 {}",
            number + 1,
            self.addresses[number],
            self.sources.config(),
            self.store().display(),
            self.configs
        );
        if self.has_logins {
            configs += &format!(" tls=optional admin_password_file={}", private(self.dir.path(), "password", PASSWORD));
        }
        let data_dir = self.dir.path().join(number.to_string());
        let mut command = serve(&data_dir, &configs);
        if self.addresses.len() > 1 && (number > 0 || data_dir.exists()) {
            command.args(["--join", &self.addresses.join(",")]);
        }
        let log = File::options().append(true).create(true).open(self.path("log")).unwrap();
        Process::spawn(command.stdout(Stdio::null()).stderr(log))
    }

    fn offer_as_source(&self) {
        let sources = self.sources.0.path();
        let mut file = format!("bootstrap = {:?}\n", self.addresses.join(","));
        if self.has_logins {
            let ca = crate::shell::run(&format!("cluster ca --data-dir {}", self.path("0"))).stdout;
            let ca_file = private(sources, &format!("{}.pem", self.name), ca);
            file += &format!("tls_ca_file = {ca_file:?}\nuser = 'admin'\npassword = {PASSWORD:?}");
        }
        private(sources, &format!("{}.toml", self.name), file);
    }
}
