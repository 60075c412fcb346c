//! Raises an old cluster version before the broker opens a partition.
//!
//! All other code of the broker may therefore assume [`LOWEST`]. Only the state machine of the metadata still checks
//! lower versions, because old logs hold commands that it has refused.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use tidelog_proto::ids::BrokerId;
use tidelog_proto::security::{Effect, Name, Operation, Resource, Rule};
use tidelog_raft::ProposeError;
use tidelog_raft::metadata::security::{Roles, Security};
use tidelog_raft::metadata::{ClusterVersion, KafkaConfig, MetadataCommand, MetadataState};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::JOIN_LOG_INTERVAL;
use super::find_cluster::JOIN_RETRY;
use super::start_error::StartError;
use crate::config::BrokerConfig;
use crate::replicas::Node;

/// The lowest version at which a broker serves. It is that of the previous release, not the newest, so that a rollback to
/// that release stays possible.
const LOWEST: ClusterVersion = ClusterVersion::FIFTH;

/// How long the first write of the lost time may take before the broker reports that it waits.
const STORE_TIME: Duration = Duration::from_secs(2);

/// The pause after a failed proposal.
const PROPOSAL_RETRY: Duration = Duration::from_secs(1);

/// Why the version cannot be raised now.
#[derive(Debug, PartialEq, Eq)]
enum Obstacle {
    /// These brokers have last registered with an older release.
    OldBrokers(Vec<BrokerId>),
    /// These users and roles would gain the right to export the hashes of passwords and tokens.
    SecretReaders(BTreeSet<String>),
    /// A broker creates its first list of lost time only below [`LOWEST`]. Without one, all the past would count as lost,
    /// and every retention would start again.
    LostTimeUnstored,
}

/// Waits until the cluster has at least version [`LOWEST`], and raises it as soon as nothing stands in the way. The broker
/// must be registered.
///
/// # Errors
/// The cluster rejects this broker.
pub(super) async fn run(node: &Node, mut is_lost_time_stored: watch::Receiver<bool>) -> Result<(), StartError> {
    let current = || node.metadata.state().borrow().clone();
    let Some(from) = current().cluster_version().filter(|version| *version < LOWEST) else { return Ok(()) };
    drop(timeout(STORE_TIME, is_lost_time_stored.wait_for(|is_stored| *is_stored)).await);

    let mut logged: Option<(Obstacle, Instant)> = None;
    let mut state = current();
    while state.cluster_version() < Some(LOWEST) {
        let obstacle = obstacle(&state, &node.config, *is_lost_time_stored.borrow());
        if let Some(obstacle) = obstacle {
            node.is_blocked.send_replace(true);
            if logged.as_ref().is_none_or(|(last, at)| *last != obstacle || at.elapsed() >= JOIN_LOG_INTERVAL) {
                tracing::warn!(%from, to = %LOWEST, "no partition opens until the cluster version is raised: {obstacle}");
                logged = Some((obstacle, Instant::now()));
            }
            sleep(JOIN_RETRY).await;
        } else {
            propose(node).await?;
        }
        state = current();
    }

    node.is_blocked.send_replace(false);
    tracing::info!(%from, to = %LOWEST, "cluster version raised");
    log_consequences(&state);
    Ok(())
}

/// Makes one attempt. A refusal is not final: a broker may have gone back to its old release since the last check.
async fn propose(node: &Node) -> Result<(), StartError> {
    let Err(error) = node.metadata.propose(&MetadataCommand::SetClusterVersion { cluster_version: LOWEST }).await
    else {
        return Ok(());
    };
    if matches!(error, ProposeError::Unwelcome(_)) {
        return Err(StartError::Register(error));
    }
    tracing::warn!(%error, "failed to raise the cluster version, will retry");
    sleep(PROPOSAL_RETRY).await;
    Ok(())
}

fn obstacle(state: &MetadataState, config: &BrokerConfig, is_lost_time_stored: bool) -> Option<Obstacle> {
    // The rights come first, so that an operator can withdraw them while the other brokers still serve.
    let mut readers = secret_readers(state.security());
    for accepted in config.accept_secret_readers.iter().flat_map(|names| names.split(',')) {
        // `tidelog acl list` prints a user with this prefix.
        readers.remove(accepted.trim().trim_start_matches("user:"));
    }
    if !readers.is_empty() {
        return Some(Obstacle::SecretReaders(readers));
    }

    let old = state.brokers().filter(|(_, broker)| broker.cluster_version_max < LOWEST);
    let old: Vec<_> = old.map(|(id, _)| id).collect();
    if !old.is_empty() {
        return Some(Obstacle::OldBrokers(old));
    }
    (!is_lost_time_stored).then_some(Obstacle::LostTimeUnstored)
}

/// Names the users and roles that may `read` on `security`, which has no effect below version 5. It leaves out those that
/// may also `alter` it, because they can already take over every user.
fn secret_readers(security: &Security) -> BTreeSet<String> {
    let only_reads = |user: &Name, roles: &Roles| {
        let may = |operation| {
            let decision = security.decide(user, roles, operation, Resource::Security);
            decision.is_some_and(|decision| decision.rule.effect == Effect::Allow)
        };
        may(Operation::Read) && !may(Operation::Alter)
    };
    let users = security.users.keys().filter(|user| only_reads(user, &Roles::Own));
    let mut readers: BTreeSet<_> = users.map(Name::to_string).collect();

    // A token may have only some of the roles of its user.
    let limited = security.tokens.values().filter(|token| !token.roles.is_empty());
    let tokens = limited.filter(|token| only_reads(&token.user, &Roles::Only(token.roles.clone())));
    readers.extend(tokens.map(|token| token.user.to_string()));

    // A role counts even without a user, because any broker with the configs for JWTs can give it to a caller.
    let roles = security.roles.iter().map(|(name, role)| (format!("role:{name}"), &role.rules));
    let grantees: Vec<_> = roles.chain([("*".to_owned(), &security.common_rules)]).collect();
    let has = |rules: &BTreeSet<Rule>, effect, operation| {
        rules.iter().any(|rule| rule.effect == effect && rule.applies(operation, Resource::Security))
    };
    // A caller may have several roles, and a denial in one overrides the others.
    let is_alter_denied = grantees.iter().any(|(_, rules)| has(rules, Effect::Deny, Operation::Alter));
    for (name, rules) in grantees {
        let may_alter = !is_alter_denied && has(rules, Effect::Allow, Operation::Alter);
        if has(rules, Effect::Allow, Operation::Read) && !may_alter {
            readers.insert(name);
        }
    }
    readers
}

/// Logs who can export secrets from now on, and the topics on which a Kafka client has enabled tiered storage without
/// effect. The raise starts no upload.
fn log_consequences(state: &MetadataState) {
    for reader in secret_readers(state.security()) {
        tracing::warn!(reader, "read on security now allows exporting the hashes of passwords and tokens");
    }
    let Some(enable) = KafkaConfig::from_name("remote.storage.enable") else { return };
    for topic in state.topics().filter(|topic| !topic.configs.is_tiered()) {
        if topic.configs.kafka(enable).is_some_and(|value| value.eq_ignore_ascii_case("true")) {
            tracing::warn!(topic = %topic.name, "remote.storage.enable is stored without effect; set tiered=true");
        }
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OldBrokers(ids) => write!(
                f,
                "these brokers have last run a release before 0.5.0: {}. Stop all brokers, and start them with this \
                 release. To upgrade without a stop, start this broker with its previous release again, and install \
                 0.5.0 on all brokers first. If a data directory is lost, run tidelog cluster replace N, and start \
                 broker N with an empty directory; if most are lost, run tidelog cluster recover --all --accept-loss \
                 after that",
                Vec::from_iter(ids.iter().map(BrokerId::to_string)).join(", ")
            ),
            Self::SecretReaders(names) => {
                let names = Vec::from_iter(names.iter().map(String::as_str)).join(",");
                write!(
                    f,
                    "read on security would let {names} export the hashes of passwords and tokens. Find the rule with \
                     tidelog acl list, and withdraw it with tidelog acl remove NAME read security. To accept it \
                     instead, restart this broker with the names in a config: accept_secret_readers={names}"
                )
            }
            Self::LostTimeUnstored => f.write_str(
                "this broker has not stored the lost time, which needs a writable disk and a majority of the brokers. \
                 Start the other brokers. If a data directory is lost, run tidelog cluster replace N, and start broker \
                 N with an empty directory",
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use tidelog_proto::security::{Grantee, ResourcePattern};
    use tidelog_raft::metadata::RegisterBroker;
    use tidelog_raft::metadata::security::{SecurityCommand, Token};

    use super::*;
    use crate::config::Settings;
    use crate::testing::{apply, cluster, registration};

    fn config(values: &[(&str, &str)]) -> BrokerConfig {
        let mut settings = Settings::default();
        for (key, value) in [("data_dir", "data")].iter().chain(values) {
            settings.set_flag(key, value).unwrap();
        }
        BrokerConfig::new(&settings).unwrap()
    }

    fn name(text: &str) -> Name {
        Name::new(text).unwrap()
    }

    fn reading() -> BTreeSet<Rule> {
        [Rule { effect: Effect::Allow, resource: ResourcePattern::Security, operation: Operation::Read }].into()
    }

    fn user(user: &str, roles: &[&str]) -> SecurityCommand {
        let roles = roles.iter().copied().map(name).collect();
        SecurityCommand::CreateUser { name: name(user), roles, verifiers: Vec::new() }
    }

    /// Returns a cluster of version 4 in which the role `copier` may read on `security`.
    fn with_security(commands: Vec<SecurityCommand>) -> MetadataState {
        let mut state = cluster(ClusterVersion::FOURTH);
        let role = SecurityCommand::CreateRole { name: name("copier"), rules: reading() };
        for command in [role].into_iter().chain(commands) {
            apply(&mut state, &MetadataCommand::Security(command));
        }
        state
    }

    fn readers(names: &[&str]) -> Obstacle {
        Obstacle::SecretReaders(names.iter().map(ToString::to_string).collect())
    }

    #[test]
    fn the_raise_waits_for_each_old_broker_and_for_the_lost_time() {
        let mut state = cluster(ClusterVersion::FIRST);
        let old = RegisterBroker { cluster_version_max: ClusterVersion::FOURTH, ..registration(2, None) };
        for broker in [registration(1, None), old] {
            apply(&mut state, &MetadataCommand::RegisterBroker(broker));
        }
        assert_eq!(obstacle(&state, &config(&[]), true), Some(Obstacle::OldBrokers(vec![BrokerId::new(2)])));

        apply(
            &mut state,
            &MetadataCommand::RegisterBroker(RegisterBroker { boot_counter: 2, ..registration(2, None) }),
        );
        assert_eq!(obstacle(&state, &config(&[]), false), Some(Obstacle::LostTimeUnstored));
        assert_eq!(obstacle(&state, &config(&[]), true), None);
    }

    #[test]
    fn each_reader_of_secrets_must_be_accepted_by_name() {
        let grant =
            SecurityCommand::ChangeRules { grantee: Grantee::User(name("bob")), add: reading(), remove: [].into() };
        let state = with_security(vec![user("ana", &["copier"]), user("bob", &[]), grant, user("eve", &[])]);
        let accepting = |names| obstacle(&state, &config(&[("accept_secret_readers", names)]), true);
        assert_eq!(accepting("eve"), Some(readers(&["ana", "bob", "role:copier"])));
        assert_eq!(accepting("bob,role:copier"), Some(readers(&["ana"])));
        assert_eq!(accepting("ana, user:bob, role:copier"), None);
    }

    #[test]
    fn an_admin_gains_nothing_but_its_limited_token_does() {
        let admin = || user("ana", &["admin", "copier"]);
        let config = config(&[("accept_secret_readers", "role:copier")]);
        assert_eq!(obstacle(&with_security(vec![admin()]), &config, true), None);

        let roles = [name("copier")].into();
        let token = Token { user: name("ana"), hash: [7; 32], roles, expires_ms: 9, description: String::new() };
        let state = with_security(vec![admin(), SecurityCommand::CreateToken { id: 1, token, now_ms: 0 }]);
        assert_eq!(obstacle(&state, &config, true), Some(readers(&["ana"])));
    }

    #[test]
    fn rules_without_users_count_whatever_the_configs_of_this_broker_are() {
        let for_all = SecurityCommand::ChangeRules { grantee: Grantee::all_users(), add: reading(), remove: [].into() };
        assert_eq!(obstacle(&with_security(vec![for_all]), &config(&[]), true), Some(readers(&["*", "role:copier"])));
    }

    #[test]
    fn a_denial_of_alter_leaves_only_the_right_to_read() {
        let alter = |effect| Rule { effect, resource: ResourcePattern::Security, operation: Operation::Alter };
        let add = reading().into_iter().chain([alter(Effect::Allow), alter(Effect::Deny)]).collect();
        let for_all = SecurityCommand::ChangeRules { grantee: Grantee::all_users(), add, remove: [].into() };
        assert_eq!(obstacle(&with_security(vec![for_all]), &config(&[]), true), Some(readers(&["*", "role:copier"])));
    }
}
