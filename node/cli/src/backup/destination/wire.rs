//! How the storage is asked: `object_store` makes and signs the requests, and they go the way that all requests of the
//! command line go.

use std::collections::HashMap;
use std::convert::Infallible;
use std::fmt;
use std::sync::{Arc, Mutex, Once, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt, Full};
use hyper::header::{HOST, HeaderValue, PROXY_AUTHORIZATION};
use hyper::{Request, Uri};
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use kvasir_client::{Broken, Connections, Tls, Wire};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
    HttpResponseBody, HttpService,
};
use tokio::time::Instant;

use super::proxy::{self, Route};
use crate::credentials::pem;
use crate::failure::Failure;

/// A data file has some MiB: however short the timeout, it may take this long on a slow link.
const TRANSFER: Duration = Duration::from_secs(300);
/// Longest answer.
const ANSWER_MAX_BYTES: usize = 1 << 30;

/// Whom to trust, and the connections that are open.
#[derive(Clone)]
pub struct Connector {
    tls: Tls,
    /// How long one request may take, with all that it brings back.
    attempt: Duration,
    /// The same for a data file.
    transfer: Duration,
    proxies: Arc<Matcher>,
    /// The first failure is shown while it is retried.
    warning: Arc<Once>,
    open: Arc<Mutex<HashMap<String, Arc<Connections<Route>>>>>,
}

impl Connector {
    /// Trusts the CAs that browsers trust, or only those in a file.
    ///
    /// # Errors
    /// There is no such file, or no CA in it.
    pub fn new(
        authorities: Option<String>,
        proxies: Matcher,
        timeout: Duration,
    ) -> Result<Self, Failure> {
        let tls = match authorities {
            None => Tls::of_the_web().map_err(|error| {
                Failure::error(
                    error.to_string(),
                    "set AWS_CA_BUNDLE to a PEM file of CA certificates",
                )
            })?,
            Some(path) => Tls::new(&pem("AWS_CA_BUNDLE", path.as_ref())?, None).map_err(|why| {
                let message = format!("the CAs in {path} cannot be used: {why}");
                Failure::usage(message, "set AWS_CA_BUNDLE to a PEM file of CA certificates")
            })?,
        };
        Ok(Self {
            tls,
            attempt: timeout,
            transfer: timeout.max(TRANSFER),
            proxies: Arc::new(proxies),
            warning: Arc::new(Once::new()),
            open: Arc::default(),
        })
    }

    #[cfg(test)]
    pub fn within(self, attempt: Duration) -> Self {
        Self { attempt, transfer: attempt, ..self }
    }

    fn to(&self, uri: &Uri, proxy: Option<Intercept>) -> Arc<Connections<Route>> {
        let (plain, address) = (uri.scheme_str() == Some("http"), proxy::address(uri));
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        let connections = open.entry(format!("{plain} {address}")).or_insert_with(|| {
            let wire = Wire((!plain).then(|| self.tls.clone()));
            Arc::new(Connections::new(Route { wire, proxy }, address, ANSWER_MAX_BYTES))
        });
        connections.clone()
    }
}

/// Without what is trusted.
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
        let unusable = |why: &str| {
            HttpError::new(HttpErrorKind::Unknown, std::io::Error::other(why.to_owned()))
        };
        let authority = head.uri.authority().ok_or_else(|| unusable("the address has no host"))?;
        let plain = head.uri.scheme_str() == Some("http");
        // A plain request that is not for S3 fetches credentials from the platform, which no proxy may see.
        let is_private = plain && !head.headers.contains_key("x-amz-content-sha256");
        let proxy = self.proxies.intercept(&head.uri).filter(|_| !is_private);
        let (server, connections) = (proxy::address(&head.uri), self.to(&head.uri, proxy.clone()));
        let limit = if head.uri.path().ends_with(".gz") { self.transfer } else { self.attempt };
        let host = HeaderValue::from_str(authority.as_str());
        head.headers.insert(HOST, host.map_err(|_| unusable("invalid host name"))?);
        if let Some(proxy) = proxy.filter(|_| plain) {
            head.headers
                .extend(proxy.basic_auth().map(|value| (PROXY_AUTHORIZATION, value.clone())));
        } else {
            let path = head.uri.path_and_query().map_or("/", |path| path.as_str());
            head.uri = path.parse().map_err(|_| unusable("invalid request path"))?;
        }
        let request = Request::from_parts(head, Full::new(body));
        let answer = connections.exchange(request, Instant::now() + limit).await;
        if let Err(why @ Broken::NotSent(_)) = &answer {
            self.warning
                .call_once(|| eprintln!("warning: {server}: {why}; retrying until --timeout"));
        }
        let (head, body) = answer.map_err(broken)?.into_parts();
        let body = Full::<Bytes>::new(body).map_err(|never: Infallible| match never {});
        Ok(HttpResponse::from_parts(head, HttpResponseBody::new(body)))
    }
}

/// Everything is tried again but what a person has to repair: all requests may be done twice.
fn broken(why: Broken) -> HttpError {
    let kind = match why {
        Broken::NotSent(_) => HttpErrorKind::Connect,
        Broken::Sent(_) => HttpErrorKind::Request,
        Broken::Untrusted(_) => HttpErrorKind::Unknown,
    };
    HttpError::new(kind, why)
}
