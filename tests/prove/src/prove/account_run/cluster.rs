//! Brokers that require logins, each with a clock, a disk speed and a config file of its own.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use tidelog_client::{BrokerId, Client, Credentials, Name, NewPassword, NewToken, Secret};
use tidelog_prove::{Accounts, persist};
use tidelog_testkit::Broker;
use tokio::sync::Mutex;

use super::Outcome;
use crate::injection::Injection;
use crate::process::Launch;

/// The config file of all brokers. It keeps more than the default, and less than a wrong clock is ahead.
pub(super) const USUAL_CONFIG: &str = "[topic]\nretention_ms = \"30d\"\n";

pub(super) struct Cluster {
    pub(super) machines: Vec<Machine>,
    /// A client of the user `admin`.
    pub(super) client: Client,
    pub(super) bootstrap: String,
    pub(super) admin_token: Secret,
    /// `USER PASSWORD TOKEN` of the clients in Java and Python, whose user a fault replaces.
    pub(super) login: Secret,
    user_number: u32,
}

/// A broker with its surroundings.
pub(super) struct Machine {
    /// Comes before the broker, so that it detaches first.
    pub(super) injection: Option<Injection>,
    pub(super) broker: Broker,
    /// A second process, which runs on a copy of the broker's data directory.
    pub(super) copy: Option<Broker>,
    /// How far all clocks have moved together, and how far this one is ahead of the others.
    shift_seconds: i64,
    error_seconds: i64,
    /// The `struct machine` of `drivers/machine.c`.
    shared: File,
    config: PathBuf,
}

impl Cluster {
    pub(super) async fn start(
        launch: &Launch,
        count: u32,
        dir: &Path,
        drivers: &Path,
        variables: &[(&'static str, OsString)],
    ) -> Outcome<Self> {
        let password = write_secret(&dir.join("admin.password"))?;
        write_secret(&dir.join("cluster.key"))?;
        let mut machines: Vec<Machine> = Vec::new();
        for id in 1..=count {
            let mut broker = launch.prepare(id, dir, &dir.join(id.to_string()));
            broker.set_join(machines.first().map_or("", |first| first.broker.address()));
            for (name, value) in variables {
                broker.set_variable(name, value);
            }
            machines.push(Machine::start(broker, dir, drivers)?);
        }
        let bootstrap = machines.iter().map(|machine| machine.broker.address()).collect::<Vec<_>>().join(",");
        let connect = |credentials| Client::builder(&bootstrap).credentials(credentials).connect();
        let admin = persist("a login", || connect(Credentials::password("admin", &password))).await?.admin();
        // Unlike a session, a token outlasts the error of a wrong clock.
        let (admin_token, _) = persist("a token", || admin.create_token(lasting_token(None))).await?;
        let client = persist("a login", || connect(Credentials::token(admin_token.expose()))).await?;
        persist("the start", || async {
            let voters = admin.describe_cluster().await.map_or(0, |cluster| cluster.voters.len());
            if voters >= 3 { Ok(()) } else { Err("fewer than three voters") }
        })
        .await?;
        let login = create_user(&client, 0).await?;
        Ok(Self { machines, client, bootstrap, admin_token, login, user_number: 0 })
    }

    pub(super) fn ids(&self) -> Vec<BrokerId> {
        self.machines.iter().map(|machine| BrokerId::new(machine.broker.id())).collect()
    }

    /// Returns the brokers, and any copies of them.
    pub(super) fn processes(&self) -> impl Iterator<Item = &Broker> {
        self.machines.iter().flat_map(|machine| machine.copy.iter().chain([&machine.broker]))
    }

    /// Moves all clocks, for good.
    pub(super) fn shift_clocks(&mut self, seconds: i64) -> io::Result<()> {
        for machine in &mut self.machines {
            machine.shift_seconds += seconds;
            machine.set_clock(machine.error_seconds)?;
        }
        Ok(())
    }

    /// Creates a user with the same role as the current one, and deletes that.
    pub(super) async fn replace_user(&mut self) -> Outcome {
        let previous = user(self.user_number)?;
        self.user_number += 1;
        self.login = create_user(&self.client, self.user_number).await?;
        let admin = self.client.admin();
        let deleted = persist("the deletion of a user", || async {
            let exists = admin.list_users().await?.users.iter().any(|user| user.name == previous.as_str());
            if exists { admin.delete_user(&previous).await } else { Ok(()) }
        });
        Ok(deleted.await?)
    }

    /// Waits until all brokers answer, and each replica of one partition has been able to lead it.
    pub(super) async fn recover(&mut self, accounts: &Accounts) -> Outcome {
        let admin = self.client.admin();
        for machine in &mut self.machines {
            let id = BrokerId::new(machine.broker.id());
            if machine.broker.has_exited() {
                return Err(format!("broker {id} has exited").into());
            }
            persist(&format!("the recovery of broker {id}"), || admin.describe_broker(id)).await?;
        }
        let topic = &accounts.all[0].name;
        // A retry skips the replicas that have led. One that lags needs a leader that stays until it has caught up.
        let has_led = Mutex::new(BTreeSet::new());
        let led = persist("the recovery of a partition", || async {
            let mut has_led = has_led.lock().await;
            for replica in &admin.describe_topic(topic).await?.partitions[0].replicas {
                if !has_led.contains(replica) {
                    admin.transfer_leadership(topic, 0, Some(*replica)).await?;
                    has_led.insert(*replica);
                }
            }
            Outcome::Ok(())
        });
        Ok(led.await?)
    }
}

impl Machine {
    fn start(mut broker: Broker, dir: &Path, drivers: &Path) -> io::Result<Self> {
        let shared_path = dir.join(format!("{}.machine", broker.id()));
        let mut shared = File::create(&shared_path)?;
        shared.write_all(&[0; 16])?;
        let config = dir.join(format!("{}.toml", broker.id()));
        fs::write(&config, USUAL_CONFIG)?;
        broker.set_config_file(Some(config.clone()));
        broker.set_variable("LD_PRELOAD", drivers.join("machine.so"));
        broker.set_variable("PROVE_MACHINE", shared_path);
        broker.set_variable("TIDELOG_ADMIN_PASSWORD_FILE", dir.join("admin.password"));
        broker.set_variable("TIDELOG_CLUSTER_SECRET_FILE", dir.join("cluster.key"));
        broker.start()?;
        Ok(Self { injection: None, broker, copy: None, shift_seconds: 0, error_seconds: 0, shared, config })
    }

    /// Copies the data directory as of one moment, and starts a second process on the copy at the spare address.
    pub(super) fn start_copy(&mut self) -> io::Result<()> {
        let id = self.broker.id();
        let data_dir = self.broker.data_dir().with_extension("copy");
        self.broker.copy_data(&data_dir)?;
        self.copy.insert(self.broker.twin(id, &data_dir, &format!("{id}-copy.log"))).spawn()
    }

    pub(super) fn set_clock(&mut self, error_seconds: i64) -> io::Result<()> {
        self.error_seconds = error_seconds;
        self.shared.write_all_at(&(self.shift_seconds + error_seconds).to_ne_bytes(), 0)
    }

    pub(super) fn delay_syncs(&self, delay_ms: i64) -> io::Result<()> {
        self.shared.write_all_at(&delay_ms.to_ne_bytes(), 8)
    }

    pub(super) fn restart_with_config(&mut self, config: Option<&str>) -> io::Result<()> {
        fs::write(&self.config, config.unwrap_or_default())?;
        self.broker.set_config_file(config.map(|_| self.config.clone()));
        self.broker.spawn()
    }

    pub(super) fn restart_with_reserve(&mut self, reserve_bytes: u64) -> io::Result<()> {
        self.broker.set_variable("TIDELOG_DISK_RESERVE_BYTES", reserve_bytes.to_string());
        self.broker.spawn()
    }
}

fn user(number: u32) -> Outcome<Name> {
    Ok(Name::new(format!("application-{number}"))?)
}

/// Creates a user, and returns its login. Kafka's clients use the password, since PLAIN needs TLS.
async fn create_user(client: &Client, number: u32) -> Outcome<Secret> {
    let admin = client.admin();
    let name = user(number)?;
    let roles = [Name::new("admin")?];
    let password = random_secret();
    let salted = NewPassword::new(&password)?;
    let created = persist("a new user", || async {
        // An earlier attempt may have created the user. If none has, the next call fails.
        drop(admin.create_user(&name, &roles, Some(&salted)).await);
        admin.create_token(lasting_token(Some(name.clone()))).await
    });
    let (token, _) = created.await?;
    Ok(Secret::new(format!("{name} {password} {}", token.expose())))
}

/// Returns a token that outlasts the suspends of a long run, each of which moves the clocks by weeks.
fn lasting_token(user: Option<Name>) -> NewToken {
    NewToken { user, lifetime: Some(Duration::from_hours(50 * 365 * 24)), ..NewToken::default() }
}

/// Returns a secret that is good enough for brokers on loopback.
fn random_secret() -> String {
    std::iter::repeat_with(fastrand::alphanumeric).take(48).collect()
}

/// Writes a secret to a new file, and returns it.
fn write_secret(path: &Path) -> io::Result<String> {
    let secret = random_secret();
    File::options().write(true).create_new(true).mode(0o600).open(path)?.write_all(secret.as_bytes())?;
    Ok(secret)
}
