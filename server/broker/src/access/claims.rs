//! Reads the subject and the roles from the claims of a JWT, in the shapes that common issuers produce.

use std::collections::BTreeSet;

use serde_json::Value;
use tidelog_proto::security::crypto::sha256;
use tidelog_proto::security::{Name, is_jwt_subject};

use crate::config::JwtIssuer;

/// How many characters of a subject a derived name keeps. With the 17 of the hash, the name has at most 64.
const READABLE_MAX: usize = 47;

/// What the issuer of a JWT vouches for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Claims {
    /// The subject, after the prefix of its issuer.
    pub(crate) subject: String,
    /// The caller's name, unless the subject is linked to a stored user.
    pub(crate) name: Name,
    pub(crate) roles: BTreeSet<Name>,
}

impl Claims {
    /// Reads the claims at the issuer's paths, and maps them to the cluster's subjects and roles. Returns `None` if
    /// there is no valid subject.
    pub(super) fn read(claims: &Value, issuer: &JwtIssuer) -> Option<Self> {
        let subject = match find(claims, &issuer.user_claim)? {
            Value::String(text) if !text.is_empty() => format!("{}{text}", issuer.subject_prefix),
            Value::Number(number) => format!("{}{number}", issuer.subject_prefix),
            _ => return None,
        };
        let subject = Some(subject).filter(|subject| is_jwt_subject(subject))?;
        let listed = issuer.roles_claim.iter().flat_map(|path| role_texts(claims, path));
        let role = |text: &str| Name::new(text.strip_prefix('/').unwrap_or(text).replace(['/', ':'], ".")).ok();
        let roles = match &issuer.roles {
            Some(table) => listed.filter_map(|text| table.get(text)).flatten().cloned().collect(),
            None => listed.filter_map(role).collect(),
        };
        Some(Self { name: name_of(&subject)?, subject, roles })
    }
}

/// Returns the claim at a path such as `realm_access.roles`. A key may contain dots, with or without quotes.
fn find<'a>(claims: &'a Value, path: &str) -> Option<&'a Value> {
    if let Some((key, rest)) = path.strip_prefix('"').and_then(|path| path.split_once('"')) {
        return if rest.is_empty() { claims.get(key) } else { find(claims.get(key)?, rest.strip_prefix('.')?) };
    }
    let nested = |(dot, _)| find(claims.get(&path[..dot])?, &path[dot + 1..]);
    claims.get(path).or_else(|| path.match_indices('.').find_map(nested))
}

fn role_texts<'a>(claims: &'a Value, path: &str) -> Vec<&'a str> {
    match find(claims, path) {
        Some(Value::Array(roles)) => roles.iter().filter_map(Value::as_str).collect(),
        // Only scopes are separated by spaces (RFC 8693, section 4.2). The group "Printer admin" is not `admin`.
        Some(Value::String(scopes)) if matches!(path, "scope" | "scp") => scopes.split(' ').collect(),
        Some(Value::String(role)) => vec![role],
        _ => Vec::new(),
    }
}

/// Returns the subject if it is a valid name. Otherwise derives one from its readable part and its hash.
fn name_of(subject: &str) -> Option<Name> {
    // A subject that looks derived is derived again, so that it cannot take the name of another subject.
    let is_hash = |text: &str| text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let looks_derived = subject.rsplit_once('+').is_some_and(|(_, end)| is_hash(end));
    Name::new(subject).ok().filter(|_| !looks_derived).or_else(|| derived_name(subject, "jwt", subject))
}

/// Returns a name of the letters and digits of `shown`, or else of `fallback`, and the hash of `unique`.
pub(super) fn derived_name(shown: &str, fallback: &str, unique: &str) -> Option<Name> {
    let words = shown.split(|letter: char| !letter.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let readable = words.collect::<Vec<_>>().join("-");
    let readable = if readable.is_empty() { fallback } else { &readable };
    let hash = u64::from_be_bytes(*sha256(unique.as_bytes()).first_chunk()?);
    Name::new(format!("{readable:.READABLE_MAX$}+{hash:016x}")).ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn issuer(user_claim: &str, roles_claim: Option<&str>) -> JwtIssuer {
        let (name, issuer, audience, keys, subject_prefix, roles) = Default::default();
        let (user_claim, roles_claim) = (user_claim.to_owned(), roles_claim.map(str::to_owned));
        JwtIssuer { name, issuer, audience, keys, user_claim, roles_claim, subject_prefix, roles }
    }

    #[test]
    fn with_a_table_of_roles_only_its_keys_count() {
        let [reader, writer] = ["reader", "writer"].map(|role| Name::new(role).unwrap());
        let roles = Some([("/shop dev".to_owned(), vec![reader.clone(), writer.clone()])].into());
        let claims = json!({ "sub": "ana", "groups": ["admin", "/shop dev"] });
        let read = Claims::read(&claims, &JwtIssuer { roles, ..issuer("sub", Some("groups")) }).unwrap();
        assert_eq!(read.roles, [reader, writer].into());
    }

    #[test]
    fn every_subject_has_a_name_of_its_own() {
        let long = ["a".repeat(255), "a".repeat(254)];
        let subjects = ["ana", "system:serviceaccount:shop:billing", "a|1", "a:1", "-AbC_d", "Jörg Müller", "李"];
        let mut names = BTreeSet::new();
        for subject in subjects.into_iter().chain(long.iter().map(String::as_str)) {
            assert!(names.insert(name_of(subject).unwrap()), "{subject}");
        }
        assert_eq!(name_of("ana").unwrap().as_str(), "ana");
        let derived = name_of("auth0|65a1").unwrap();
        assert!(derived.as_str().starts_with("auth0-65a1+"));
        assert_ne!(name_of(derived.as_str()).unwrap(), derived);
    }

    #[test]
    fn a_path_finds_keys_that_contain_dots() {
        let claims = json!({ "kubernetes.io": { "account": { "name": "billing" } }, "id": 7, "bad": "a\nb", "no": "" });
        let subject = |path| Claims::read(&claims, &issuer(path, None)).map(|claims| claims.subject);
        assert_eq!(subject("kubernetes.io.account.name").as_deref(), Some("billing"));
        assert_eq!(subject("\"kubernetes.io\".account.name").as_deref(), Some("billing"));
        assert_eq!(subject("id").as_deref(), Some("7"));
        assert_eq!(["kubernetes.io", "kubernetes.name", "bad", "no"].map(subject), [None, None, None, None]);
    }

    #[test]
    fn roles_are_lists_strings_paths_or_scopes_but_never_parts_of_a_name() {
        let roles = |path: &str, value: Value| {
            let read = Claims::read(&json!({ "sub": "ana", path: value }), &issuer("sub", Some(path))).unwrap();
            read.roles.iter().map(Name::to_string).collect::<Vec<_>>()
        };
        assert_eq!(
            roles("groups", json!(["/reader", "/shop/admin", "read:all", 1])),
            ["read.all", "reader", "shop.admin"]
        );
        assert_eq!(roles("groups", json!("reader")), ["reader"]);
        assert_eq!(roles("scope", json!("reader writer")), ["reader", "writer"]);
        assert!(roles("groups", json!("Printer admin")).is_empty());
    }
}
