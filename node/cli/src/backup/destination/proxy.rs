//! Connections to S3 through the proxy of `HTTPS_PROXY`, `HTTP_PROXY` or `ALL_PROXY`, unless `NO_PROXY` exempts them.

use std::io;

use bytes::Bytes;
use http_body_util::Full;
use hyper::client::conn::http1::{Connection, handshake};
use hyper::header::{HOST, PROXY_AUTHORIZATION};
use hyper::{Request, Uri};
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use hyper_util::rt::TokioIo;
use kvasir_client::{Dial, Distrust, Stream, Tcp, Wire};
use tokio::net::TcpStream;

use super::settings::Environment;

/// Which proxy serves which URL.
pub fn matcher(environment: &Environment) -> Matcher {
    let value = |name: &str| {
        environment.first(&[name, &name.to_uppercase()]).unwrap_or_default().to_owned()
    };
    let proxies = Matcher::builder()
        .all(value("all_proxy"))
        .http(value("http_proxy"))
        .https(value("https_proxy"));
    proxies.no(value("no_proxy")).build()
}

/// `host:port` of a URL.
pub fn address(uri: &Uri) -> String {
    let usual = if uri.scheme_str() == Some("http") { 80 } else { 443 };
    format!("{}:{}", uri.host().unwrap_or_default(), uri.port_u16().unwrap_or(usual))
}

/// The way to one server. TLS goes through a tunnel; plain requests go to the proxy itself.
pub struct Route {
    pub wire: Wire,
    pub proxy: Option<Intercept>,
}

impl Dial for Route {
    type Stream = Stream;

    async fn dial(&self, server: &str) -> io::Result<Stream> {
        let Some(proxy) = &self.proxy else { return self.wire.dial(server).await };
        if proxy.uri().scheme_str() != Some("http") {
            return Err(refusal(proxy, "is not an http:// proxy, the only kind that is supported"));
        }
        let tcp = Tcp.dial(&address(proxy.uri())).await.map_err(|error| failed(proxy, error))?;
        let tcp = if self.wire.0.is_some() { tunnel(tcp, proxy, server).await? } else { tcp };
        self.wire.over(tcp, server).await
    }

    fn drive(&self, connection: Connection<TokioIo<Stream>, Full<Bytes>>) {
        self.wire.drive(connection);
    }
}

async fn tunnel(tcp: TcpStream, proxy: &Intercept, server: &str) -> io::Result<TcpStream> {
    let broken = |error: hyper::Error| failed(proxy, error);
    let (mut sender, connection) = handshake(TokioIo::new(tcp)).await.map_err(broken)?;
    tokio::spawn(connection.with_upgrades());
    let mut request = Request::connect(server).header(HOST, server);
    if let Some(credentials) = proxy.basic_auth() {
        request = request.header(PROXY_AUTHORIZATION, credentials);
    }
    let request = request.body(Full::<Bytes>::default()).map_err(io::Error::other)?;
    let answer = sender.send_request(request).await.map_err(broken)?;
    match answer.status() {
        status if status.is_success() => {}
        status if status.is_server_error() => return Err(failed(proxy, status)),
        status => return Err(refusal(proxy, &format!("refuses the tunnel: {status}"))),
    }
    // In TLS the client speaks first, so nothing has been read past the answer.
    let upgraded =
        hyper::upgrade::on(answer).await.map_err(broken)?.downcast::<TokioIo<TcpStream>>();
    Ok(upgraded.map_err(|_| failed(proxy, "the tunnel was lost"))?.io.into_inner())
}

/// A failure that is retried.
fn failed(proxy: &Intercept, why: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!("the proxy {}: {why}", address(proxy.uri())))
}

/// One that is not.
fn refusal(proxy: &Intercept, why: &str) -> io::Error {
    io::Error::other(Distrust::Other(format!("the proxy {} {why}", address(proxy.uri()))))
}
