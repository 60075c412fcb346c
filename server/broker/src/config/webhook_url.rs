//! The address of a webhook.

use http::Uri;

/// The URL that receives alerts: HTTP or HTTPS. It may hold a secret and is never shown.
#[derive(Clone, PartialEq, Eq)]
pub struct WebhookUrl(Uri);

impl WebhookUrl {
    /// Returns the URL, with any secret in it.
    #[must_use]
    pub fn expose(&self) -> &Uri {
        &self.0
    }

    /// Parses a URL.
    ///
    /// # Errors
    /// The text is not a URL, or contains a user name.
    pub fn parse(text: &str) -> Result<Self, WebhookError> {
        let uri = text.parse::<Uri>().map_err(|_| WebhookError::Form)?;
        let is_web = matches!(uri.scheme_str(), Some("http" | "https"));
        let authority = uri.authority().filter(|it| is_web && !it.host().is_empty()).ok_or(WebhookError::Form)?;
        let (_, port) = authority.as_str().rsplit_once(':').unwrap_or_default();
        let has_port = !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit());
        if authority.as_str().contains('@') {
            Err(WebhookError::User)
        } else if has_port && authority.port_u16().is_none_or(|port| port == 0) {
            Err(WebhookError::Port)
        } else {
            Ok(Self(uri))
        }
    }
}

/// An invalid webhook URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WebhookError {
    /// The text is not an HTTP URL.
    #[error("it must be an address such as http://127.0.0.1:8080/alerts")]
    Form,
    /// The URL contains a user name.
    #[error("it must not hold a user name or a password; put a token into its path, or into alert_webhook_token_file")]
    User,
    /// The port is out of range.
    #[error("a port is a number from 1 to 65535")]
    Port,
}

impl std::fmt::Debug for WebhookUrl {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WebhookUrl").finish_non_exhaustive()
    }
}
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_http_is_accepted_and_the_url_is_never_shown() {
        for text in ["http://monitor:8080/alerts?token=secret", "http://127.0.0.1", "http://[::1]:80/"] {
            let url = WebhookUrl::parse(text).unwrap();
            assert_eq!(format!("{url:?}"), "WebhookUrl { .. }");
        }
        for (text, error) in [
            ("https://ana:secret@monitor/alerts", WebhookError::User),
            ("monitor:8080", WebhookError::Form),
            ("/alerts", WebhookError::Form),
            ("http://", WebhookError::Form),
            ("", WebhookError::Form),
            ("http://me:secret@monitor/", WebhookError::User),
            ("http://127.0.0.1:99999/", WebhookError::Port),
            ("http://127.0.0.1:0/", WebhookError::Port),
        ] {
            assert_eq!(WebhookUrl::parse(text), Err(error), "{text}");
        }
    }
}
