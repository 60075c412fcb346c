//! Applies changes of users, roles, tokens and access settings.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use tidelog_proto::ids::BrokerId;
use tidelog_proto::security::scram::Verifier;
use tidelog_proto::security::{
    AccessMode, Effect, Grantee, JWT_PREFIX, Name, Operation, Resource, Rule, is_jwt_subject,
};

use super::{
    JoinToken, Role, SUBJECT_PREFIX, Security, SecurityCommand, SecurityError, Token, User, UserChange, admin,
    built_in_roles,
};
use crate::metadata::Broker;

/// The maximum length of the name of a certificate, in bytes.
const CERTIFICATE_NAME_BYTES_MAX: usize = 256;

/// The maximum number of ended sessions that are stored for one user.
const ENDED_SESSIONS_MAX: usize = 16;

impl Security {
    /// Returns the state after a command. `brokers` are the registered brokers.
    ///
    /// # Errors
    /// The command is rejected.
    pub(in crate::metadata) fn changed(
        &self,
        command: &SecurityCommand,
        brokers: &BTreeMap<BrokerId, Broker>,
    ) -> Result<Self, SecurityError> {
        let mut next = self.clone();
        next.change(command.clone(), brokers)?;
        if next != *self {
            next.version += 1;
            next.index_certificates();
            next.index_jwt_namesakes();
            next.check_limits()?;
        }
        Ok(next)
    }

    /// Returns the state with what it lacks of `part`. An existing user gains neither credentials nor rules.
    ///
    /// # Errors
    /// A role, a certificate name or a token exists with another meaning, or a limit is exceeded.
    pub(in crate::metadata) fn merged(&self, part: &Self) -> Result<Self, SecurityError> {
        let mut next = self.clone();
        next.common_rules.extend(part.common_rules.iter().cloned());
        next.default_quota = self.default_quota.or(part.default_quota);
        for (name, role) in &part.roles {
            match self.role(name) {
                Some(known) if known.rules == role.rules => {}
                Some(_) => return Err(SecurityError::RoleExists(name.clone())),
                None => drop(next.roles.insert(name.clone(), Arc::clone(role))),
            }
        }
        let is_new = |name: &Name| part.users.contains_key(name) && !self.users.contains_key(name);
        for (name, user) in part.users.iter().filter(|(name, _)| is_new(name)) {
            next.check_roles(&user.roles)?;
            if let Some(other) = user.certificate_names.iter().find_map(|name| self.certificates.get(name)) {
                return Err(SecurityError::CertificateTaken(other.clone()));
            }
            // The clusters may share their secret, and a session that has ended there must not become valid here.
            next.version = self.version.max(part.version);
            let user = User { generation: next.version.saturating_add(1), ..User::clone(user) };
            next.users.insert(name.clone(), Arc::new(user));
        }
        for (id, token) in part.tokens.iter().filter(|(_, token)| is_new(&token.user)) {
            if next.tokens.insert(*id, Arc::clone(token)).is_some() {
                return Err(SecurityError::TokenExists(*id));
            }
        }
        if next != *self {
            next.version = next.version.saturating_add(1);
            next.index_certificates();
            next.index_jwt_namesakes();
            next.check_limits()?;
        }
        Ok(next)
    }

    fn change(&mut self, command: SecurityCommand, brokers: &BTreeMap<BrokerId, Broker>) -> Result<(), SecurityError> {
        match command {
            SecurityCommand::Initialize { verifiers } if brokers.is_empty() => {
                self.put_admin(admin(), verifiers);
                self.mode = AccessMode::Login;
                self.brokers_authenticate = true;
            }
            SecurityCommand::Initialize { .. } => {}
            SecurityCommand::Recover { name, verifiers, now_ms } => {
                self.put_admin(name, verifiers);
                self.recovered_ms = Some(now_ms);
            }
            SecurityCommand::CreateUser { name, .. } if self.users.contains_key(&name) => {
                return Err(SecurityError::UserExists(name));
            }
            SecurityCommand::CreateUser { name, roles, verifiers } => {
                self.check_roles(&roles)?;
                let user = User { roles, verifiers, enabled: true, generation: self.version + 1, ..User::default() };
                self.users.insert(name, Arc::new(user));
            }
            SecurityCommand::AlterUser(change) => self.alter_user(change)?,
            SecurityCommand::DeleteUser { name } => {
                self.tokens.retain(|_, token| token.user != name);
                self.users.remove(&name).ok_or(SecurityError::UnknownUser(name))?;
            }
            SecurityCommand::CreateRole { name, .. } if self.role(&name).is_some() => {
                return Err(SecurityError::RoleExists(name));
            }
            SecurityCommand::CreateRole { name, rules } => drop(self.roles.insert(name, Arc::new(Role { rules }))),
            SecurityCommand::DeleteRole { name } => {
                self.rules_mut(&Grantee::Role(name.clone()))?;
                self.roles.remove(&name);
                for user in self.users.values_mut().filter(|user| user.roles.contains(&name)) {
                    Arc::make_mut(user).roles.remove(&name);
                }
            }
            SecurityCommand::ChangeRules { grantee, add, remove } => {
                let rules = self.rules_mut(&grantee)?;
                rules.retain(|rule| !remove.contains(rule));
                rules.extend(add);
            }
            SecurityCommand::CreateToken { id, token, now_ms } => self.create_token(id, token, now_ms)?,
            SecurityCommand::DeleteToken { id } => {
                drop(self.tokens.remove(&id).ok_or(SecurityError::UnknownToken(id))?);
            }
            SecurityCommand::CreateJoinToken { id, broker_id, expires_ms, now_ms } => {
                self.join_tokens.retain(|_, token| token.expires_ms > now_ms);
                self.join_tokens.entry(id).or_insert(JoinToken { broker_id, expires_ms });
            }
            SecurityCommand::RedeemJoinToken { id, broker_id, now_ms } => {
                let is_free = brokers.get(&broker_id).is_none_or(|broker| broker.is_replaced);
                let token = self.join_tokens.get_mut(&id).filter(|token| is_free && token.expires_ms > now_ms);
                let token = token.filter(|token| token.broker_id.is_none_or(|meant| meant == broker_id));
                token.ok_or(SecurityError::JoinToken)?.broker_id = Some(broker_id);
            }
            SecurityCommand::SetAccess { mode, brokers_authenticate } => {
                self.mode = mode.unwrap_or(self.mode);
                self.brokers_authenticate = brokers_authenticate.unwrap_or(self.brokers_authenticate);
                if self.mode == AccessMode::Login && !self.brokers_authenticate {
                    return Err(SecurityError::LoginNeedsSecret);
                }
            }
            SecurityCommand::SetQuota { user: Some(name), quota } => self.user_mut(&name)?.quota = quota,
            SecurityCommand::SetQuota { user: None, quota } => self.default_quota = quota,
            SecurityCommand::EndSession { name, expires_ms, now_ms } => self.end_session(&name, expires_ms, now_ms)?,
            SecurityCommand::DeletePassword { name } => {
                self.alter_user(UserChange { end_sessions: true, ..UserChange::new(name.clone()) })?;
                self.user_mut(&name)?.verifiers.clear();
            }
        }
        Ok(())
    }

    fn end_session(&mut self, name: &Name, expires_ms: i64, now_ms: i64) -> Result<(), SecurityError> {
        let generation = self.version + 1;
        let user = self.user_mut(name)?;
        user.ended_sessions.retain(|ended_ms| *ended_ms > now_ms && *ended_ms != expires_ms);
        user.ended_sessions.push(expires_ms);
        if user.ended_sessions.len() > ENDED_SESSIONS_MAX {
            user.generation = generation;
            user.ended_sessions = Vec::new();
        }
        Ok(())
    }

    fn put_admin(&mut self, name: Name, verifiers: Vec<Verifier>) {
        let denies =
            |rule: &Rule, operation| rule.effect == Effect::Deny && rule.applies(operation, Resource::Security);
        let locks_out = |rule: &Rule| denies(rule, Operation::Alter) || denies(rule, Operation::Describe);
        self.common_rules.retain(|rule| !locks_out(rule));
        self.tokens.retain(|_, token| token.user != name);
        let user = Arc::make_mut(self.users.entry(name).or_default());
        user.roles = [admin()].into();
        user.rules = BTreeSet::new();
        user.certificate_names = BTreeSet::new();
        user.verifiers = verifiers;
        user.enabled = true;
        user.generation = self.version + 1;
    }

    fn alter_user(&mut self, change: UserChange) -> Result<(), SecurityError> {
        self.check_roles(&change.add_roles)?;
        for name in &change.add_certificate_names {
            let is_dns = name.strip_prefix("dns:").is_some_and(|host| *host == host.to_ascii_lowercase());
            let is_text = name.bytes().all(|byte| byte.is_ascii_graphic());
            if let Some(subject) = name.strip_prefix(JWT_PREFIX) {
                is_jwt_subject(subject).then_some(()).ok_or(SecurityError::JwtSubject)?;
            } else if let Some(subject) = name.strip_prefix(SUBJECT_PREFIX) {
                let is_valid = (1..=CERTIFICATE_NAME_BYTES_MAX).contains(&subject.len());
                (is_valid && !subject.contains(char::is_control))
                    .then_some(())
                    .ok_or(SecurityError::CertificateName)?;
            } else if !(is_dns || name.starts_with("uri:"))
                || !is_text
                || !(5..=CERTIFICATE_NAME_BYTES_MAX).contains(&name.len())
            {
                return Err(SecurityError::CertificateName);
            }
            if let Some(other) = self.certificates.get(name).filter(|other| **other != change.name) {
                return Err(SecurityError::CertificateTaken(other.clone()));
            }
        }
        let generation = self.version + 1;
        let user = self.user_mut(&change.name)?;
        if change.end_sessions || change.enabled == Some(false) || !change.verifiers.is_empty() {
            user.generation = generation;
        }
        if !change.verifiers.is_empty() {
            user.verifiers = change.verifiers;
        }
        user.enabled = change.enabled.unwrap_or(user.enabled);
        user.roles = &(&user.roles - &change.remove_roles) | &change.add_roles;
        user.certificate_names =
            &(&user.certificate_names - &change.remove_certificate_names) | &change.add_certificate_names;
        Ok(())
    }

    fn create_token(&mut self, id: u64, token: Token, now_ms: i64) -> Result<(), SecurityError> {
        let user = self.users.get(&token.user).ok_or_else(|| SecurityError::UnknownUser(token.user.clone()))?;
        if let Some(role) = token.roles.difference(&user.roles).next() {
            return Err(SecurityError::RoleNotHeld { user: token.user.clone(), role: role.clone() });
        }
        self.tokens.retain(|_, token| token.expires_ms > now_ms);
        self.tokens.insert(id, Arc::new(token)).map_or(Ok(()), |_| Err(SecurityError::TokenExists(id)))
    }

    fn user_mut(&mut self, name: &Name) -> Result<&mut User, SecurityError> {
        self.users.get_mut(name).map(Arc::make_mut).ok_or_else(|| SecurityError::UnknownUser(name.clone()))
    }

    fn rules_mut(&mut self, grantee: &Grantee) -> Result<&mut BTreeSet<Rule>, SecurityError> {
        match grantee {
            _ if grantee.is_all_users() => Ok(&mut self.common_rules),
            Grantee::User(name) => Ok(&mut self.user_mut(name)?.rules),
            Grantee::Role(name) if built_in_roles().contains_key(name) => Err(SecurityError::BuiltIn(name.clone())),
            Grantee::Role(name) => {
                let role = self.roles.get_mut(name).ok_or_else(|| SecurityError::UnknownRole(name.clone()))?;
                Ok(&mut Arc::make_mut(role).rules)
            }
        }
    }

    pub(super) fn check_roles(&self, roles: &BTreeSet<Name>) -> Result<(), SecurityError> {
        let unknown = roles.iter().find(|role| self.role(role).is_none());
        unknown.map_or(Ok(()), |role| Err(SecurityError::UnknownRole(role.clone())))
    }

    /// Checks the limits, which keep the encoded state below 20 MB and each list below the size of a response.
    pub(super) fn check_limits(&self) -> Result<(), SecurityError> {
        let users = || self.users.values();
        let tokens = || self.tokens.values();
        let rules = users().map(|user| user.rules.len()).chain(self.roles.values().map(|role| role.rules.len()));
        let held = users().map(|user| user.roles.len()).chain(tokens().map(|token| token.roles.len()));
        let mut tokens_by_user = HashMap::<&Name, usize>::new();
        tokens().for_each(|token| *tokens_by_user.entry(&token.user).or_default() += 1);
        let limits = [
            ("users", 10_000, self.users.len()),
            ("roles", 1000, self.roles.len()),
            ("rules", 10_000, rules.sum::<usize>() + self.common_rules.len()),
            ("roles of all users and tokens together", 30_000, held.sum()),
            ("verifiers of a password", 2, users().map(|user| user.verifiers.len()).max().unwrap_or(0)),
            ("certificate names and JWT subjects", 5000, self.certificates.len()),
            ("tokens", 20_000, self.tokens.len()),
            ("tokens of one user", 100, tokens_by_user.into_values().max().unwrap_or(0)),
            (
                "bytes in the description of a token",
                128,
                tokens().map(|token| token.description.len()).max().unwrap_or(0),
            ),
            ("join tokens", 1000, self.join_tokens.len()),
        ];
        let passed = limits.into_iter().find(|(_, allowed, actual)| actual > allowed);
        passed.map_or(Ok(()), |(what, allowed, _)| Err(SecurityError::Limit { what, allowed }))
    }
}
