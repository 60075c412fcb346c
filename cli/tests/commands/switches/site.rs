//! A cluster whose brokers can be killed, and come back at the same addresses.

use std::fs;
use std::path::PathBuf;
use std::rc::Rc;

use fastrand::Rng;
use tempfile::TempDir;
use tidelog_testkit::{Broker, Cluster, free_addresses, poll, within};

use crate::mirrors::Sources;
use crate::security::{PASSWORD, private};
use crate::shell::{Run, Shell, broker_program};

pub(super) struct Site {
    pub(super) name: &'static str,
    pub(super) admin: Shell,
    pub(super) has_logins: bool,
    /// Further configs for the next [`Site::restart`].
    pub(super) configs: &'static str,
    brokers: Cluster,
    sources: Rc<Sources>,
    dir: TempDir,
}

impl Site {
    /// Starts two clusters, each of which is a source for the other. They have logins and one broker, or else three.
    pub(super) fn pair(has_logins: bool) -> [Self; 2] {
        let sources = Rc::new(Sources::new());
        ["east", "west"].map(|name| {
            let dir = TempDir::new().unwrap();
            let addresses = &free_addresses::<3>()[..if has_logins { 1 } else { 3 }];
            let brokers = Cluster::new(&broker_program(), dir.path(), addresses);
            let admin = Shell::with(&format!("bootstrap={}", brokers.bootstrap())).in_home(dir.path());
            let mut site = Self { name, admin, has_logins, configs: "", brokers, sources: Rc::clone(&sources), dir };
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
        assert_eq!(
            run.code,
            0,
            "{}: {line}: {run:?}\n{}",
            self.name,
            self.brokers.iter().map(Broker::log).collect::<String>()
        );
        run
    }

    /// Returns the address of the first broker.
    pub(super) fn address(&self) -> &str {
        self.brokers.broker(1).address()
    }

    pub(super) fn with_token(&self, token: &str) -> Shell {
        Shell::with(&format!("bootstrap={} token={token}", self.brokers.bootstrap()))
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
        self.brokers.kill_all();
        fs::remove_dir_all(self.store()).unwrap();
        self.store()
    }

    pub(super) fn kill_one(&mut self, random: &mut Rng) {
        let id = self.brokers[random.usize(..self.brokers.len())].id();
        self.brokers.spawn(id).unwrap();
    }

    /// Stops all brokers at one moment, as a lost data center does.
    pub(super) fn pause(&self) {
        self.brokers.iter().try_for_each(Broker::pause).unwrap();
    }

    pub(super) fn resume(&self) {
        self.brokers.iter().try_for_each(Broker::resume).unwrap();
    }

    pub(super) fn restart(&mut self) {
        let configs = self.all_configs();
        self.brokers.set_configs(&configs);
        self.brokers.spawn_all().unwrap();
        if self.has_logins {
            let login = || self.admin.run_with_input("login --user admin --password-stdin", PASSWORD);
            poll("the admin logs in", || (login().code == 0).then_some(()));
        }
        let members = || self.admin.run("cluster members --output json").objects_of("member").len();
        poll("all brokers have joined", || (members() == self.brokers.len()).then_some(()));
    }

    fn all_configs(&self) -> String {
        let mut configs = format!(
            "log=warn {} tier_url={} tier_save_interval_ms=500 cleanup_interval_ms=200 {}",
            self.sources.config(),
            self.store().display(),
            self.configs
        );
        if self.has_logins {
            configs += &format!(" tls=optional admin_password_file={}", private(self.dir.path(), "password", PASSWORD));
        }
        configs
    }

    fn offer_as_source(&self) {
        let sources = self.sources.0.path();
        let mut file = format!("bootstrap = {:?}\n", self.brokers.bootstrap());
        if self.has_logins {
            let ca =
                crate::shell::run(&format!("cluster ca --data-dir {}", self.brokers.broker(1).data_dir().display()))
                    .stdout;
            let ca_file = private(sources, &format!("{}.pem", self.name), ca);
            file += &format!("tls_ca_file = {ca_file:?}\nuser = 'admin'\npassword = {PASSWORD:?}");
        }
        private(sources, &format!("{}.toml", self.name), file);
    }
}
