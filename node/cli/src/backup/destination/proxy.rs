//! Connects to S3 through `HTTPS_PROXY`, `HTTP_PROXY` or `ALL_PROXY`, honoring `NO_PROXY`.

use std::io;

use bytes::Bytes;
use http_body_util::Full;
use hyper::client::conn::http1::{Connection, handshake};
use hyper::header::{HOST, PROXY_AUTHORIZATION};
use hyper::{Request, Uri};
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use hyper_util::rt::TokioIo;
use kvasir_client::{Dial, Stream, Tcp, TlsHandshakeError, Wire};
use tokio::net::TcpStream;

use super::settings::Environment;
use crate::failure::Failure;

pub fn matcher(environment: &Environment) -> Result<Matcher, Failure> {
    let value = |name: &str| environment.first(&[name, &name.to_uppercase()]).unwrap_or_default();
    let proxy = |name: &str| match value(name) {
        text if text.is_empty() || is_proxy(text) => Ok(text),
        // The value may contain a password.
        _ => Err(Failure::usage(
            format!("{} is not the URL of a proxy", name.to_uppercase()),
            format!("correct or unset {}, as in http://proxy:3128", name.to_uppercase()),
        )),
    };
    let proxies = Matcher::builder()
        .all(proxy("all_proxy")?)
        .http(proxy("http_proxy")?)
        .https(proxy("https_proxy")?);
    Ok(proxies.no(value("no_proxy")).build_lossy())
}

/// A [`Matcher`] ignores a value that it cannot parse, and takes a mistyped port for none.
fn is_proxy(text: &str) -> bool {
    let proxy =
        Matcher::builder().all(text).build_lossy().intercept(&Uri::from_static("http://s3"));
    proxy.is_some_and(|proxy| url::Url::parse(&proxy.uri().to_string()).is_ok())
}

/// Returns a URL's `host:port`.
pub fn address(uri: &Uri) -> String {
    let default_port = if uri.scheme_str() == Some("http") { 80 } else { 443 };
    format!("{}:{}", uri.host().unwrap_or_default(), uri.port_u16().unwrap_or(default_port))
}

/// The route to one server. Through a proxy, TLS is tunneled and plain HTTP is forwarded.
pub struct Route {
    pub wire: Wire,
    pub proxy: Option<Intercept>,
}

impl Dial for Route {
    type Stream = Stream;

    async fn dial(&self, server: &str) -> io::Result<Stream> {
        let Some(proxy) = &self.proxy else { return self.wire.dial(server).await };
        if proxy.uri().scheme_str() != Some("http") {
            return Err(fatal_error(
                proxy,
                "is not an http:// proxy, the only kind that is supported",
            ));
        }
        let tcp =
            Tcp.dial(&address(proxy.uri())).await.map_err(|error| retryable_error(proxy, error))?;
        let tcp = if self.wire.0.is_some() { tunnel(tcp, proxy, server).await? } else { tcp };
        self.wire.over(tcp, server).await
    }

    fn drive(&self, connection: Connection<TokioIo<Stream>, Full<Bytes>>) {
        self.wire.drive(connection);
    }
}

async fn tunnel(tcp: TcpStream, proxy: &Intercept, server: &str) -> io::Result<TcpStream> {
    let http_error = |error: hyper::Error| retryable_error(proxy, error);
    let (mut sender, connection) = handshake(TokioIo::new(tcp)).await.map_err(http_error)?;
    tokio::spawn(connection.with_upgrades());
    let mut request = Request::connect(server).header(HOST, server);
    if let Some(credentials) = proxy.basic_auth() {
        request = request.header(PROXY_AUTHORIZATION, credentials);
    }
    let request = request.body(Full::<Bytes>::default()).map_err(io::Error::other)?;
    let response = sender.send_request(request).await.map_err(http_error)?;
    match response.status() {
        status if status.is_success() => {}
        status if status.is_server_error() => return Err(retryable_error(proxy, status)),
        status => return Err(fatal_error(proxy, &format!("refuses the tunnel: {status}"))),
    }
    // Unwrapping the stream loses no buffered bytes, because in TLS the client sends first.
    let upgraded =
        hyper::upgrade::on(response).await.map_err(http_error)?.downcast::<TokioIo<TcpStream>>();
    Ok(upgraded.map_err(|_| retryable_error(proxy, "the tunnel was lost"))?.io.into_inner())
}

fn retryable_error(proxy: &Intercept, reason: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!("the proxy {}: {reason}", address(proxy.uri())))
}

fn fatal_error(proxy: &Intercept, reason: &str) -> io::Error {
    io::Error::other(TlsHandshakeError::Other(format!(
        "the proxy {} {reason}",
        address(proxy.uri())
    )))
}
