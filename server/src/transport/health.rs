//! The gRPC health service, `grpc.health.v1.Health`. Reports the same state as `/health/ready`.
//!
//! Kubernetes' `grpc:` probe and `grpc_health_probe` query the empty name, which stands for the whole server.

use std::pin::Pin;

use futures_util::{Stream, stream};
use tidelog_proto::api::v1::{admin_server, broker_server, groups_server};
use tokio::sync::watch;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::Health;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

/// The known service names. All have the same state, as a broker serves all services or none.
const SERVICES: [&str; 4] = ["", broker_server::SERVICE_NAME, admin_server::SERVICE_NAME, groups_server::SERVICE_NAME];

/// Whether the broker serves clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Readiness {
    /// The broker is recovering its partitions or waiting for its cluster.
    Starting,
    /// The broker serves clients.
    Ready,
    /// The broker is shutting down.
    Ending,
    /// The broker reaches no majority of its cluster.
    CutOff,
}

impl Readiness {
    /// Returns why the broker does not serve clients; `None` if it does.
    #[must_use]
    pub const fn unready_reason(self) -> Option<&'static str> {
        match self {
            Self::Starting => Some("the broker is starting"),
            Self::Ready => None,
            Self::CutOff => Some("the broker reaches no majority of its cluster"),
            Self::Ending => Some("the broker is shutting down"),
        }
    }

    const fn status(self) -> ServingStatus {
        match self {
            Self::Ready => ServingStatus::Serving,
            Self::Starting | Self::Ending | Self::CutOff => ServingStatus::NotServing,
        }
    }
}

/// Reports the broker's readiness.
#[derive(Debug)]
pub(crate) struct HealthService {
    readiness: watch::Receiver<Readiness>,
}

impl HealthService {
    pub(crate) const fn new(readiness: watch::Receiver<Readiness>) -> Self {
        Self { readiness }
    }
}

type Statuses = Pin<Box<dyn Stream<Item = Result<HealthCheckResponse, Status>> + Send>>;

#[tonic::async_trait]
impl Health for HealthService {
    type WatchStream = Statuses;

    async fn check(&self, request: Request<HealthCheckRequest>) -> Result<Response<HealthCheckResponse>, Status> {
        let service = &request.get_ref().service;
        if !SERVICES.contains(&service.as_str()) {
            return Err(Status::not_found(format!(
                "there is no service {service:?}; the empty name stands for the whole broker"
            )));
        }
        Ok(Response::new(response(self.readiness.borrow().status())))
    }

    async fn watch(&self, request: Request<HealthCheckRequest>) -> Result<Response<Statuses>, Status> {
        let is_known = SERVICES.contains(&request.get_ref().service.as_str());
        let state = (self.readiness.clone(), None);
        Ok(Response::new(Box::pin(stream::unfold(state, move |(mut readiness, sent)| async move {
            // `next_status` returns `None` at shutdown, which ends this stream. An open stream would delay the
            // shutdown.
            let status = next_status(&mut readiness, is_known, sent).await?;
            Some((Ok(response(status)), (readiness, Some(status))))
        }))))
    }
}

/// Waits until the status differs from the last one sent, and returns it. Returns `None` during shutdown.
async fn next_status(
    readiness: &mut watch::Receiver<Readiness>,
    is_known: bool,
    sent: Option<ServingStatus>,
) -> Option<ServingStatus> {
    loop {
        let now = *readiness.borrow_and_update();
        let status = if is_known { now.status() } else { ServingStatus::ServiceUnknown };
        if sent != Some(status) {
            return Some(status);
        }
        if now == Readiness::Ending {
            return None;
        }
        readiness.changed().await.ok()?;
    }
}

fn response(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status.into() }
}

#[cfg(test)]
mod tests {
    use futures_util::StreamExt;

    use super::*;

    fn asked(service: &str) -> Request<HealthCheckRequest> {
        Request::new(HealthCheckRequest { service: service.to_owned() })
    }

    #[tokio::test]
    async fn every_service_serves_only_while_the_broker_is_ready() {
        let (readiness, watched) = watch::channel(Readiness::Starting);
        let health = HealthService::new(watched);
        for (state, status) in [
            (Readiness::Starting, ServingStatus::NotServing),
            (Readiness::Ready, ServingStatus::Serving),
            (Readiness::Ending, ServingStatus::NotServing),
        ] {
            readiness.send_replace(state);
            for service in ["", "tidelog.v1.Broker", "tidelog.v1.Admin", "tidelog.v1.Groups"] {
                let answer = health.check(asked(service)).await.unwrap().into_inner();
                assert_eq!(answer.status(), status, "{service} {state:?}");
            }
            assert_eq!(state.unready_reason().is_none(), status == ServingStatus::Serving);
        }
        assert_eq!(health.check(asked("other")).await.unwrap_err().code(), tonic::Code::NotFound);
    }

    #[tokio::test]
    async fn watch_reports_every_change_and_ends_with_the_broker() {
        let (readiness, watched) = watch::channel(Readiness::Starting);
        let health = HealthService::new(watched);
        let mut statuses = health.watch(asked("tidelog.v1.Broker")).await.unwrap().into_inner();
        let mut unknown = health.watch(asked("other")).await.unwrap().into_inner();
        assert_eq!(statuses.next().await.unwrap().unwrap().status(), ServingStatus::NotServing);
        readiness.send_replace(Readiness::Ready);
        assert_eq!(statuses.next().await.unwrap().unwrap().status(), ServingStatus::Serving);
        readiness.send_replace(Readiness::Ending);
        assert_eq!(statuses.next().await.unwrap().unwrap().status(), ServingStatus::NotServing);
        assert!(statuses.next().await.is_none());
        assert_eq!(unknown.next().await.unwrap().unwrap().status(), ServingStatus::ServiceUnknown);
        assert!(unknown.next().await.is_none());
    }
}
