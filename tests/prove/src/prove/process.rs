//! The program, the ports and the configs with which `prove` starts brokers.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::Command;

use tidelog_client::Client;
use tidelog_prove::rack;
use tidelog_testkit::{Broker, Cluster, Program};

use crate::disk::Disk;

/// How to start the brokers of a new cluster.
pub(crate) struct Launch {
    pub(crate) program: PathBuf,
    /// The first port of the first broker. With `None`, each broker gets random ports.
    pub(crate) first_port: Option<u16>,
}

impl Launch {
    /// Prepares a broker, which logs to `{id}.log` in `dir`. IDs start at 1.
    pub(crate) fn prepare(&self, id: u32, dir: &Path, data_dir: &Path) -> Broker {
        let port = match self.first_port {
            Some(first) => u32::from(first) + 2 * (id - 1),
            // Below the ephemeral range, no outgoing connection takes the port during a restart.
            None => 20_000 + 2 * u32::from(fastrand::u16(..6_000)),
        };
        // The brokers inherit the variables of this process, so that its user can set configs and the log level.
        let program = Program { path: self.program.clone(), command: |path| Command::new(path) };

        let mut broker = Broker::new(&program, id, data_dir, &format!("127.0.0.1:{port}"));
        broker.set_spare_address(&format!("127.0.0.1:{}", port + 1));
        broker.set_log(Some(dir.join(format!("{id}.log"))));
        broker.set_configs(&format!("rack={} allow_link_cuts=true cleanup_interval_ms=1000", rack(id)));
        broker
    }

    /// Starts `count` brokers. The Nth broker keeps its data on the Nth of `disks`, if there is such a disk.
    pub(crate) async fn start(
        &self,
        count: u32,
        dir: &Path,
        disks: &[Disk],
    ) -> Result<(Cluster, Client), Box<dyn Error>> {
        let prepare = |(place, id): (usize, u32)| {
            let data_dir = disks.get(place).map_or_else(|| dir.join(id.to_string()), |disk| disk.path.join("data"));
            self.prepare(id, dir, &data_dir)
        };
        let mut brokers: Cluster = (1..=count).enumerate().map(prepare).collect();
        brokers.form()?;

        let client = Client::connect(brokers.bootstrap_with_spares()).await?;
        Ok((brokers, client))
    }
}
