//! The issuers of JWTs: the one of the configs `jwt_*`, and those in the table `jwt_issuers`.

use std::collections::BTreeMap;

use tidelog_proto::security::{Name, is_jwt_subject};
use toml::{Table, Value};

use super::error::ConfigError;
use super::table::BrokerConfig;

/// The keys of an issuer's table.
const KEYS: [&str; 7] = ["issuer", "audience", "keys", "user_claim", "roles_claim", "subject_prefix", "roles"];

/// An issuer whose JWTs the broker accepts.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct JwtIssuer {
    /// The key in `jwt_issuers`; `None` for the issuer of the configs `jwt_*`.
    pub name: Option<Name>,
    /// The claim `iss`. No other issuer has the same.
    pub issuer: String,
    /// The value that the claim `aud` must have or contain.
    pub audience: String,
    /// The file or HTTPS address of the public keys.
    pub keys: String,
    /// The claim that holds the subject.
    pub user_claim: String,
    /// The claim that lists roles.
    pub roles_claim: Option<String>,
    /// Precedes each subject. It is empty or ends with a colon, so a prefixed subject is never the name of a user.
    pub subject_prefix: String,
    /// The cluster's roles for each role of the issuer. With `None`, the issuer names the cluster's roles itself.
    pub roles: Option<BTreeMap<String, Vec<Name>>>,
}

impl JwtIssuer {
    /// Returns the full key of one of the issuer's configs, such as `jwt_keys` or `jwt_issuers.ci.keys`.
    #[must_use]
    pub fn config_key(&self, key: &str) -> String {
        self.name.as_ref().map_or_else(|| format!("jwt_{key}"), |name| format!("jwt_issuers.{name}.{key}"))
    }

    fn read(name: &str, table: &Value) -> Result<Self, ConfigError> {
        let refused = |key: &str, problem| ConfigError::JwtIssuer { key: format!("jwt_issuers.{name}{key}"), problem };
        let valid_name = Name::new(name).map_err(|_| refused("", "must be named with letters, digits and . _ -"))?;
        let table = table.as_table().ok_or_else(|| refused("", "must be a table with issuer, audience and keys"))?;
        if let Some(unknown) = table.keys().find(|key| !KEYS.contains(&key.as_str())) {
            let problem = "is none of issuer, audience, keys, user_claim, roles_claim, subject_prefix and roles";
            return Err(refused(&format!(".{unknown}"), problem));
        }
        let optional = |key: &str| {
            let text = |value: &Value| value.as_str().map(|text| text.trim().to_owned());
            table
                .get(key)
                .map(|value| text(value).ok_or_else(|| refused(&format!(".{key}"), "must be a text")))
                .transpose()
        };
        let required = |key: &str| {
            optional(key)?.filter(|text| !text.is_empty()).ok_or_else(|| refused(&format!(".{key}"), "is required"))
        };
        let subject_prefix = optional("subject_prefix")?.unwrap_or_else(|| format!("{name}:"));
        if !(subject_prefix.is_empty() || subject_prefix.ends_with(':') && is_jwt_subject(&subject_prefix)) {
            return Err(refused(".subject_prefix", "must end with a colon, or be empty"));
        }
        let malformed = || refused(".roles", "must be a table with a role, or a list of roles, for each key");
        let roles = table.get("roles").map(|roles| role_table(roles).ok_or_else(malformed)).transpose()?;
        let roles_claim = optional("roles_claim")?;
        if roles.is_some() && roles_claim.is_none() {
            return Err(refused(".roles", "has no effect unless roles_claim is set too"));
        }
        Ok(Self {
            name: Some(valid_name),
            issuer: required("issuer")?,
            audience: required("audience")?,
            keys: required("keys")?,
            user_claim: optional("user_claim")?.unwrap_or_else(|| "sub".to_owned()),
            roles_claim,
            subject_prefix,
            roles,
        })
    }
}

/// Parses the text of `jwt_issuers`: an inline table of TOML.
pub(super) fn parse(text: &str) -> Result<Vec<JwtIssuer>, ConfigError> {
    let document = format!("issuers = {text}").parse::<Table>().ok();
    let issuers = document.as_ref().and_then(|document| document.get("issuers")?.as_table()).ok_or_else(|| {
        let problem = "must be a table, such as { ci = { issuer = \"...\", audience = \"...\", keys = \"...\" } }";
        ConfigError::JwtIssuer { key: "jwt_issuers".to_owned(), problem }
    })?;
    issuers.iter().map(|(name, table)| JwtIssuer::read(name, table)).collect()
}

fn role_table(table: &Value) -> Option<BTreeMap<String, Vec<Name>>> {
    let entry = |(key, roles): (&String, &Value)| {
        let roles = roles.as_array().map_or(std::slice::from_ref(roles), Vec::as_slice);
        Some((key.clone(), roles.iter().map(|role| Name::new(role.as_str()?).ok()).collect::<Option<_>>()?))
    };
    table.as_table()?.iter().map(entry).collect()
}

impl BrokerConfig {
    /// Returns the issuer of the configs `jwt_*`, followed by those of `jwt_issuers`.
    #[must_use]
    pub fn all_jwt_issuers(&self) -> Vec<JwtIssuer> {
        let unnamed = || {
            Some(JwtIssuer {
                name: None,
                issuer: self.jwt_issuer.clone()?,
                audience: self.jwt_audience.clone()?,
                keys: self.jwt_keys.clone()?,
                user_claim: self.jwt_user_claim.clone(),
                roles_claim: self.jwt_roles_claim.clone(),
                subject_prefix: String::new(),
                roles: None,
            })
        };
        unnamed().into_iter().chain(self.jwt_issuers.iter().cloned()).collect()
    }

    /// Checks whether any issuer is configured.
    #[must_use]
    pub const fn accepts_jwts(&self) -> bool {
        self.jwt_issuer.is_some() || !self.jwt_issuers.is_empty()
    }

    /// Checks whether an issuer has no prefix, so that its subjects can be the names of users.
    #[must_use]
    pub fn accepts_unprefixed_jwts(&self) -> bool {
        self.jwt_issuer.is_some() || self.jwt_issuers.iter().any(|issuer| issuer.subject_prefix.is_empty())
    }

    /// Checks that each JWT and each subject belongs to one issuer.
    pub(super) fn check_jwt_issuers(&self) -> Result<(), ConfigError> {
        let all = self.all_jwt_issuers();
        for (place, issuer) in all.iter().enumerate() {
            let refused = |key, problem| Err(ConfigError::JwtIssuer { key: issuer.config_key(key), problem });
            for earlier in &all[..place] {
                let (one, other) = (&issuer.subject_prefix, &earlier.subject_prefix);
                if issuer.issuer == earlier.issuer {
                    return refused("issuer", "is the same as that of another issuer");
                }
                if one.is_empty() == other.is_empty() && (one.starts_with(other) || other.starts_with(one)) {
                    return refused("subject_prefix", "overlaps that of another issuer, so they would share subjects");
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Settings;

    const CI: &str = "[jwt_issuers.ci]\nissuer = 'ci'\naudience = 'a'\nkeys = 'k'";

    fn read(file: &str) -> Result<BrokerConfig, ConfigError> {
        let mut settings = Settings::default();
        settings.read_file("f", &format!("data_dir = 'd'\n{file}"))?;
        BrokerConfig::new(&settings)
    }

    #[test]
    fn a_file_and_a_variable_set_the_same_issuers() {
        let file = format!("{CI}\nroles_claim = 'r'\n[jwt_issuers.ci.roles]\n'a.b' = ['reader']\nc = 'writer'");
        let inline = "{ ci = { issuer = 'ci', audience = 'a', keys = 'k', roles_claim = 'r', \
                      roles = { 'a.b' = 'reader', c = ['writer'] } } }";
        let mut settings = Settings::default();
        let variables = [("TIDELOG_DATA_DIR", "d"), ("TIDELOG_JWT_ISSUERS", inline)];
        settings.read_environment(variables.map(|(name, value)| (name.to_owned(), value.to_owned()))).unwrap();
        let issuers = read(&file).unwrap().jwt_issuers;
        assert_eq!(issuers, BrokerConfig::new(&settings).unwrap().jwt_issuers);
        assert_eq!((issuers[0].subject_prefix.as_str(), issuers[0].user_claim.as_str()), ("ci:", "sub"));
    }

    #[test]
    fn errors_name_the_issuer_and_its_key() {
        let unnamed = |issuer| format!("jwt_issuer = '{issuer}'\njwt_audience = 'a'\njwt_keys = 'k'\n{CI}");
        let other = "[jwt_issuers.other]\nissuer = 'other'\naudience = 'a'\nkeys = 'k'";
        for (file, expected) in [
            ("jwt_issuers = 'ci'".to_owned(), "jwt_issuers must be a table"),
            ("[jwt_issuers]\nissuer = 'ci'".to_owned(), "jwt_issuers.issuer must be a table"),
            ("[jwt_issuers.ci]\nissuer = 'ci'".to_owned(), "jwt_issuers.ci.audience is required"),
            (format!("{CI}\nrole_claim = 'r'"), "jwt_issuers.ci.role_claim is none of"),
            (format!("{CI}\nuser_claim = 1"), "user_claim must be a text"),
            (format!("{CI}\nsubject_prefix = 'ci-'"), "must end with a colon"),
            (format!("{CI}\nroles = {{ a = 'reader' }}"), "unless roles_claim is set"),
            (format!("{CI}\nroles_claim = 'r'\nroles = {{ a = 'b c' }}"), "roles must be a table"),
            (unnamed("ci"), "jwt_issuers.ci.issuer is the same"),
            (unnamed("first") + "\nsubject_prefix = ''", "jwt_issuers.ci.subject_prefix overlaps"),
            (format!("{CI}\n{other}\nsubject_prefix = 'ci:other:'"), "jwt_issuers.other.subject_prefix overlaps"),
        ] {
            let error = read(&file).unwrap_err().to_string();
            assert!(error.contains(expected), "{file}: {error}");
        }
    }
}
