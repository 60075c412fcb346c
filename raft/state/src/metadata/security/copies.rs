//! Takes over the logins of another cluster, at the promotion of its standby.
//!
//! Afterwards, this cluster lets in the same callers as its source did, with the same rights. A user that only this
//! cluster has is disabled: the source may have deleted it, and a switch back must not undo that.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidelog_proto::security::Name;

use super::{Security, SecurityError, Token, User, built_in_roles};

/// A part is full with this many users, roles, rules and tokens. Each has a few hundred bytes at most.
const ITEMS_PER_PART: usize = 500;

type Tokens = BTreeMap<u64, Arc<Token>>;

impl Security {
    /// Returns the users, roles, rules and the default quota of `source` that this cluster lacks, or has in another
    /// form. It leaves out the `spared` users.
    #[must_use]
    pub fn lacking(&self, source: &Self, spared: &BTreeSet<Name>) -> Self {
        let own_tokens = self.tokens_by_user();
        let source_tokens = source.tokens_by_user();
        let mut lacking = source.clone();
        lacking.users.retain(|name, user| {
            let is_same = self.users.get(name).is_some_and(|own| own.equals_without_sessions(user));
            !spared.contains(name) && (!is_same || own_tokens.get(name) != source_tokens.get(name))
        });
        lacking.tokens.retain(|_, token| lacking.users.contains_key(&token.user));
        lacking.roles.retain(|name, role| self.roles.get(name) != Some(role));
        lacking.common_rules.retain(|rule| !self.common_rules.contains(rule));
        lacking
    }

    /// Returns the enabled users, the roles, rules and the default quota that only this cluster has. It leaves out the
    /// `spared` users and their roles.
    #[must_use]
    pub fn surplus(&self, source: &Self, spared: &BTreeSet<Name>) -> Self {
        let spared_roles: BTreeSet<_> =
            spared.iter().filter_map(|name| self.users.get(name)).flat_map(|user| &user.roles).collect();
        let mut surplus = Self {
            users: self.users.clone(),
            roles: self.roles.clone(),
            common_rules: &self.common_rules - &source.common_rules,
            default_quota: self.default_quota.filter(|_| source.default_quota.is_none()),
            ..Self::default()
        };
        surplus.users.retain(|name, user| user.enabled && !spared.contains(name) && !source.users.contains_key(name));
        surplus.roles.retain(|name, _| !spared_roles.contains(name) && !source.roles.contains_key(name));
        surplus
    }

    /// Splits the settings into parts that fit a command. Users come last, so that none misses a rule that denies.
    #[must_use]
    pub fn parts(&self) -> Vec<Self> {
        let mut parts = Parts::default();
        for rule in &self.common_rules {
            parts.with_room(1).common_rules.insert(rule.clone());
        }
        for (name, role) in &self.roles {
            parts.with_room(1 + role.rules.len()).roles.insert(name.clone(), Arc::clone(role));
        }
        let mut tokens = self.tokens_by_user();
        for (name, user) in &self.users {
            let tokens = tokens.remove(name).unwrap_or_default();
            let part =
                parts.with_room(1 + user.rules.len() + user.roles.len() + user.certificate_names.len() + tokens.len());
            part.version = self.version;
            part.users.insert(name.clone(), Arc::clone(user));
            part.tokens.extend(tokens);
        }
        parts.last.default_quota = self.default_quota;
        parts.full.push(parts.last);
        parts.full
    }

    /// Returns the state with the users, tokens and roles of `part` in place of their namesakes, and with its rules.
    pub(in crate::metadata) fn replaced(&self, part: &Self) -> Result<Self, SecurityError> {
        let mut next = self.clone();
        next.common_rules.extend(part.common_rules.iter().cloned());
        next.default_quota = part.default_quota.or(self.default_quota);
        for (name, role) in &part.roles {
            if built_in_roles().contains_key(name) {
                return Err(SecurityError::BuiltIn(name.clone()));
            }
            next.roles.insert(name.clone(), Arc::clone(role));
        }
        // The clusters may share their secret, and a session that has ended there must not become valid here.
        next.version = self.version.max(part.version);
        for (name, user) in &part.users {
            next.check_roles(&user.roles)?;
            for certificate_name in &user.certificate_names {
                let holder = self.certificates.get(certificate_name).filter(|other| !part.users.contains_key(*other));
                if let Some(holder) = holder.and_then(|other| next.users.get_mut(other)) {
                    Arc::make_mut(holder).certificate_names.remove(certificate_name);
                }
            }
            let user = User { generation: next.version.saturating_add(1), ..User::clone(user) };
            next.users.insert(name.clone(), Arc::new(user));
        }
        next.tokens.retain(|_, token| !part.users.contains_key(&token.user));
        let tokens = part.tokens.iter().filter(|(_, token)| part.users.contains_key(&token.user));
        next.tokens.extend(tokens.map(|(id, token)| (*id, Arc::clone(token))));
        next.into_next_version()
    }

    /// Returns the state in which the users of `part` are disabled, and its roles, rules and default quota are gone.
    pub(in crate::metadata) fn withdrawn(&self, part: &Self) -> Result<Self, SecurityError> {
        let mut next = self.clone();
        next.common_rules.retain(|rule| !part.common_rules.contains(rule));
        next.default_quota = self.default_quota.filter(|_| part.default_quota.is_none());
        next.roles.retain(|name, _| !part.roles.contains_key(name));
        for (name, user) in &mut next.users {
            if user.roles.iter().any(|role| part.roles.contains_key(role)) {
                Arc::make_mut(user).roles.retain(|role| !part.roles.contains_key(role));
            }
            if part.users.contains_key(name) {
                let user = Arc::make_mut(user);
                user.enabled = false;
                user.generation = self.version.saturating_add(1);
            }
        }
        next.into_next_version()
    }

    fn into_next_version(mut self) -> Result<Self, SecurityError> {
        self.version = self.version.saturating_add(1);
        self.index_certificates();
        self.index_jwt_namesakes();
        self.check_limits().map(|()| self)
    }

    fn tokens_by_user(&self) -> BTreeMap<&Name, Tokens> {
        let mut by_user = BTreeMap::<_, Tokens>::new();
        for (id, token) in &self.tokens {
            by_user.entry(&token.user).or_default().insert(*id, Arc::clone(token));
        }
        by_user
    }
}

impl User {
    /// Compares the credentials and the rights of two users. Their sessions belong to their clusters.
    fn equals_without_sessions(&self, other: &Self) -> bool {
        *self == Self { generation: self.generation, ended_sessions: self.ended_sessions.clone(), ..other.clone() }
    }
}

#[derive(Default)]
struct Parts {
    full: Vec<Security>,
    last: Security,
    /// The number of items in `last`.
    items: usize,
}

impl Parts {
    fn with_room(&mut self, items: usize) -> &mut Security {
        if self.items + items > ITEMS_PER_PART {
            self.full.push(std::mem::take(&mut self.last));
            self.items = 0;
        }
        self.items += items;
        &mut self.last
    }
}
