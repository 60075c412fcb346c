//! The names of users and roles.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

/// The maximum length of a name, in bytes.
const NAME_BYTES_MAX: usize = 64;

/// Stands for all users in a [`Grantee`].
const ALL_USERS: &str = "*";

/// Marks the subject of a JWT among the names that identify a user.
pub const JWT_PREFIX: &str = "jwt:";

/// Checks whether a text can be the subject of a JWT. OIDC Core 1.0, section 2, allows 255 characters.
#[must_use]
pub fn is_jwt_subject(text: &str) -> bool {
    (1..=255).contains(&text.len()) && !text.contains(char::is_control)
}

/// The name of a user or role: 1 to 64 letters, digits and the characters `._-@+`, starting with a letter or digit. A
/// name therefore needs no quoting in a shell, a log line or a SCRAM message.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Name(Arc<str>);

/// The holder of a rule. Written as `ana` or `user:ana`, as `role:team-a`, and as `*` or `user:*` for
/// [all users](Grantee::all_users).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Grantee {
    /// One user.
    User(Name),
    /// All users with this role.
    Role(Name),
}

/// A text is not a valid name, operation or resource.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not {expected}")]
pub struct ParseError {
    /// The beginning of the text.
    pub text: String,
    /// What is allowed.
    pub expected: &'static str,
}

impl ParseError {
    pub(super) fn new(text: &str, expected: &'static str) -> Self {
        Self { text: text.chars().take(80).collect(), expected }
    }
}

impl Name {
    /// Validates a name.
    ///
    /// # Errors
    /// The text is empty, too long, or has other characters.
    pub fn new(text: impl AsRef<str>) -> Result<Self, ParseError> {
        let text = text.as_ref();
        let is_valid = text.len() <= NAME_BYTES_MAX
            && text.starts_with(|first: char| first.is_ascii_alphanumeric())
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-@+".contains(&byte));
        let expected = "a name: 1 to 64 letters, digits and . _ - @ +, starting with a letter or digit";
        is_valid.then(|| Self(text.into())).ok_or_else(|| ParseError::new(text, expected))
    }

    /// Returns the name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for Name {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        Self::new(text)
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Grantee {
    /// Returns the holder of the rules that apply to every authenticated caller.
    ///
    /// It is a [`Grantee::User`] with the name `*`, which no user can have.
    #[must_use]
    pub fn all_users() -> Self {
        Self::User(Name(ALL_USERS.into()))
    }

    /// Checks whether this is [`Grantee::all_users`].
    #[must_use]
    pub fn is_all_users(&self) -> bool {
        matches!(self, Self::User(name) if name.as_str() == ALL_USERS)
    }
}

impl FromStr for Grantee {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let user = |name| if name == ALL_USERS { Ok(Self::all_users()) } else { Name::new(name).map(Self::User) };
        match text.split_once(':') {
            None => user(text),
            Some((kind, name)) if kind.eq_ignore_ascii_case("user") => user(name),
            Some((kind, name)) if kind.eq_ignore_ascii_case("role") => Name::new(name).map(Self::Role),
            Some(_) => Err(ParseError::new(text, "a user or a role, such as ana or role:team-a")),
        }
    }
}

impl fmt::Display for Grantee {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::User(name) => write!(f, "user:{name}"),
            Self::Role(name) => write!(f, "role:{name}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_need_no_quoting() {
        assert!(Name::new("ana.b+c@example.org").is_ok());
        for text in ["", "-a", "a b", "a,b", "a=b", "a;b", "ä", "a:b", &"a".repeat(65)] {
            assert!(Name::new(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_grantee_is_a_user_unless_it_names_a_role() {
        let parsed = |text: &str| text.parse::<Grantee>().map(|grantee| grantee.to_string()).ok();
        assert_eq!(parsed("ana").as_deref(), Some("user:ana"));
        assert_eq!(parsed("User:ana").as_deref(), Some("user:ana"));
        assert_eq!(parsed("role:a").as_deref(), Some("role:a"));
        assert_eq!(parsed("User:*").as_deref(), Some("user:*"));
        assert_eq!(["group:a", "role:*", "a*"].map(parsed), [None, None, None]);
    }
}
