//! Identifies the callers of the HTTP port: programs by a token, and browsers by a session cookie from the login form.
//!
//! The cookie is `SameSite=Strict`, and each form must come from this origin, so other websites cannot use a session.

use std::sync::Weak;
use std::time::Duration;

use http::{HeaderMap, HeaderValue, header};
use tidelog_broker::access::Access;
use tidelog_broker::access::gate::Gate;
use tidelog_broker::connections::origin::Origin;
use tidelog_broker::data_plane::DataPlane;
use tidelog_broker::replicas::Node;
use tidelog_broker::security::login;
use tidelog_port::http_api::bearer_token;
use tidelog_proto::api::v1;
use tidelog_proto::security::{AccessMode, Operation, Resource, Secret};
use tokio::time::timeout;

/// The cookie of pages over HTTPS. Its prefix makes browsers refuse it from other hosts and over plain HTTP.
const SECURE_COOKIE: &str = "__Host-tidelog";

/// The cookie over plain HTTP, which is only for the same machine.
const LOCAL_COOKIE: &str = "tidelog-local";

/// The path of the metrics. Operators need them most while the cluster has no majority, so the last known users count.
pub(super) const METRICS: &str = "/metrics";

/// How long a logout waits for the cluster.
const LOGOUT_TIMEOUT: Duration = Duration::from_secs(10);

/// The caller of a console page.
#[derive(Clone, Debug)]
pub struct Visitor {
    /// The token with which the page must call the cluster; `None` if the visitor is anonymous. It may also tell
    /// the cluster the address of the visitor.
    pub token: Option<Secret>,
    /// The name of the user.
    pub user: Option<String>,
    /// Whether the cluster requires logins. If so, the rules decide what the visitor may change.
    pub is_login_required: bool,
    /// A warning, if other hosts can use this broker without a login.
    pub exposure: Option<String>,
    pub(super) access: Access,
}

impl Visitor {
    /// Identifies the caller of a request.
    pub(super) fn of(
        plane: &DataPlane,
        headers: &HeaderMap,
        origin: &Origin,
        call: &'static str,
    ) -> Result<Self, v1::Error> {
        let gate = &plane.gate;
        let is_rescue = call == METRICS;
        let token = bearer_token(gate, headers);
        let is_login_required = gate.settings().0 == AccessMode::Login;
        let anonymous = || gate.authenticate(None, origin, call, true).map(|authenticated| (None, authenticated));
        let (token, authenticated) = match (token, cookie(headers, origin)) {
            (Some(token), _) => (Some(token), gate.authenticate(Some(token), origin, call, is_rescue)?),
            (None, Some(cookie)) => match gate.authenticate(Some(cookie), origin, call, is_rescue) {
                Ok(authenticated) => (Some(cookie), authenticated),
                // Browsers send a cookie to all ports of a host, so it may belong to another cluster.
                Err(_) if !is_login_required => anonymous()?,
                Err(error) => return Err(error),
            },
            (None, None) => anonymous()?,
        };
        // A broker with another secret would refuse a forwarded token.
        let is_shared = gate.settings().1.brokers_authenticate;
        let forwarded = |token| match gate.secret.get().filter(|_| is_shared) {
            Some(secret) => secret.forwarded(token, origin.address),
            None => Secret::new(token),
        };
        Ok(Self {
            token: token.map(forwarded),
            user: token.map(|_| authenticated.identity.to_string()),
            is_login_required,
            exposure: gate.exposure(),
            access: Access::new(gate, authenticated, Some(origin.address), call),
        })
    }

    /// Checks whether the visitor has a permission, so that a page can leave out what the cluster would refuse.
    #[must_use]
    pub fn may(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.access.may(operation, resource)
    }
}

/// Checks that a form was sent by a page of this host. Any website can submit a form, but cannot forge `Origin`.
pub(super) fn is_own_form(headers: &HeaderMap, origin: &Origin) -> bool {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
    let Some((scheme, host)) = text(header::ORIGIN).and_then(|page| page.split_once("://")) else { return false };
    // Behind a proxy that adds TLS, the page is HTTPS and the connection is not.
    Some(host) == text(header::HOST) && (scheme == "https" || !origin.is_encrypted)
}

/// Checks whether a password or a cookie may be sent over this connection.
pub(super) fn is_private(origin: &Origin) -> bool {
    origin.is_encrypted || origin.address.is_loopback()
}

/// Checks the fields of the login form, and returns a session token.
pub(super) async fn log_in(gate: &Gate, origin: &Origin, fields: &str) -> Result<Secret, v1::Error> {
    // A name without `=` is ignored.
    let pairs = fields.split('&').filter(|pair| pair.contains('='));
    let pairs = pairs.flat_map(|pair| form_urlencoded::parse(pair.as_bytes()));
    let field = |name: &str| {
        let value = pairs.clone().find(|(key, _)| key == name).map_or_default(|(_, value)| value);
        Secret::new(value.trim())
    };
    gate.check_password(field("user").expose(), field("password"), (origin.address, "/login")).await
}

/// Ends the session of a request's cookie. Returns `false` if it may still be valid.
pub(super) async fn log_out(plane: &DataPlane, node: &Weak<Node>, headers: &HeaderMap, origin: &Origin) -> bool {
    let Some(cookie) = cookie(headers, origin) else { return true };
    let Some(node) = node.upgrade() else { return true };
    let access = match plane.gate.authenticate(Some(cookie), origin, "/logout", false) {
        Ok(authenticated) => Access::new(&plane.gate, authenticated, Some(origin.address), "/logout"),
        Err(error) => return !error.retriable,
    };
    timeout(LOGOUT_TIMEOUT, login::log_out(&node, access)).await.is_ok_and(|ended| ended.is_ok())
}

/// Returns the header that stores a session in the browser. The origin of the form decides, not the connection, because
/// a proxy may add HTTPS.
pub(super) fn set_cookie(form_origin: &str, token: &Secret) -> Option<HeaderValue> {
    cookie_header(form_origin.starts_with("https://"), token.expose())
}

/// Returns the headers that remove the session from the browser.
pub(super) fn remove_cookies() -> impl Iterator<Item = HeaderValue> {
    [true, false].into_iter().filter_map(|is_secure| cookie_header(is_secure, "; Max-Age=0"))
}

fn cookie_header(is_secure: bool, value: &str) -> Option<HeaderValue> {
    let (name, secure) = if is_secure { (SECURE_COOKIE, "; Secure") } else { (LOCAL_COOKIE, "") };
    HeaderValue::try_from(format!("{name}={value}; Path=/; HttpOnly; SameSite=Strict{secure}")).ok()
}

fn cookie<'a>(headers: &'a HeaderMap, origin: &Origin) -> Option<&'a str> {
    let named = |name: &str| {
        let cookies = headers.get_all(header::COOKIE).into_iter().filter_map(|value| value.to_str().ok());
        let mut cookies = cookies.flat_map(|cookies| cookies.split(';')).filter(|_| is_private(origin));
        cookies.find_map(|cookie| cookie.trim().strip_prefix(name)?.strip_prefix('='))
    };
    named(SECURE_COOKIE).or_else(|| named(LOCAL_COOKIE).filter(|_| !origin.is_encrypted))
}

/// Returns the page with the login form. `problem` is a fixed text of the broker, never one of a client.
pub(super) fn login_page(problem: Option<&str>, has_form: bool) -> String {
    let problem = problem.map_or_default(|text| format!(r#"<p class="problem" role="alert">{text}</p>"#));
    let form = r#"<form method="post" action="/login">
<label>User <input name="user" autocomplete="username" autocapitalize="none" required autofocus></label>
<label>Password <input name="password" type="password" autocomplete="current-password" required></label>
<button>Log in</button></form>"#;
    format!(
        r#"<!DOCTYPE html><html lang="en"><head><meta charset="utf-8"><title>Log in - Tidelog</title>
<meta name="viewport" content="width=device-width, initial-scale=1">
<link rel="stylesheet" href="/console.css"><link rel="icon" href="/icon.svg"></head>
<body><main class="login"><h1>Tidelog</h1>{problem}{}</main></body></html>"#,
        if has_form { form } else { "" }
    )
}
