//! Runs two releases in one cluster under load: a rolling restart, a rollback, and the upgrade.

use std::path::Path;
use std::time::Duration;

use rustix::process::Signal;
use tidelog_prove::{Accounts, persist, until};
use tidelog_state::metadata::ClusterVersion;
use tokio::time::sleep;

use super::{Outcome, Run};

/// How long each mix of releases serves the load.
const STEP_TIME: Duration = Duration::from_secs(3);

impl Run {
    pub(super) async fn upgrade(&mut self, release: &Path, newest: &Path) -> Outcome {
        let admin = self.cluster.client.admin();
        let released_version = persist("the version", || admin.describe_cluster()).await?.cluster_version;
        let first = self.open(0).await?;
        self.roll(&first, newest).await?;
        self.roll(&first, release).await?;
        self.close(first, None).await?;

        let second = self.open(1).await?;
        self.roll(&second, newest).await?;
        let before = persist("the version", || admin.describe_cluster()).await?;
        if before.cluster_version != released_version {
            return Err("the cluster version has changed without an upgrade".into());
        }
        let producer = self.load.renew(&second, &self.cluster.login).await?;
        let upgraded = async {
            let version = persist("the upgrade", || admin.upgrade_cluster()).await?.version;
            println!("upgraded from cluster version {released_version} to {version}");
            sleep(STEP_TIME).await;
            // The release has the newest version already, until a feature needs a higher one.
            let is_newest = version == ClusterVersion::NEWEST.get();
            if is_newest { Ok(()) } else { Err("the upgrade has not reached the newest version".into()) }
        };
        self.load.during(&second, &producer, upgraded).await?;
        self.roll(&second, newest).await?;
        self.close(second, None).await
    }

    /// Restarts one broker after the other with a program, and makes it a leader. The second one is killed, so that the
    /// program also recovers the files of its predecessor.
    async fn roll(&mut self, accounts: &Accounts, program: &Path) -> Outcome {
        let Self { cluster, load, recorder, begun, .. } = self;
        for (place, id) in cluster.ids().into_iter().enumerate() {
            let producer = load.renew(accounts, &cluster.login).await?;
            println!("{:5} s: broker {id} restarts with {}", begun.elapsed().as_secs(), program.display());
            recorder.fault("restart", "begun");
            let restarted = async {
                let broker = &mut cluster.machines[place].broker;
                broker.signal(if place == 1 { Signal::KILL } else { Signal::TERM })?;
                until("the broker exits", async || broker.has_exited().then_some(())).await;
                broker.set_program(program);
                broker.spawn()?;
                cluster.recover(accounts).await?;
                accounts.lead(&[id]).await;
                sleep(STEP_TIME).await;
                Ok(())
            };
            load.during(accounts, &producer, restarted).await?;
            recorder.fault("restart", "healed");
        }
        Ok(())
    }
}
