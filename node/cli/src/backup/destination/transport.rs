//! The HTTP transport for S3. `object_store` builds and signs the requests, and this module sends
//! them with the command line's own HTTP client.
//!
//! The `reqwest` connector of `object_store` follows redirects, has one timeout for all requests,
//! retries an untrusted server, sends a platform's token through the proxy, and refuses a
//! self-signed server certificate that is marked as a CA. With TLS, `reqwest` also depends on
//! `openssl-probe`, which `tests/tidy` forbids in a node.

use std::collections::HashMap;
use std::convert::Infallible;
use std::fmt;
use std::sync::{Arc, Mutex, Once, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt, Full};
use hyper::header::{HOST, HeaderValue, PROXY_AUTHORIZATION};
use hyper::{Request, StatusCode, Uri};
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use kvasir_client::{Connections, SendError, Tls, Wire};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
    HttpResponseBody, HttpService,
};
use tokio::time::Instant;

use super::proxy::{self, Route};
use crate::credentials::read_pem_option;
use crate::failure::Failure;

/// Minimum timeout for a data file, which has several MiB and may cross a slow link.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(300);
const RESPONSE_MAX_BYTES: usize = 1 << 30;

#[derive(Clone)]
pub struct Connector {
    tls: Tls,
    /// Timeout for one request, including its response body.
    request_timeout: Duration,
    /// Timeout for uploading or downloading a data file.
    transfer_timeout: Duration,
    proxies: Arc<Matcher>,
    /// Ensures that only the first connection failure prints a warning.
    warning: Arc<Once>,
    pools: Arc<Mutex<HashMap<String, Arc<Connections<Route>>>>>,
}

impl Connector {
    /// Creates a connector that trusts the CAs in the file `ca_bundle`, or else the public web CAs.
    pub fn new(
        ca_bundle: Option<String>,
        proxies: Matcher,
        timeout: Duration,
    ) -> Result<Self, Failure> {
        let tls = match ca_bundle {
            None => Tls::of_the_web().map_err(|error| {
                Failure::error(
                    error.to_string(),
                    "set AWS_CA_BUNDLE to a PEM file of CA certificates",
                )
            })?,
            Some(path) => Tls::new(&read_pem_option("AWS_CA_BUNDLE", path.as_ref())?, None)
                .map_err(|reason| {
                    let message = format!("the CAs in {path} cannot be used: {reason}");
                    Failure::usage(message, "set AWS_CA_BUNDLE to a PEM file of CA certificates")
                })?,
        };
        Ok(Self {
            tls,
            request_timeout: timeout,
            transfer_timeout: timeout.max(TRANSFER_TIMEOUT),
            proxies: Arc::new(proxies),
            warning: Arc::new(Once::new()),
            pools: Arc::default(),
        })
    }

    #[cfg(test)]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { request_timeout: timeout, transfer_timeout: timeout, ..self }
    }

    fn connections_to(&self, uri: &Uri, proxy: Option<Intercept>) -> Arc<Connections<Route>> {
        let (plain, address) = (uri.scheme_str() == Some("http"), proxy::address(uri));
        let mut pools = self.pools.lock().unwrap_or_else(PoisonError::into_inner);
        let connections = pools.entry(format!("{plain} {address}")).or_insert_with(|| {
            let wire = Wire((!plain).then(|| self.tls.clone()));
            Arc::new(Connections::new(Route { wire, proxy }, address, RESPONSE_MAX_BYTES))
        });
        connections.clone()
    }
}

impl fmt::Debug for Connector {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Connector")
    }
}

impl HttpConnector for Connector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

impl HttpService for Connector {
    fn call<'a, 'b>(
        &'a self,
        request: HttpRequest,
    ) -> BoxFuture<'b, Result<HttpResponse, HttpError>>
    where
        'a: 'b,
        Self: 'b,
    {
        Box::pin(self.exchange(request))
    }
}

impl Connector {
    async fn exchange(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (mut head, body) = request.into_parts();
        let body = body.collect().await?.to_bytes();
        let invalid_request = |reason: &str| {
            HttpError::new(HttpErrorKind::Unknown, std::io::Error::other(reason.to_owned()))
        };
        let authority =
            head.uri.authority().ok_or_else(|| invalid_request("the address has no host"))?;
        let plain = head.uri.scheme_str() == Some("http");
        // Only S3 requests have this header. Any other plain HTTP request fetches credentials from
        // the platform, and must bypass the proxy.
        let bypass_proxy = plain && !head.headers.contains_key("x-amz-content-sha256");
        let proxy = self.proxies.intercept(&head.uri).filter(|_| !bypass_proxy);
        let (server, connections) =
            (proxy::address(&head.uri), self.connections_to(&head.uri, proxy.clone()));
        let timeout = if head.uri.path().ends_with(".gz") {
            self.transfer_timeout
        } else {
            self.request_timeout
        };
        let host = HeaderValue::from_str(authority.as_str());
        head.headers.insert(HOST, host.map_err(|_| invalid_request("invalid host name"))?);
        if let Some(proxy) = proxy.filter(|_| plain) {
            head.headers
                .extend(proxy.basic_auth().map(|value| (PROXY_AUTHORIZATION, value.clone())));
        } else {
            let path = head.uri.path_and_query().map_or("/", |path| path.as_str());
            head.uri = path.parse().map_err(|_| invalid_request("invalid request path"))?;
        }
        let request = Request::from_parts(head, Full::new(body));
        let response = connections.exchange(request, Instant::now() + timeout).await;
        if let Err(reason @ SendError::NotSent(_)) = &response {
            self.warning
                .call_once(|| eprintln!("warning: {server}: {reason}; retrying until --timeout"));
        }
        let (mut head, body) = response.map_err(to_http_error)?.into_parts();
        head.status = for_retries(head.status, &body);
        let body = Full::<Bytes>::new(body).map_err(|never: Infallible| match never {});
        Ok(HttpResponse::from_parts(head, HttpResponseBody::new(body)))
    }
}

/// Returns the status by which `object_store` decides correctly whether to retry. S3 reports a
/// stalled upload as 400, and 501 is the one server error that no retry cures.
fn for_retries(status: StatusCode, body: &[u8]) -> StatusCode {
    let is_timeout = || String::from_utf8_lossy(body).contains("<Code>RequestTimeout</Code>");
    match status {
        StatusCode::BAD_REQUEST if is_timeout() => StatusCode::REQUEST_TIMEOUT,
        StatusCode::NOT_IMPLEMENTED => StatusCode::BAD_REQUEST,
        other => other,
    }
}

/// Classifies every error as retryable, except an untrusted server. Retrying is safe because all
/// requests are idempotent.
fn to_http_error(reason: SendError) -> HttpError {
    let kind = match reason {
        SendError::NotSent(_) => HttpErrorKind::Connect,
        SendError::Sent(_) => HttpErrorKind::Request,
        SendError::Untrusted(_) => HttpErrorKind::Unknown,
    };
    HttpError::new(kind, reason)
}
