//! The page of users, roles, rules and tokens. It changes nothing.

use maud::{Html, html};
use tidelog_client::{Operation, Resource, RoleListing, Rule, TokenListing, UserListing};
use tidelog_command::views::text::listed;

use super::components::table::{Column, stacked, text, times};
use super::components::time::moment_seconds;
use super::view::{Failure, Shown, View};

const USERS: [Column; 5] = [text("User"), text("State"), text("Roles"), text("Logs in with"), text("Own rules")];
const ROLES: [Column; 3] = [text("Role"), text("Users"), text("Rules")];
const TOKENS: [Column; 5] = [text("ID"), text("User"), text("Restricted to"), times("Expires"), text("Description")];

pub(super) async fn show(view: View<'_>) -> Shown {
    if !view.may(Operation::Describe, Resource::Security) {
        return Err(Failure::Forbidden("This page needs the permission to describe security.".to_owned()));
    }
    let admin = view.client.admin();
    let (users, roles, tokens) = tokio::try_join!(admin.list_users(), admin.list_roles(), admin.list_tokens())?;
    let (users, common_rules) = (users.users, admin.list_common_rules().await?);
    let user_rows: Vec<_> = users.iter().map(|user| user_row(user, &tokens)).collect();
    let role_rows: Vec<_> = roles.iter().map(|role| role_row(role, &users)).collect();
    let token_rows: Vec<_> = tokens.iter().map(token_row).collect();
    Ok(html! {
        section id="users" {
            h1 { "Users" }
            @if !view.visitor.is_login_required {
                p.problem {
                    "The rules are not enforced, because the cluster requires no login. See "
                    code { "tidelog cluster require-login" } "."
                }
            }
            (stacked("Users", &USERS, &user_rows, "There are none. To create one, run: tidelog user create NAME"))
            @if !common_rules.is_empty() {
                h2 { "Rules of all users" }
                (rules(&common_rules))
            }
            p.hint {
                "A user has its own rules, those of its roles, and those of all users. A rule that denies takes "
                "precedence, and what no rule allows is denied. To change rules, use " code { "tidelog acl" } "."
            }
        }
        section id="roles" {
            h2 { "Roles" }
            (stacked("Roles", &ROLES, &role_rows, "There are none."))
        }
        section id="tokens" {
            h2 { "API tokens" }
            (stacked("API tokens", &TOKENS, &token_rows, "There are none."))
        }
    })
}

fn user_row(user: &UserListing, tokens: &[TokenListing]) -> Vec<Html> {
    let has_token = tokens.iter().any(|token| token.user == user.name);
    let kinds = [("password", user.has_password), ("token", has_token)].into_iter().filter(|(_, has)| *has);
    let credentials = kinds.map(|(kind, _)| kind).chain(user.certificate_names.iter().map(String::as_str));
    vec![
        html! { (user.name) },
        html! { @if user.is_enabled { "enabled" } @else { span.problem { "disabled" } } },
        html! { (listed(&user.roles)) },
        html! { (listed(credentials)) },
        rules(&user.rules),
    ]
}

fn role_row(role: &RoleListing, users: &[UserListing]) -> Vec<Html> {
    let holders = users.iter().filter(|user| user.roles.contains(&role.name)).map(|user| &user.name);
    vec![
        html! { (role.name) @if role.is_built_in { " " span.hint { "built in" } } },
        html! { (listed(holders)) },
        rules(&role.rules),
    ]
}

fn token_row(token: &TokenListing) -> Vec<Html> {
    vec![
        html! { code { (token.id) } },
        html! { (token.user) },
        html! { (listed(&token.roles)) },
        moment_seconds(token.expires_ms),
        html! { div.free { (token.description) } },
    ]
}

fn rules(rules: &[Rule]) -> Html {
    html! { @for rule in rules { div { code { (rule) } } } }
}
