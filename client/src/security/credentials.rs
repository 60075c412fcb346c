//! How a client authenticates.

use std::env;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_proto::security::{Name, Secret};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};
use tonic::Status;
use tonic::transport::Channel;

use super::login::{self, refusal};
use super::secret_file;

/// How long the content of a token file is used before the file is read again.
const FILE_AGE_MAX: Duration = Duration::from_secs(1);

pub(crate) const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);

/// How a client authenticates. The default sends no token; a client certificate may still identify the client.
///
/// Clones share one session. When credentials expire, the client renews them if it can, and reopens its streams.
#[derive(Clone, Debug, Default)]
pub struct Credentials(Option<Arc<Shared>>);

#[derive(Debug)]
struct Shared {
    source: Source,
    /// The token in use, and when to replace it.
    cached: Mutex<Option<(Secret, Instant)>>,
    /// Held while a token is fetched, so that concurrent calls cause one login.
    renewing: tokio::sync::Mutex<()>,
}

#[derive(Clone, Debug)]
enum Source {
    Token(Secret),
    File(PathBuf),
    Password(String, Secret),
}

impl Credentials {
    /// Sends an API token, a session token or a JWT.
    pub fn token(token: impl Into<String>) -> Self {
        Self::of(Source::Token(Secret::new(token)))
    }

    /// Sends the token in a file, which other users must not be able to read. The client notices a new token within a
    /// second.
    pub fn token_file(path: impl Into<PathBuf>) -> Self {
        Self::of(Source::File(path.into()))
    }

    /// Logs in with a password, which never leaves the process. The client renews the session by itself.
    pub fn password(user: impl Into<String>, password: impl Into<String>) -> Self {
        Self::of(Source::Password(user.into(), Secret::new(password)))
    }

    /// Uses the file named by `TIDELOG_TOKEN_FILE`, or else the token in `TIDELOG_TOKEN`. Returns `None` if neither
    /// variable is set.
    #[must_use]
    pub fn from_environment() -> Option<Self> {
        let set = |name| env::var(name).ok().filter(|text| !text.trim().is_empty());
        set("TIDELOG_TOKEN_FILE")
            .map(Self::token_file)
            .or_else(|| set("TIDELOG_TOKEN").map(|token| Self::token(token.trim())))
    }

    /// Returns the token that the last call has used. After a login with a password, that is the session token.
    #[must_use]
    pub fn current_token(&self) -> Option<Secret> {
        let shared = self.0.as_ref()?;
        match &shared.source {
            Source::Token(token) => Some(token.clone()),
            Source::File(_) | Source::Password(..) => shared.cached.lock().as_ref().map(|(token, _)| token.clone()),
        }
    }

    fn of(source: Source) -> Self {
        Self(Some(Arc::new(Shared { source, cached: Mutex::new(None), renewing: tokio::sync::Mutex::new(()) })))
    }

    /// Returns credentials that start with the current token, and renew it by themselves. A renewal on a blocked
    /// runtime would otherwise hold up their calls.
    pub(crate) fn separate(&self) -> Self {
        Self(self.0.as_ref().map(|shared| {
            let cached = Mutex::new(shared.cached.lock().clone());
            Arc::new(Shared { source: shared.source.clone(), cached, renewing: tokio::sync::Mutex::new(()) })
        }))
    }

    /// Checks whether the next call must log in first.
    pub(crate) fn is_login_due(&self) -> bool {
        self.0.as_ref().is_some_and(|shared| matches!(shared.source, Source::Password(..)) && shared.fresh().is_none())
    }

    /// Returns the token for a call. If a login is due, it uses `channel`.
    pub(crate) async fn for_call(&self, channel: &Channel) -> Result<Option<Secret>, Status> {
        let Some(shared) = &self.0 else { return Ok(None) };
        if let Some(token) = shared.fresh() {
            return Ok(Some(token));
        }
        // Boxed, so that the future of every call does not grow by that of a login.
        Box::pin(shared.renew(channel)).await.map(Some)
    }

    /// Forgets a session that a broker has refused. Returns whether the next call can log in again.
    pub(crate) fn forget_session(&self, refused: &Secret) -> bool {
        let Some(shared) = self.0.as_ref().filter(|shared| matches!(shared.source, Source::Password(..))) else {
            return false;
        };
        shared.cached.lock().take_if(|(token, _)| token.expose() == refused.expose());
        true
    }
}

impl Shared {
    fn fresh(&self) -> Option<Secret> {
        if let Source::Token(token) = &self.source {
            return Some(token.clone());
        }
        self.cached.lock().as_ref().filter(|(_, until)| Instant::now() < *until).map(|(token, _)| token.clone())
    }

    async fn renew(&self, channel: &Channel) -> Result<Secret, Status> {
        let _renewing = self.renewing.lock().await;
        if let Some(token) = self.fresh() {
            return Ok(token);
        }
        let (token, age_max) = match &self.source {
            Source::Token(token) => return Ok(token.clone()),
            Source::File(path) => {
                let path = path.clone();
                let read = spawn_blocking(move || secret_file::read(&path))
                    .await
                    .ok()
                    .ok_or_else(|| Status::unavailable("reading the token was interrupted"))?;
                // A file may be missing or empty for a moment while it is replaced.
                let previous = self.cached.lock().as_ref().map(|(token, _)| token.clone());
                (
                    read.or_else(|error| {
                        previous.ok_or_else(|| refusal(format!("the token cannot be read: {error}")))
                    })?,
                    FILE_AGE_MAX,
                )
            }
            Source::Password(user, password) => {
                let user = Name::new(user).map_err(|error| refusal(error.to_string()))?;
                let logged_in = timeout(LOGIN_TIMEOUT, login::log_in(channel.clone(), &user, password)).await;
                let (token, lifetime) = logged_in.map_err(|_| Status::unavailable("the login has timed out"))??;
                (token, lifetime / 4 * 3)
            }
        };
        let now = Instant::now();
        *self.cached.lock() = Some((token.clone(), now.checked_add(age_max).unwrap_or(now)));
        Ok(token)
    }
}
