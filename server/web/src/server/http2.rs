//! Serves a request of HTTP/2, which arrives through the gRPC server. It runs in a task of the API, because that server
//! may keep a response after the API has stopped.

use std::convert::Infallible;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::poll_fn;
use http::{Request, Response};
use http_body::Frame;
use http_body_util::StreamBody;
use tidelog_broker::access::gate::Gate;
use tidelog_broker::connections::Caller;
use tidelog_raft::tasks::{TaskKind, spawn};
use tokio::sync::{mpsc, oneshot};
use tonic::body::Body;

use super::Server;
use crate::api::origins;
use crate::api::reply::{self, Content};
use crate::failure::{Failure, failure};
use crate::text::CHUNK_BYTES_MAX;

pub(super) fn serve(server: &Weak<Server>, gate: &Gate, request: Request<Body>) -> BoxFuture<'static, Response<Body>> {
    let (sender, response) = oneshot::channel();
    if let Some(server) = server.upgrade() {
        spawn(
            TaskKind::Client(&server.protocol.scope),
            "HTTP request",
            exchange(Arc::clone(&server), request, sender).map(drop),
        );
    } else {
        let head = request.into_parts().0;
        drop(sender.send(origins::share(gate, &head, reply::error_for(&head, &Failure::stopping())).map(whole)));
    }
    let cut = |_| reply::error(&failure!(504, RequestTimedOut, "the broker has stopped during the request")).map(whole);
    Box::pin(async move { response.await.unwrap_or_else(cut) })
}

async fn exchange(
    server: Arc<Server>,
    request: Request<Body>,
    mut sender: oneshot::Sender<Response<Body>>,
) -> Option<()> {
    let _delays_stop = server.protocol.stopping.subscribe();
    let origin = request.extensions().get::<Caller>()?.origin.clone();
    let is_head = request.method() == http::Method::HEAD;
    let (head, content) = tokio::select! {
        reply = server.respond(&origin, request) => reply.into_parts(),
        () = sender.closed() => return None,
    };
    let Content::Events(mut subscription) = content else {
        return sender.send(Response::from_parts(head, if is_head { Body::empty() } else { whole(content) })).ok();
    };

    let (chunks, mut receiver) = mpsc::channel::<Bytes>(1);
    let mut start = reply::RETRY;
    let frame = |chunk| Ok::<_, Infallible>(Frame::data(chunk));
    let frames = poll_fn(move |context| receiver.poll_recv(context).map(|chunk| chunk.map(frame)));
    sender.send(Response::from_parts(head, Body::new(StreamBody::new(frames)))).ok()?;
    loop {
        let mut text = tokio::select! {
            biased;
            events = subscription.next() => reply::event_text(std::mem::take(&mut start), events?),
            () = chunks.closed() => return None,
        };
        while !text.is_empty() {
            server.unless_stalled(&origin, chunks.send(text.take(CHUNK_BYTES_MAX)).map(Result::ok)).await?;
        }
    }
}

fn whole(content: Content) -> Body {
    if let Content::Whole(text) = content { Body::new(text) } else { Body::empty() }
}
