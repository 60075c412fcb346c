//! Broker processes.

use std::collections::BTreeMap;
use std::error::Error;
use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use tidelog_client::Client;
use tidelog_prove::rack;
use tidelog_testkit::{BrokerProcess, Process, serve};

use crate::disk::Disk;

/// How to start the brokers of a new cluster.
pub(crate) struct Launch {
    pub(crate) program: PathBuf,
    /// The first port of the first broker. With `None`, each broker gets random ports.
    pub(crate) first_port: Option<u16>,
}

impl Launch {
    /// Prepares a broker with its ports. Ids start at 1.
    pub(crate) fn prepare(&self, id: u32, dir: &Path, data_dir: PathBuf) -> Result<Broker, Box<dyn Error>> {
        let mut broker = Broker::new(&self.program, dir, data_dir, id)?;
        if let Some(first) = self.first_port {
            broker.addresses = addresses(u16::try_from(u32::from(first) + 2 * (id - 1))?);
        }
        Ok(broker)
    }

    /// Starts `count` brokers. The Nth broker keeps its data on the Nth of `disks`, if there is such a disk.
    pub(crate) async fn start(
        &self,
        count: u32,
        dir: &Path,
        disks: &[Disk],
    ) -> Result<(Vec<Broker>, Client), Box<dyn Error>> {
        let mut brokers: Vec<Broker> = Vec::new();
        for (place, id) in (1..=count).enumerate() {
            let data_dir = disks.get(place).map_or_else(|| dir.join(id.to_string()), |disk| disk.path.join("data"));
            let mut broker = self.prepare(id, dir, data_dir)?;
            broker.join = brokers.first().map(|first| first.address().to_owned());
            broker.start()?;
            brokers.push(broker);
        }
        // Include each broker's spare address, which it uses only after an address change.
        let addresses: Vec<&str> = brokers.iter().flat_map(|broker| &broker.addresses).map(String::as_str).collect();
        let client = Client::connect(addresses.join(",")).await?;
        Ok((brokers, client))
    }
}

/// A broker whose process can be restarted. Dropping this value kills the process.
#[derive(Debug)]
pub(crate) struct Broker {
    pub(crate) id: u32,
    /// The program, the config file and further variables of the next start.
    pub(crate) program: PathBuf,
    pub(crate) config: Option<PathBuf>,
    pub(crate) environment: BTreeMap<&'static str, OsString>,
    data_dir: PathBuf,
    /// Two listen addresses: the current one, and a spare. The spare is used after an address change, or by the broker
    /// that replaces this one.
    pub(crate) addresses: [String; 2],
    /// The comma-separated addresses of the brokers to join. With `None`, a new broker forms its own cluster.
    pub(crate) join: Option<String>,
    rack: String,
    /// The directory to which the broker's log messages are written.
    dir: PathBuf,
    log: File,
    child: Option<Process>,
}

impl Broker {
    /// Prepares a broker, which writes its log output to `{id}.log` in `dir`.
    pub(crate) fn new(program: &Path, dir: &Path, data_dir: PathBuf, id: u32) -> io::Result<Self> {
        // Choose a port below the ephemeral range, so that no outgoing connection takes it during a restart.
        let addresses = addresses(20_000 + 2 * fastrand::u16(..6_000));
        let (dir, log) = (dir.to_owned(), File::create(dir.join(format!("{id}.log")))?);
        Ok(Self {
            id,
            program: program.to_owned(),
            config: None,
            environment: BTreeMap::new(),
            data_dir,
            addresses,
            join: None,
            rack: rack(id),
            dir,
            log,
            child: None,
        })
    }

    /// Prepares a new broker to replace this one. It uses the same rack.
    pub(crate) fn successor(&self, id: u32) -> io::Result<Self> {
        let mut successor =
            Self::new(&self.program, &self.dir, self.data_dir.with_file_name(format!("data-{id}")), id)?;
        successor.addresses.clone_from(&self.addresses);
        successor.change_address();
        successor.rack.clone_from(&self.rack);
        Ok(successor)
    }

    /// Copies the data directory as of one moment, and starts a second process on the copy at the spare address.
    pub(crate) fn start_copy(&self) -> io::Result<Self> {
        let data_dir = self.data_dir.with_extension("copy");
        self.pause()?;
        waitpid(Some(self.pid()?), WaitOptions::UNTRACED)?;
        let copied = succeed(Command::new("cp").arg("-a").arg(&self.data_dir).arg(&data_dir));
        self.resume().and(copied)?;
        let log = File::options().append(true).create(true).open(self.dir.join(format!("{}-copy.log", self.id)))?;
        let mut copy = Self {
            id: self.id,
            program: self.program.clone(),
            config: self.config.clone(),
            environment: self.environment.clone(),
            data_dir,
            addresses: self.addresses.clone(),
            join: self.join.clone(),
            rack: self.rack.clone(),
            dir: self.dir.clone(),
            log,
            child: None,
        };
        copy.change_address();
        copy.respawn()?;
        Ok(copy)
    }

    /// Switches to the spare address, which takes effect when the broker next starts.
    pub(crate) fn change_address(&mut self) {
        self.addresses.reverse();
    }

    /// Returns the current address for clients.
    pub(crate) fn address(&self) -> &str {
        &self.addresses[0]
    }

    /// Returns a `Command` that runs the same `tidelog` binary as this broker.
    pub(crate) fn command(&self) -> Command {
        Command::new(&self.program)
    }

    /// Makes the last remaining broker the only voter of its cluster. The broker has to be stopped.
    pub(crate) fn recover(&self) -> io::Result<()> {
        let mut command = self.command();
        command.args(["cluster", "recover", "--accept-loss", "--data-dir"]).arg(&self.data_dir);
        succeed(&mut command)
    }

    /// Starts the process, and waits until it is ready.
    pub(crate) fn start(&mut self) -> io::Result<()> {
        let started = BrokerProcess::start(&mut self.serve()?);
        self.child = Some(started.map_err(|error| io::Error::other(format!("broker {}: {error}", self.id)))?.process);
        Ok(())
    }

    /// Kills the process if it runs, and starts a new one. Does not wait, since the cluster may lack a majority.
    pub(crate) fn respawn(&mut self) -> io::Result<()> {
        self.kill()?;
        self.child = Some(Process(self.serve()?.stdout(Stdio::null()).spawn()?));
        Ok(())
    }

    fn serve(&self) -> io::Result<Command> {
        let Self { id, rack, .. } = self;
        let address = self.address();
        let configs =
            format!("node_id={id} listen={address} rack={rack} allow_link_cuts=true cleanup_interval_ms=1000");
        let mut command = serve(self.command(), &self.data_dir, &configs);
        command.args(self.join.iter().flat_map(|join| ["--join", join])).stderr(self.log.try_clone()?);
        if let Some(config) = &self.config {
            command.arg("--config").arg(config);
        }
        command.envs(&self.environment);
        Ok(command)
    }

    /// Kills the process, and waits for it to exit.
    pub(crate) fn kill(&mut self) -> io::Result<()> {
        self.child.take().map_or(Ok(()), |mut child| child.0.kill())
    }

    /// Requests a clean shutdown, and waits for the process to exit.
    pub(crate) fn shut_down(&mut self) -> io::Result<()> {
        self.signal(Signal::TERM)?;
        self.child.take().map_or(Ok(()), |mut child| child.0.wait().map(drop))
    }

    /// Kills the process and deletes the data directory.
    pub(crate) fn lose_data(&mut self) -> io::Result<()> {
        self.kill()?;
        std::fs::remove_dir_all(&self.data_dir)
    }

    /// Returns whether the process exited unexpectedly.
    pub(crate) fn has_ended(&mut self) -> bool {
        self.child.as_mut().is_some_and(|child| !matches!(child.0.try_wait(), Ok(None)))
    }

    /// Pauses the process with SIGSTOP.
    pub(crate) fn pause(&self) -> io::Result<()> {
        self.signal(Signal::STOP)
    }

    /// Resumes the paused process with SIGCONT.
    pub(crate) fn resume(&self) -> io::Result<()> {
        self.signal(Signal::CONT)
    }

    /// Returns the id of the running process.
    pub(crate) fn pid(&self) -> io::Result<Pid> {
        let pid = self.child.as_ref().map(|child| Pid::from_child(&child.0));
        pid.ok_or(io::ErrorKind::NotFound.into())
    }

    pub(crate) fn signal(&self, signal: Signal) -> io::Result<()> {
        Ok(kill_process(self.pid()?, signal)?)
    }
}

/// Returns the addresses with this port and the next one.
fn addresses(port: u16) -> [String; 2] {
    [0, 1].map(|next| format!("127.0.0.1:{}", u32::from(port) + next))
}

/// Runs a command and checks that it succeeds.
pub(crate) fn succeed(command: &mut Command) -> io::Result<()> {
    let output = command.output()?;
    let printed =
        [&output.stdout, &output.stderr].map(|printed| String::from_utf8_lossy(printed).into_owned()).concat();
    if output.status.success() {
        Ok(())
    } else {
        Err(io::Error::other(format!("{command:?}: {}: {printed}", output.status)))
    }
}
