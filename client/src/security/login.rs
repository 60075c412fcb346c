//! Logs in with a password, by SCRAM.

use std::time::Duration;

use futures_util::stream;
use tidelog_proto::api::v1::security_client::SecurityClient;
use tidelog_proto::api::{encode_status_details, v1};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::security::scram::{ClientLogin, Mechanism};
use tidelog_proto::security::{Name, Secret};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tonic::transport::Channel;
use tonic::{Code, Status};

const MECHANISM: Mechanism = Mechanism::Sha256;

/// Returns a session token and its lifetime. Fails unless the broker proves that it knows the password too.
pub(super) async fn log_in(channel: Channel, user: &Name, password: &Secret) -> Result<(Secret, Duration), Status> {
    let (sender, mut requests) = mpsc::unbounded_channel();
    // Sending fails only if the call has ended, which the responses show.
    let send = |message| drop(sender.send(v1::LoginRequest { mechanism: MECHANISM.name().to_owned(), message }));
    let (login, first) = ClientLogin::start(MECHANISM, user);
    send(first);
    let requests = stream::poll_fn(move |context| requests.poll_recv(context));
    let mut responses = SecurityClient::new(channel).login(requests).await?.into_inner();
    let ended = || Status::unavailable("the broker has ended the login");
    let challenge = responses.message().await?.ok_or_else(ended)?.message;
    let password = password.clone();
    let answered = spawn_blocking(move || login.answer(&password, &challenge)).await.ok().ok_or_else(ended)?;
    let (signature, last) = answered.map_err(|error| refusal(format!("the broker's challenge is refused: {error}")))?;
    send(last);
    let response = responses.message().await?.ok_or_else(ended)?;
    signature.check(&response.message).map_err(|_| refusal("the broker does not know the password"))?;
    Ok((Secret::new(response.token), Duration::from_millis(response.lifetime_ms)))
}

/// Returns the status for credentials that the client itself finds unusable, in the form in which brokers send it.
pub(crate) fn refusal(message: impl Into<String>) -> Status {
    let error = v1::Error::new(ErrorCode::AuthenticationFailed, message);
    Status::with_details(
        Code::Unauthenticated,
        error.message.clone(),
        encode_status_details(Code::Unauthenticated.into(), &error),
    )
}
