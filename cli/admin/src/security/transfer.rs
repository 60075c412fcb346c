//! `tidelog acl export` and `tidelog acl import`: users, roles, rules and quotas as one JSON object, without secrets.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::path::Path;

use serde::{Deserialize, Serialize};
use serde_json::json;
use tidelog_client::{Admin, Effect, Grantee, Name, Quota, Rule, UserChange};
use tidelog_command::error::{CommandError, SecurityError};
use tidelog_command::options::{Options, Outcome};
use tidelog_command::terminal::{Counted, note};
use tidelog_records::input::read_to_string;

/// The content of an export.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Export {
    /// The field that every object of the JSON output has.
    #[serde(rename = "type")]
    kind: String,
    /// The rules of each role that is not built in.
    roles: BTreeMap<String, Vec<String>>,
    users: BTreeMap<String, User>,
    /// The rules of all users.
    common_rules: Vec<String>,
    default_quota: Option<Rates>,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
struct User {
    disabled: bool,
    roles: Vec<String>,
    /// The names of its certificates, and its JWT subjects as `jwt:SUBJECT`.
    names: Vec<String>,
    rules: Vec<String>,
    quota: Option<Rates>,
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct Rates {
    produce_bytes: Option<NonZeroU64>,
    fetch_bytes: Option<NonZeroU64>,
    requests: Option<NonZeroU64>,
}

/// One change of an import.
enum Step {
    CreateRole(Name),
    CreateUser(Name),
    AddRules(Grantee, Vec<Rule>),
    AlterUser(Name, Vec<UserChange>),
    SetQuota(Option<Name>, Rates),
    /// Comes last, because it fails for the last admin that can log in.
    Disable(Name),
}

/// What an import has created.
pub struct Imported {
    new_users: Vec<String>,
    new_roles: Vec<String>,
}

impl Export {
    /// Keeps an import from disabling a user. Returns whether it would have.
    pub fn keep_enabled(&mut self, user: &str) -> bool {
        self.users.get_mut(user).is_some_and(|user| std::mem::take(&mut user.disabled))
    }
}

pub(super) async fn export(admin: &Admin, options: Options) -> Result<Outcome, CommandError> {
    let object = json!(read(admin).await?);
    options.print_line(format!("{object:#}"), || object)
}

/// Reads the users, roles, rules and quotas of a cluster.
pub async fn read(admin: &Admin) -> Result<Export, CommandError> {
    let texts = |rules: Vec<Rule>| rules.iter().map(Rule::to_string).collect();
    let rates = |Quota { produce_bytes, fetch_bytes, requests }| Rates { produce_bytes, fetch_bytes, requests };
    let (list, common_rules) = (admin.list_users().await?, texts(admin.list_common_rules().await?));
    let default_quota = list.default_quota.map(rates);
    let mut export = Export { kind: "export".to_owned(), common_rules, default_quota, ..Export::default() };
    for role in admin.list_roles().await?.into_iter().filter(|role| !role.is_built_in) {
        export.roles.insert(role.name, texts(role.rules));
    }
    for user in list.users {
        let (disabled, rules, quota) = (!user.is_enabled, texts(user.rules), user.quota.map(rates));
        export
            .users
            .insert(user.name, User { disabled, roles: user.roles, names: user.certificate_names, rules, quota });
    }
    Ok(export)
}

pub(super) async fn import(admin: &Admin, path: &Path, options: Options) -> Result<Outcome, CommandError> {
    let export = serde_json::from_str(&read_to_string(path)?);
    let export =
        export.map_err(|error| SecurityError::NotAnExport { path: path.to_owned(), reason: error.to_string() })?;
    let Imported { new_users, new_roles } = apply(admin, export, path).await?;
    let users = Counted(new_users.len() as u64, "new user", "new users");
    let mut text = format!("imported, with {users} and {}", Counted(new_roles.len() as u64, "new role", "new roles"));
    if !new_users.is_empty() {
        text += &format!("; without a password or token: {}", new_users.join(", "));
    }
    options.print_line(text, || json!({ "type": "imported", "new_users": new_users, "new_roles": new_roles }))
}

/// Adds what a cluster lacks of an export, which is from the file `path`.
pub async fn apply(admin: &Admin, export: Export, path: &Path) -> Result<Imported, CommandError> {
    let (users, roles) = (admin.list_users().await?.users, admin.list_roles().await?);
    let is_enabled = |name: &Name| users.iter().any(|user| user.name == name.as_str() && user.is_enabled);
    let steps = steps(export, is_enabled);
    let steps = steps.map_err(|reason| SecurityError::NotAnExport { path: path.to_owned(), reason })?;
    let (mut new_users, mut new_roles) = (Vec::new(), Vec::new());
    for step in steps {
        let done = match step {
            Step::CreateRole(name) if roles.iter().any(|role| role.name == name.as_str()) => Ok(()),
            Step::CreateRole(name) => admin.create_role(&name, &[]).await.map(|()| new_roles.push(name.to_string())),
            Step::CreateUser(name) if users.iter().any(|user| user.name == name.as_str()) => Ok(()),
            Step::CreateUser(name) => {
                admin.create_user(&name, &[], None).await.map(|()| new_users.push(name.to_string()))
            }
            Step::AddRules(grantee, rules) => admin.change_rules(&grantee, &rules, &[]).await,
            Step::AlterUser(name, changes) => admin.alter_user(&name, changes).await,
            Step::Disable(name) => admin.alter_user(&name, vec![UserChange::Enabled(false)]).await.inspect_err(|_| {
                note(format_args!(
                    "user {name} is still enabled; give another admin a password, and repeat the import"
                ));
            }),
            Step::SetQuota(name, Rates { produce_bytes, fetch_bytes, requests }) => {
                admin.set_quota(name.as_ref(), Some(Quota { produce_bytes, fetch_bytes, requests })).await
            }
        };
        done.inspect_err(|_| note("the import is incomplete; it can be repeated"))?;
    }
    Ok(Imported { new_users, new_roles })
}

/// Parses all of an export, so that a malformed one changes nothing. A user gets its roles and names after its rules,
/// and all users get those that allow last, so that a rule that denies is never missing in between.
fn steps(export: Export, is_enabled: impl Fn(&Name) -> bool) -> Result<Vec<Step>, String> {
    if export.kind != "export" {
        return Err(r#"it lacks the field "type": "export""#.to_owned());
    }
    let name = |text: &String| Name::new(text).map_err(|error| error.to_string());
    let rules = |texts: &[String]| texts.iter().map(|text| rule(text)).collect::<Result<Vec<Rule>, String>>();
    let (denying, allowing) = rules(&export.common_rules)?.into_iter().partition(|rule| rule.effect == Effect::Deny);
    let (mut steps, mut disabled) = (vec![Step::AddRules(Grantee::all_users(), denying)], Vec::new());
    for (role, texts) in &export.roles {
        steps.extend([Step::CreateRole(name(role)?), Step::AddRules(Grantee::Role(name(role)?), rules(texts)?)]);
    }
    for (user, held) in export.users {
        let user = name(&user)?;
        let mut changes = Vec::new();
        // A new user is disabled before it gets its roles and names.
        if held.disabled && is_enabled(&user) {
            disabled.push(Step::Disable(user.clone()));
        } else if held.disabled {
            changes.push(UserChange::Enabled(false));
        }
        for role in &held.roles {
            changes.push(UserChange::AddRole(name(role)?));
        }
        changes.extend(held.names.into_iter().map(UserChange::AddCertificate));
        steps
            .extend([Step::CreateUser(user.clone()), Step::AddRules(Grantee::User(user.clone()), rules(&held.rules)?)]);
        steps.extend(held.quota.map(|rates| Step::SetQuota(Some(user.clone()), rates)));
        steps.extend((!changes.is_empty()).then_some(Step::AlterUser(user, changes)));
    }
    steps.push(Step::AddRules(Grantee::all_users(), allowing));
    steps.extend(export.default_quota.map(|rates| Step::SetQuota(None, rates)));
    steps.append(&mut disabled);
    steps.retain(|step| !matches!(step, Step::AddRules(_, rules) if rules.is_empty()));
    Ok(steps)
}

/// Parses a rule as `Display` writes it, such as `allow read topic:orders`.
fn rule(text: &str) -> Result<Rule, String> {
    let mut words = text.splitn(3, ' ').skip(1);
    let parsed =
        |effect| Some(Rule { effect, operation: words.next()?.parse().ok()?, resource: words.next()?.parse().ok()? });
    let effect = [Effect::Allow, Effect::Deny].into_iter().find(|effect| text.starts_with(&format!("{effect} ")));
    effect.and_then(parsed).ok_or_else(|| format!("{text:?} is not a rule such as \"allow read topic:orders\""))
}
