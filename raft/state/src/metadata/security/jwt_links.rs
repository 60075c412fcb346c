//! The users for which JWTs stand.
//!
//! A JWT stands for the user to which its subject is linked. Below cluster version 3 there are no links, and a JWT
//! stands for its *namesake*: the user with the subject's name. That is safe only if the user has no password, token or
//! certificate, and so was created for JWTs. Such users keep working after an upgrade, but no new ones arise.

use std::collections::BTreeSet;
use std::sync::Arc;

use tidelog_proto::security::{JWT_PREFIX, Name};

use super::{Security, SecurityCommand};

impl Security {
    /// Returns the stored user for which a JWT with this subject stands.
    #[must_use]
    pub fn user_of_jwt(&self, subject: &str) -> Option<&Name> {
        let linked = self.certificates.get(&[JWT_PREFIX, subject].concat());
        linked.or_else(|| self.jwt_namesakes.get(&Name::new(subject).ok()?))
    }

    /// Returns the users for which a JWT stands by their name alone.
    #[must_use]
    pub const fn jwt_namesakes(&self) -> &BTreeSet<Name> {
        &self.jwt_namesakes
    }

    /// Rebuilds `jwt_namesakes` from the users and tokens.
    pub(in crate::metadata) fn index_jwt_namesakes(&mut self) {
        let bare = self.users.iter().filter(|(_, user)| user.verifiers.is_empty() && user.certificate_names.is_empty());
        self.jwt_namesakes = bare.filter(|(_, user)| !user.needs_jwt_link).map(|(name, _)| name.clone()).collect();
        for token in self.tokens.values() {
            self.jwt_namesakes.remove(&token.user);
        }
    }

    /// Requires a link of each user that a change has made a namesake: a new one, or one that has lost its last
    /// credential.
    pub(in crate::metadata) fn require_jwt_links(&mut self, before: &Self) {
        for name in &self.jwt_namesakes - &before.jwt_namesakes {
            self.jwt_namesakes.remove(&name);
            self.users.entry(name).and_modify(|user| Arc::make_mut(user).needs_jwt_link = true);
        }
    }
}

impl SecurityCommand {
    /// Checks whether the command links the subject of a JWT to a user.
    pub(super) fn links_jwt(&self) -> bool {
        let Self::AlterUser(change) = self else { return false };
        change.add_certificate_names.iter().any(|name| name.starts_with(JWT_PREFIX))
    }
}
