//! The replies of the API, before a version of HTTP carries them.

use std::sync::Arc;

use http::request::Parts;
use http::{HeaderName, HeaderValue, Response, StatusCode};

use super::{body, header};
use crate::failure::Failure;
use crate::rights::Rights;
use crate::streams::inbox::MESSAGE;
use crate::streams::subscription::{Events, Subscription};
use crate::text::Text;

const EVENT_STREAM: &str = "text/event-stream";

/// Begins a stream. Browsers wait 3 s or more before a reconnect by default.
pub(crate) const RETRY: &str = "retry: 1000\n";

pub(crate) type Reply = Response<Content>;

pub(crate) enum Content {
    Whole(Text),
    Events(Box<Subscription>),
    Socket(Arc<Rights>),
}

pub(crate) trait WithHeader {
    fn with(self, name: &'static str, value: &str) -> Self;
}

impl WithHeader for Reply {
    fn with(mut self, name: &'static str, value: &str) -> Self {
        HeaderValue::from_str(value)
            .ok()
            .and_then(|value| self.headers_mut().insert(HeaderName::from_static(name), value));
        self
    }
}

pub(crate) fn new(status: u16, content: Content) -> Reply {
    let mut reply = Response::new(content);
    *reply.status_mut() = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    reply.with("cache-control", "no-store").with("x-content-type-options", "nosniff")
}

pub(super) fn json(object: impl Into<Vec<u8>>) -> Reply {
    json_with_status(200, object.into())
}

pub(super) fn json_with_status(status: u16, mut object: Vec<u8>) -> Reply {
    object.push(b'\n');
    new(status, Content::Whole(object.into())).with("content-type", "application/json")
}

pub(super) fn lines(lines: Text) -> Reply {
    new(200, Content::Whole(lines)).with("content-type", "application/x-ndjson; charset=utf-8")
}

pub(super) fn events(content: Content) -> Reply {
    // Without a charset, some clients read Latin-1. Without the last header, nginx holds events back.
    new(200, content).with("content-type", "text/event-stream; charset=utf-8").with("x-accel-buffering", "no")
}

pub(crate) fn error(failure: &Failure) -> Reply {
    let reply = json_with_status(failure.status, failure.json().into());
    match failure.status {
        401 => reply.with("www-authenticate", "Bearer"),
        429 | 503 => reply.with("retry-after", &(failure.retry_after.as_secs() + 1).to_string()),
        _ => reply,
    }
}

/// Like [`error`], but sends a retriable failure to an `EventSource` as an event, because it only reconnects after
/// status 200.
pub(crate) fn error_for(head: &Parts, failure: &Failure) -> Reply {
    let is_stream = head.uri.path().ends_with("/events") && header(&head.headers, "accept") == EVENT_STREAM;
    if !is_stream || !failure.is_retriable() {
        return with_offers(head, error(failure));
    }
    events(Content::Whole(format!("{RETRY}event: closed\ndata: {}\n\n", failure.json()).into()))
}

/// Tells the caller which encodings or logins it may use instead.
fn with_offers(head: &Parts, mut reply: Reply) -> Reply {
    // A browser would ask its visitor for a password.
    let is_browser = head.headers.contains_key("origin") || header(&head.headers, "user-agent").starts_with("Mozilla/");
    match reply.status().as_u16() {
        401 if !is_browser => {
            let basic = HeaderValue::from_static(r#"Basic realm="Tidelog", charset="UTF-8""#);
            reply.headers_mut().append("www-authenticate", basic);
            reply
        }
        415 if body::is_gzip(head).is_err() => reply.with("accept-encoding", "gzip"),
        _ => reply,
    }
}

/// Returns `start`, and then server-sent events.
pub(crate) fn event_text(start: &str, events: Events) -> Text {
    let mut text = Text::default();
    text.write(&[start]);
    for (event, cursor) in events {
        if event.name != MESSAGE {
            text.write(&["event: ", event.name, "\n"]);
        }
        text.write(&["id: ", cursor.text(), "\ndata: "]);
        text.share(&event.data);
        text.write(&["\n\n"]);
    }
    text
}
