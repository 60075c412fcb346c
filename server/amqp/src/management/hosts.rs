//! The calls for virtual hosts, and for their policies and connections.

use std::sync::Arc;

use serde_json::json;
use tidelog_broker::access::permission::{AlterCluster, AlterGroup, DeleteGroup, DeleteTopic, ReadGroup, ReadTopic};

use super::{Call, Reply};
use crate::definitions::export::virtual_hosts;
use crate::definitions::objects::{json_of, read_policy, read_virtual_host};
use crate::hub::virtual_hosts::MayManage;
use crate::session::rights::{on_queue, on_topic};
use crate::topology::entry::{Declared, Entry, Kind, id_of_key};
use crate::topology::names;
use crate::wire::fault::{Result, ensure, fault};
use crate::wire::method::Method;

impl Call<'_> {
    pub(super) fn list_virtual_hosts(&self) -> Reply {
        let hosts = virtual_hosts(&self.hub.log.topology());
        let admitted =
            hosts.values().filter(|host| self.hub.virtual_hosts.is_admitted(self.rights, &host.virtual_host));
        Reply::of(&admitted.map(json_of).collect())
    }

    pub(super) fn show_virtual_host(&self, name: &str) -> Result<Reply> {
        self.check_exists(name)?;
        let created = self.hub.log.topology().virtual_host(name).map(|host| json_of(host));
        Ok(Reply::of(&created.unwrap_or_else(|| json_of(&Kind::VirtualHost.named(name, "")))))
    }

    pub(super) async fn put_virtual_host(&self, name: &str) -> Result<Reply> {
        self.hub.virtual_hosts.admit(self.rights, name)?;
        let host = read_virtual_host(name, &mut self.fields()?)?;
        let is_new = !self.hub.virtual_hosts.has_virtual_host(name);
        // Applications repeat this call at each start, so a call that changes nothing needs no permission to manage the
        // virtual host.
        if is_new || !host.arguments.is_empty() {
            self.hub.virtual_hosts.put_virtual_host(&self.may_manage(name)?, host).await?;
        }
        Ok(Reply::put(is_new))
    }

    pub(super) async fn delete_virtual_host(&self, name: &str) -> Result<Reply> {
        let permit = self.may_manage(name)?;
        ensure!(self.hub.virtual_hosts.has_virtual_host(name), NotFound, "no vhost '{name}'");
        if self.hub.log.entries_in(name, Kind::Policy).iter().any(|policy| policy.is_operator) {
            self.access.permit::<AlterCluster>(())?;
        }
        self.hub.connections.close_virtual_host(&permit, name).await?;
        self.hub.imports.abandon_import(&permit, name).await?;
        for queue in self.hub.log.entries_in(name, Kind::Queue) {
            if !queue.exclusive && !queue.has_ended() {
                let method =
                    Method::QueueDelete { name: queue.name.clone(), if_unused: false, if_empty: false, no_wait: false };
                self.run(name, method).await?;
            }
        }
        self.hub.virtual_hosts.remove_virtual_host(&permit, name).await?;
        Ok(Reply::DONE)
    }

    pub(super) async fn set_importing(&self, virtual_host: &str, is_importing: bool) -> Result<Reply> {
        let permit = self.may_manage(virtual_host)?;
        self.open(virtual_host).await?;
        let mut fields = self.fields()?;
        let fingerprint = fields.name("fingerprint")?.unwrap_or_default();
        if is_importing {
            let replaced = fields.text("replace")?;
            let replaced: Vec<_> = replaced.iter().flat_map(|list| list.split(',')).collect();
            self.hub.imports.begin_import(&permit, virtual_host, &fingerprint, &replaced).await?;
            return Ok(Reply::DONE);
        }
        let skips_unbound = fields.flag("skip_unbound")?.unwrap_or_default();
        let reasons = self.hub.imports.end_import(&permit, virtual_host, &fingerprint, skips_unbound).await?;
        Ok(if reasons.is_empty() { Reply::DONE } else { Reply::of(&json!({ "still_waiting": reasons })) })
    }

    pub(super) fn list_policies(&self, virtual_host: Option<&str>, is_operator: bool) -> Result<Reply> {
        virtual_host.map(|host| self.check_sees_all(host)).transpose()?;
        let mut policies: Vec<_> = self.hub.log.topology().all(Kind::Policy).cloned().collect();
        policies.retain(|it| it.is_operator == is_operator);
        policies.retain(|it| virtual_host.map_or_else(|| self.sees_all(&it.virtual_host), |host| it.is_in(host)));
        Ok(Reply::of(&policies.iter().map(|policy| json_of(policy)).collect()))
    }

    pub(super) fn show_policy(&self, named: &Entry) -> Result<Reply> {
        self.check_sees_all(&named.virtual_host)?;
        self.policy(named).map(|policy| Reply::of(&json_of(&policy)))
    }

    pub(super) async fn put_policy(&self, named: Entry) -> Result<Reply> {
        let permit = self.may_change(&named)?;
        self.check_exists(&named.virtual_host)?;
        let is_new = self.policy(&named).is_err();
        let policy = read_policy(named.clone(), &mut self.fields()?)?;
        self.hub.policies.put_policies(&permit, &named.virtual_host, vec![policy]).await?;
        Ok(Reply::put(is_new))
    }

    /// Sets several policies in one step.
    pub(super) async fn put_policies(&self, virtual_host: &str) -> Result<Reply> {
        let permit = self.may_manage(virtual_host)?;
        self.open(virtual_host).await?;
        let mut policies = Vec::new();
        for mut fields in self.fields()?.objects("policies")? {
            let name = fields.required_name("name")?;
            ensure!(!name.is_empty(), PreconditionFailed, "the name of a policy is empty");
            let is_operator = fields.flag("operator")?.unwrap_or(false);
            policies.push(read_policy(Entry { is_operator, ..Kind::Policy.named(virtual_host, &name) }, &mut fields)?);
        }
        let count_max = Kind::Policy.limit().count;
        ensure!(policies.len() <= count_max, PreconditionFailed, "a call can set at most {count_max} policies");
        if policies.iter().any(|policy| policy.is_operator) {
            self.access.permit::<AlterCluster>(())?;
        }
        self.hub.policies.put_policies(&permit, virtual_host, policies).await?;
        Ok(Reply::DONE)
    }

    /// Puts a restored queue under policies. A policy can redirect its messages or delete it, so the caller needs those
    /// permissions for the queue and its dead letters by name, not only through the virtual host.
    pub(super) async fn entrust(&self, virtual_host: &str, name: &str) -> Result<Reply> {
        let permit = self.may_manage(virtual_host)?;
        let wanted = Kind::Queue.named(virtual_host, name);
        let queue = self.hub.log.known(&wanted).ok_or_else(|| fault!(NotFound, "no {wanted}"))?;
        for native in [queue.native.clone(), names::dead_letters(&queue.native)] {
            on_queue::<ReadGroup>(&self.access, &native)?;
            on_queue::<AlterGroup>(&self.access, &native)?;
            on_queue::<DeleteGroup>(&self.access, &native)?;
            let topic = self.hub.cluster.topic_of(native);
            on_topic::<ReadTopic>(&self.access, &topic)?;
            on_topic::<DeleteTopic>(&self.access, &topic)?;
        }
        self.hub.policies.entrust(&permit, queue).await?;
        Ok(Reply::DONE)
    }

    pub(super) async fn delete_policy(&self, named: &Entry) -> Result<Reply> {
        let permit = self.may_change(named)?;
        let policy = self.policy(named)?;
        self.hub.policies.delete_policy(&permit, &policy).await?;
        Ok(Reply::DONE)
    }

    pub(super) async fn close_connection(&self, id: &str) -> Result<Reply> {
        let found = id_of_key(id.as_bytes()).and_then(|id| self.hub.log.topology().get(id).cloned());
        let Some(connection) = found.filter(|entry| entry.kind() == Kind::Connection) else {
            return Err(fault!(NotFound, "no connection has the ID '{id}'; see: tidelog amqp connection list"));
        };
        let permit = self.may_manage(&connection.virtual_host)?;
        let reason = self.fields()?.text("reason")?.unwrap_or_else(|| "closed by an operator".to_owned());
        self.hub.connections.close_connections(&permit, &[connection.id], &reason).await?;
        Ok(Reply::DONE)
    }

    fn policy(&self, named: &Entry) -> Result<Arc<Declared>> {
        self.hub.log.topology().get(named.named_id()).cloned().ok_or_else(|| fault!(NotFound, "no {named}"))
    }

    fn may_manage(&self, virtual_host: &str) -> Result<MayManage> {
        self.hub.virtual_hosts.admit(self.rights, virtual_host)?;
        self.hub.virtual_hosts.may_manage(&self.access, virtual_host)
    }

    /// Authorizes a change of a policy. An operator policy limits the owner of a virtual host, so it also needs the
    /// permission to alter the cluster.
    fn may_change(&self, policy: &Entry) -> Result<MayManage> {
        if policy.is_operator {
            self.access.permit::<AlterCluster>(())?;
        }
        self.may_manage(&policy.virtual_host)
    }

    /// Checks whether the caller may describe queues of any name in a virtual host.
    fn sees_all(&self, virtual_host: &str) -> bool {
        let any_name = format!("{}*", names::prefix(virtual_host));
        self.hub.virtual_hosts.is_admitted(self.rights, virtual_host)
            && self.access.in_virtual_host(virtual_host).sees_group(&any_name)
    }

    fn check_sees_all(&self, virtual_host: &str) -> Result<()> {
        self.check_exists(virtual_host)?;
        ensure!(
            self.sees_all(virtual_host),
            AccessRefused,
            "policies need the permission describe on vhost:{virtual_host}"
        );
        Ok(())
    }
}
