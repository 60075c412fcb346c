//! Plans the changes of roles, users and rules.

use std::collections::BTreeSet;

use tidelog_client::{Effect, Grantee, Name, Operation, ResourcePattern, Rule};

use super::current::Current;
use super::file::{File, Text};
use super::plan::{Call, Difference, Plan, Subject};

pub(super) fn plan(file: &File, current: &Current, plan: &mut Plan) {
    let first = plan.changes.len();
    for (name, role) in &file.roles {
        let subject = Subject::new("role", name);
        let Ok(name) = Name::new(&subject.name).inspect_err(|error| plan.refuse(&subject, error)) else { continue };
        let existing = current.roles.get(&subject.name);
        match existing {
            Some(role) if role.is_built_in => plan.refuse(&subject, "a built-in role cannot be changed"),
            Some(_) => {}
            None => plan.add(&subject, Vec::new(), Call::CreateRole(name.clone())),
        }
        add_rules(&subject, &Grantee::Role(name), &role.rules, existing.map_or(&[], |role| &role.rules), plan);
    }
    for (name, user) in &file.users {
        let subject = Subject::new("user", name);
        let Ok(name) = Name::new(&subject.name).inspect_err(|error| plan.refuse(&subject, error)) else { continue };
        let existing = current.users.get(&subject.name);
        if existing.is_none() {
            plan.add(&subject, Vec::new(), Call::CreateUser(name.clone()));
        }
        for role in
            user.roles.iter().filter(|it| !file.roles.contains_key(*it) && !current.roles.contains_key(it.get_ref()))
        {
            plan.refuse(&subject.at(role), format!("neither the file nor the cluster has a role {}", role.get_ref()));
        }
        add_roles(&subject, &name, &user.roles, existing.map_or(&[], |user| &user.roles), plan);
        add_rules(&subject, &Grantee::User(name), &user.rules, existing.map_or(&[], |user| &user.rules), plan);
    }
    if let Some(all) = &file.all_users {
        let position = all.rules.first().map_or(0, |rule| rule.span().start);
        let subject = Subject { kind: "user", name: "*".to_owned(), position };
        add_rules(&subject, &Grantee::all_users(), &all.rules, &current.common_rules, plan);
    }
    // In this order, no user ever has a permission that the file takes away by a denial.
    plan.changes[first..].sort_by_key(|change| match &change.call {
        Call::AddRules(_, rules) if rules[0].effect == Effect::Deny => 1,
        Call::AddRoles(..) => 2,
        Call::AddRules(..) => 3,
        _ => 0,
    });
}

fn add_roles(subject: &Subject, user: &Name, written: &[Text], held: &[String], plan: &mut Plan) {
    let wanted: BTreeSet<&String> = written.iter().map(Text::get_ref).collect();
    plan.keep(subject, "roles", held.iter().filter(|role| !wanted.contains(role)));
    // A role with an invalid name is already refused.
    let new: Vec<Name> = wanted.into_iter().filter(|role| !held.contains(role)).flat_map(Name::new).collect();
    if !new.is_empty() {
        let differences = new.iter().map(|role| Difference::added("role", role)).collect();
        plan.add(subject, differences, Call::AddRoles(user.clone(), new));
    }
}

fn add_rules(subject: &Subject, grantee: &Grantee, written: &[Text], held: &[Rule], plan: &mut Plan) {
    let mut wanted = BTreeSet::new();
    for text in written {
        match parse_rules(text.get_ref()) {
            // A rule that `tidelog acl` has stored is meant as it is.
            Ok(rules) if rules.iter().any(|rule| !held.contains(rule) && has_stray_space(&rule.resource)) => {
                plan.refuse(&subject.at(text), format!("the name in {:?} starts or ends with a space", text.get_ref()));
            }
            Ok(rules) => wanted.extend(rules),
            Err(reason) => plan.refuse(&subject.at(text), reason),
        }
    }
    plan.keep(subject, "rules", held.iter().filter(|rule| !wanted.contains(*rule)));
    for effect in [Effect::Deny, Effect::Allow] {
        let new: Vec<Rule> =
            wanted.iter().filter(|rule| rule.effect == effect && !held.contains(rule)).cloned().collect();
        if !new.is_empty() {
            let differences = new.iter().map(|rule| Difference::added("rule", rule)).collect();
            plan.add(subject, differences, Call::AddRules(grantee.clone(), new));
        }
    }
}

/// Checks for a space that would become part of a name, so that the rule would miss its resource.
fn has_stray_space(resource: &ResourcePattern) -> bool {
    resource.to_string().split_once(':').is_some_and(|(_, name)| name.trim() != name)
}

/// Parses a text such as `allow read,write topic:orders` into one rule for each operation. The name of a group may
/// contain spaces, so the resource is all of the rest.
fn parse_rules(text: &str) -> Result<Vec<Rule>, String> {
    let malformed = || format!(r#"{text:?} is not a rule such as "allow read,write topic:orders""#);
    let (effect, rest) = text.trim_start().split_once(' ').ok_or_else(malformed)?;
    let (operations, resource) = rest.trim_start().split_once(' ').ok_or_else(malformed)?;
    let effect = match effect {
        "allow" => Effect::Allow,
        "deny" => Effect::Deny,
        _ => return Err(malformed()),
    };
    let words = resource.trim_start().split(|it: char| it.is_whitespace() || it == ',' || it == ';');
    if words.skip(1).any(|word| word.contains(':') && word.parse::<ResourcePattern>().is_ok()) {
        return Err(format!("{}, with one resource", malformed()));
    }
    let resource = resource.trim_start().parse::<ResourcePattern>().map_err(|error| error.to_string())?;
    let rules = operations.split(',').map(|operation| {
        let operation = operation.parse::<Operation>().map_err(|error| error.to_string())?;
        Ok(Rule { effect, resource: resource.clone(), operation })
    });
    rules.collect()
}
