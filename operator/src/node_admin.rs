//! The operator's client for the nodes' admin API.
//!
//! Requests go through a [`Transport`]. Production opens a hyper connection per request, and tests
//! substitute fake nodes. Every request has a timeout and a limit on the response size.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use hyper::{Method, Request, Response};
use kvasir_admin_api::{
    BucketResponse, DocumentPut, DocumentResponse, InitRequest, OperationRequest, OperationStatus,
    Probe, Problem, RecoverRequest, RecoveryPlan, RepairStatus, Status, probes, routes,
};
use kvasir_client::{Connections, Tls, Wire};
use kvasir_core::ring::SettingsChange;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::time::Instant;

const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// Writes get a longer timeout, because they wait for a consensus round.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// The route of bucket settings, on the client port.
const BUCKET_ROUTE: &str = "/v1/buckets/{bucket}";
const RESPONSE_MAX_BYTES: usize = 16 << 20;

pub type ResponseFuture<'a> =
    Pin<Box<dyn Future<Output = Result<Response<Bytes>, String>> + Send + 'a>>;

/// Sends a request to `host:port`.
pub trait Transport: Send + Sync {
    /// Returns the response, or why there is none. With `tls`, an untrusted server is sent nothing.
    fn exchange<'a>(
        &'a self,
        address: &'a str,
        tls: Option<&'a Tls>,
        request: Request<Full<Bytes>>,
    ) -> ResponseFuture<'a>;
}

#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum AdminError {
    /// The node did not respond, so the outcome of a write is unknown. The request can be retried.
    #[error("{address} did not respond: {message}")]
    NoResponse { address: String, message: String },
    /// The node rejected the request. The problem's code shows whether a retry can help.
    #[error("{address} refused the request: {problem}")]
    Refused { address: String, problem: Box<Problem> },
    /// The response cannot be parsed, as with a node version that this operator does not support.
    #[error(
        "{address} returned status {status} with a body that this version cannot parse: {message}"
    )]
    InvalidResponse { address: String, status: u16, message: String },
}

#[derive(Clone)]
pub struct NodeAdmin {
    transport: Arc<dyn Transport>,
    port: u16,
    tls: Option<Tls>,
    token: Option<String>,
}

impl NodeAdmin {
    pub fn new(transport: Arc<dyn Transport>, port: u16) -> Self {
        Self { transport, port, tls: None, token: None }
    }

    /// Uses TLS, and trusts the servers that `tls` trusts.
    #[must_use]
    pub fn encrypted(self, tls: Tls) -> Self {
        Self { tls: Some(tls), ..self }
    }

    /// Sends this token with every request.
    #[must_use]
    pub fn authenticated(self, token: &str) -> Self {
        Self { token: Some(token.to_owned()), ..self }
    }

    #[must_use]
    pub fn on_port(self, port: u16) -> Self {
        Self { port, ..self }
    }

    /// Applies `change`, if any, and returns the bucket's settings. Requires the client port.
    pub async fn bucket(
        &self,
        ip: &str,
        name: &str,
        change: Option<&SettingsChange>,
    ) -> Result<BucketResponse, AdminError> {
        // `fill` leaves slashes in its last value unescaped, so pass a dummy value after the name.
        let path = routes::fill(BUCKET_ROUTE, &[name.as_bytes(), b""]);
        let method = if change.is_some() { Method::PUT } else { Method::GET };
        self.send(method, ip, &path, None, change).await
    }

    pub async fn status(&self, ip: &str) -> Result<Status, AdminError> {
        self.send::<(), _>(Method::GET, ip, routes::STATUS, None, None).await
    }

    pub async fn operation(&self, ip: &str, id: &str) -> Result<OperationStatus, AdminError> {
        let path = routes::fill(routes::OPERATION, &[id.as_bytes()]);
        self.send::<(), _>(Method::GET, ip, &path, None, None).await
    }

    pub async fn repair(&self, ip: &str) -> Result<RepairStatus, AdminError> {
        self.send::<(), _>(Method::GET, ip, routes::REPAIR, None, None).await
    }

    /// Whether the container answers `/readyz` for a node that stays stopped.
    pub async fn is_stopped(&self, ip: &str) -> bool {
        let response = self.exchange::<()>(Method::GET, ip, routes::READYZ, None, None).await;
        let check = format!("{}:", probes::CHECK_STOPPED);
        response.is_ok_and(|response| response.body().starts_with(check.as_bytes()))
    }

    /// Changes the settings of undeclared buckets. The document is edited as JSON, so that it keeps
    /// exactly the fields that the nodes' version knows.
    pub async fn set_defaults(
        &self,
        ip: &str,
        token: &str,
        change: &SettingsChange,
    ) -> Result<DocumentResponse, AdminError> {
        let read = self.send::<(), _>(Method::GET, ip, routes::DOCUMENT, Some(token), None);
        let DocumentResponse { epoch, hash, mut document } = read.await?;
        (document["epoch"], document["parentHash"]) = (json!(epoch + 1), json!(hash));
        for (name, value) in json!(change).as_object().into_iter().flatten() {
            document["defaults"][name] = value.clone();
        }
        let put = DocumentPut { parent_hash: hash, document };
        self.send(Method::PUT, ip, routes::DOCUMENT, Some(token), Some(&put)).await
    }

    /// `POST /v1/stay-ready`.
    pub async fn stay_ready(&self, ip: &str, token: &str) -> Result<Probe, AdminError> {
        self.send::<(), _>(Method::POST, ip, routes::STAY_READY, Some(token), None).await
    }

    /// `POST /v1/cluster/init`.
    pub async fn init(
        &self,
        ip: &str,
        token: &str,
        request: &InitRequest,
    ) -> Result<DocumentResponse, AdminError> {
        self.send(Method::POST, ip, routes::INIT, Some(token), Some(request)).await
    }

    /// `POST /v1/cluster/recover`.
    pub async fn recover(
        &self,
        ip: &str,
        token: &str,
        request: &RecoverRequest,
    ) -> Result<RecoveryPlan, AdminError> {
        self.send(Method::POST, ip, routes::RECOVER, Some(token), Some(request)).await
    }

    /// `POST /v1/operations`.
    pub async fn post(
        &self,
        ip: &str,
        token: &str,
        request: &OperationRequest,
    ) -> Result<OperationStatus, AdminError> {
        self.send(Method::POST, ip, routes::OPERATIONS, Some(token), Some(request)).await
    }

    /// `DELETE /v1/operations/{id}`.
    pub async fn cancel(
        &self,
        ip: &str,
        token: &str,
        id: &str,
    ) -> Result<OperationStatus, AdminError> {
        let path = routes::fill(routes::OPERATION, &[id.as_bytes()]);
        self.send::<(), _>(Method::DELETE, ip, &path, Some(token), None).await
    }

    async fn send<B: Serialize, A: DeserializeOwned>(
        &self,
        method: Method,
        ip: &str,
        path: &str,
        token: Option<&str>,
        body: Option<&B>,
    ) -> Result<A, AdminError> {
        parse_response(self.address(ip), &self.exchange(method, ip, path, token, body).await?)
    }

    fn address(&self, ip: &str) -> String {
        match ip.contains(':') {
            true => format!("[{ip}]:{}", self.port),
            false => format!("{ip}:{}", self.port),
        }
    }

    async fn exchange<B: Serialize>(
        &self,
        method: Method,
        ip: &str,
        path: &str,
        token: Option<&str>,
        body: Option<&B>,
    ) -> Result<Response<Bytes>, AdminError> {
        let address = self.address(ip);
        let no_response =
            |message: String| AdminError::NoResponse { address: address.clone(), message };
        let timeout = if method == Method::GET { READ_TIMEOUT } else { WRITE_TIMEOUT };
        let mut request = Request::builder().method(method).uri(path).header(HOST, &address);
        if let Some(token) = token.or(self.token.as_deref()) {
            request = request.header(AUTHORIZATION, format!("Bearer {token}"));
        }
        let bytes = match body {
            Some(body) => {
                request = request.header(CONTENT_TYPE, "application/json");
                serde_json::to_vec(body).map_err(|error| no_response(error.to_string()))?
            }
            None => Vec::new(),
        };
        let request = request
            .body(Full::new(Bytes::from(bytes)))
            .map_err(|error| no_response(error.to_string()))?;
        let pending = self.transport.exchange(&address, self.tls.as_ref(), request);
        tokio::time::timeout(timeout, pending)
            .await
            .map_err(|_| no_response(format!("no response within {} s", timeout.as_secs())))?
            .map_err(no_response)
    }
}

fn parse_response<A: DeserializeOwned>(
    address: String,
    response: &Response<Bytes>,
) -> Result<A, AdminError> {
    let (status, body) = (response.status().as_u16(), response.body());
    let invalid = |error: serde_json::Error, address| AdminError::InvalidResponse {
        address,
        status,
        message: error.to_string(),
    };
    if response.status().is_success() {
        return serde_json::from_slice(body).map_err(|error| invalid(error, address));
    }
    match serde_json::from_slice::<Problem>(body) {
        Ok(problem) => Err(AdminError::Refused { address, problem: Box::new(problem) }),
        Err(error) => Err(invalid(error, address)),
    }
}

/// Opens one TCP connection per request.
#[derive(Debug, Default, Clone, Copy)]
pub struct TcpTransport;

impl Transport for TcpTransport {
    fn exchange<'a>(
        &'a self,
        address: &'a str,
        tls: Option<&'a Tls>,
        request: Request<Full<Bytes>>,
    ) -> ResponseFuture<'a> {
        Box::pin(async move {
            // This deadline is only an upper bound: `NodeAdmin::send` applies the real timeout.
            let deadline = Instant::now() + WRITE_TIMEOUT;
            let response = Connections::new(Wire(tls.cloned()), address, RESPONSE_MAX_BYTES)
                .exchange(request, deadline)
                .await;
            response.map_err(|error| error.to_string())
        })
    }
}

#[cfg(test)]
mod tests;
