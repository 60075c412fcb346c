//! Tests of [`Admin`] against a real server with scripted answers.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tidelog_proto::api::grpc::server::{self, Answer, HttpRequest, MessageLimits};
use tidelog_proto::api::v1;
use tidelog_proto::api::v1::admin_client::{CREATE_TOPICS, DESCRIBE_TOPICS};
use tidelog_proto::error_code::ErrorCode;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status};

use crate::admin::{Admin, AdminError, NewTopic};
use crate::cluster::Cluster;
use crate::{Backoff, Client};

/// A fake broker that answers `CreateTopics` with the errors in `refusals` first, then with success. `DescribeTopics`
/// reports every topic as unknown.
#[derive(Clone)]
struct Scripted {
    refusals: Arc<Mutex<Vec<ErrorCode>>>,
}

impl Scripted {
    fn serve(self, request: HttpRequest) -> Answer {
        let limits = MessageLimits::default();
        match request.uri().path() {
            path if path == CREATE_TOPICS.path() => {
                server::unary(request, limits, |request| self.create_topics(request))
            }
            path if path == DESCRIBE_TOPICS.path() => {
                server::unary(request, limits, |request| self.describe_topics(request))
            }
            _ => server::unimplemented(),
        }
    }

    async fn create_topics(
        self,
        request: Request<v1::CreateTopicsRequest>,
    ) -> Result<Response<v1::CreateTopicsResponse>, Status> {
        let topic = request.into_inner().topics.remove(0);
        let result = match self.refusals.lock().unwrap().pop() {
            Some(code) => v1::create_topics_result::Result::Error(Box::new(v1::Error::new(code, "scripted"))),
            None => v1::create_topics_result::Result::Created(v1::CreatedTopic {
                replicas_wanted: None,
                topic_id: bytes::Bytes::from_static(&[3; 16]),
                partition_count: topic.partition_count.unwrap_or(1),
                replication_factor: 1,
            }),
        };
        let results = vec![v1::CreateTopicsResult { result: Some(result) }];
        Ok(Response::new(v1::CreateTopicsResponse { results }))
    }

    async fn describe_topics(
        self,
        _: Request<v1::DescribeTopicsRequest>,
    ) -> Result<Response<v1::DescribeTopicsResponse>, Status> {
        let error = v1::Error::new(ErrorCode::UnknownTopicOrPartition, "scripted");
        let result = Some(v1::describe_topics_result::Result::Error(Box::new(error)));
        let results = vec![v1::DescribeTopicsResult { result }];
        Ok(Response::new(v1::DescribeTopicsResponse { results }))
    }
}

/// Starts a fake broker that returns the errors in `refusals`, last one first.
async fn start(refusals: Vec<ErrorCode>) -> (Admin, Arc<Mutex<Vec<ErrorCode>>>) {
    let refusals = Arc::new(Mutex::new(refusals));
    let incoming = TcpIncoming::bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = incoming.local_addr().unwrap().to_string();
    let scripted = Scripted { refusals: Arc::clone(&refusals) };
    let service = tower::service_fn(move |request| scripted.clone().serve(request));
    tokio::spawn(Server::builder().serve_with_incoming(service, incoming));
    let backoff = Backoff { initial: Duration::from_millis(1), max: Duration::from_millis(1) };
    let shared: Arc<Cluster> = Client::builder(address).backoff(backoff).retries_max(2).unconnected().unwrap();
    (Admin::new(shared), refusals)
}

#[tokio::test]
async fn retriable_errors_are_retried_and_others_reported() {
    let (admin, _) = start(vec![ErrorCode::NotController]).await;
    let created = admin.create_topic(NewTopic::new("orders").partitions(6)).await.unwrap();
    assert_eq!(created.partition_count, 6);

    let (admin, refusals) = start(vec![ErrorCode::Overloaded, ErrorCode::TopicAlreadyExists]).await;
    let error = admin.create_topic(NewTopic::new("orders")).await.unwrap_err();
    let AdminError::Refused { error, .. } = &error else { panic!("{error}") };
    assert_eq!(error.code, Some(ErrorCode::TopicAlreadyExists));
    assert_eq!(refusals.lock().unwrap().len(), 1, "no retry");
}

#[tokio::test]
async fn retries_are_limited_and_an_unknown_topic_is_reported_at_once() {
    let (admin, refusals) = start(vec![ErrorCode::NotController; 9]).await;
    assert!(admin.create_topic(NewTopic::new("orders")).await.unwrap_err().is_retriable());
    assert_eq!(refusals.lock().unwrap().len(), 6, "one try and two retries");
    let error = admin.describe_topic("orders").await.unwrap_err();
    assert_eq!(error.to_string(), "there is no topic orders; to create it, run: tidelog topic create orders");
    assert!(matches!(admin.describe_topic("a/b").await, Err(AdminError::TopicName { .. })));
}
