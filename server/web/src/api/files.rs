//! The files that every broker serves without a login.

use http::request::Parts;
use tidelog_port::http_api::PATH;

use super::reply::{self, Content, Reply, WithHeader};

const JAVASCRIPT: &str = "text/javascript; charset=utf-8";

static FILES: [File; 3] = [
    File { name: "openapi.json", media_type: "application/json", text: include_str!("../openapi.json") },
    File { name: "tidelog.js", media_type: JAVASCRIPT, text: include_str!("../../js/tidelog.js") },
    File { name: "tidelog-socket.io.js", media_type: JAVASCRIPT, text: include_str!("../../js/tidelog-socket.io.js") },
];

pub(super) struct File {
    name: &'static str,
    media_type: &'static str,
    text: &'static str,
}

impl File {
    /// Returns the file at the path of a request.
    pub(super) fn at(head: &Parts) -> Option<&'static Self> {
        let name = head.uri.path().strip_prefix(PATH)?;
        FILES.iter().find(|file| file.name == name)
    }

    /// Checks whether this is a module, which the pages of any site may load.
    pub(super) fn is_module(&self) -> bool {
        self.media_type == JAVASCRIPT
    }

    pub(super) fn reply(&self) -> Reply {
        let reply = reply::new(200, Content::Whole(self.text.into())).with("content-type", self.media_type);
        if self.is_module() { reply.with("access-control-allow-origin", "*") } else { reply }
    }
}
