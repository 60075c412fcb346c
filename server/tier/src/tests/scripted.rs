//! A network that records requests, answers from a script, and never connects.

use std::collections::VecDeque;
use std::sync::Arc;

use async_trait::async_trait;
use object_store::client::{HttpClient, HttpError, HttpRequest, HttpResponse, HttpService};
use parking_lot::Mutex;

use crate::s3::S3;
use crate::{Credentials, StoreConfig};

pub(super) const ENDPOINT: &str = "http://127.0.0.1:9000";
pub(super) const KEYS: [(&str, &str); 2] =
    [("AWS_ACCESS_KEY_ID", "from-environment"), ("AWS_SECRET_ACCESS_KEY", "secret")];

/// Hangs after its last response.
#[derive(Clone, Debug)]
pub(super) struct Scripted {
    responses: Arc<Mutex<VecDeque<HttpResponse>>>,
    requests: Arc<Mutex<Vec<HttpRequest>>>,
}

impl Scripted {
    pub(super) fn new(responses: impl IntoIterator<Item = HttpResponse>) -> Self {
        Self { responses: Arc::new(Mutex::new(responses.into_iter().collect())), requests: Arc::default() }
    }

    pub(super) fn store(&self) -> S3 {
        self.store_with(Credentials::Environment, &KEYS)
    }

    pub(super) fn store_with(&self, source: Credentials, variables: &[(&str, &str)]) -> S3 {
        let variable =
            |wanted: &str| variables.iter().find(|(name, _)| *name == wanted).map(|(_, value)| value.to_string());
        S3::new(&config(ENDPOINT, source), &variable, HttpClient::new(self.clone())).expect("the config is valid")
    }

    pub(super) fn requests(&self) -> Vec<HttpRequest> {
        self.requests.lock().clone()
    }
}

#[async_trait]
impl HttpService for Scripted {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        self.requests.lock().push(request);
        let Some(response) = self.responses.lock().pop_front() else { return std::future::pending().await };
        Ok(response)
    }
}

pub(super) fn config(endpoint: &str, credentials: Credentials) -> StoreConfig {
    let location = "s3://tier/cold".parse().expect("the location is valid");
    StoreConfig { location, endpoint: Some(endpoint.to_owned()), region: None, credentials }
}

pub(super) fn response(status: u16, body: &str) -> HttpResponse {
    let head = http::Response::builder().status(status).header("etag", "\"1\"").header("content-length", body.len());
    head.body(body.to_owned().into()).expect("the status is valid")
}

pub(super) fn refusal(status: u16, code: &str) -> HttpResponse {
    response(status, &format!("<Error><Code>{code}</Code><Token-0>secret</Token-0></Error>"))
}
