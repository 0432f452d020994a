//! A fake S3 server with fault injection. It implements only the operations that backups use.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestFault {
    Healthy,
    /// Responds with this status without executing the request.
    ErrorStatus(u16),
    /// Responds as S3 does when an upload has stalled.
    Stalled,
    /// Executes the request, then closes the connection without responding.
    ResponseLost,
    /// Executes the request after a delay.
    Slow,
    /// Neither executes the request nor responds.
    Hang,
}

/// How the server treats the checksum header of an upload.
#[derive(Clone, Copy, Default)]
pub enum Checksums {
    #[default]
    Ignored,
    /// As in a bucket with Object Lock.
    Required,
    /// Answered with this status.
    Rejected(u16),
}

impl Checksums {
    fn refusal(self, has_checksum: bool) -> Option<Response<Full<Bytes>>> {
        let (status, message) = match (self, has_checksum) {
            (Self::Required, false) => {
                (400, "Content-MD5 OR x-amz-checksum- HTTP header is required")
            }
            (Self::Rejected(status), true) => (status, "Unsupported header"),
            _ => return None,
        };
        let body =
            format!("<Error><Code>InvalidRequest</Code><Message>{message}</Message></Error>");
        Some(Response::builder().status(status).body(Full::from(body)).unwrap())
    }
}

/// A fake S3 server with a single bucket, `b`.
#[derive(Clone, Default)]
pub struct FakeS3 {
    pub files: Arc<Mutex<BTreeMap<String, Bytes>>>,
    /// Faults for the next requests, popped from the end. Requests succeed once it is empty.
    pub faults: Arc<Mutex<Vec<RequestFault>>>,
    pub requests: Arc<Mutex<usize>>,
    pub checksums: Checksums,
    /// `(n, fault)` injects `fault` into every request after the first `n`.
    pub permanent_fault: Arc<Mutex<Option<(usize, RequestFault)>>>,
}

impl FakeS3 {
    /// Starts the server and returns its URL.
    pub async fn start(&self) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let fake = self.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let fake = fake.clone();
                tokio::spawn(async move {
                    let handle = |request| fake.clone().handle(request);
                    let builder = hyper::server::conn::http1::Builder::new();
                    builder.serve_connection(TokioIo::new(stream), service_fn(handle)).await.ok();
                });
            }
        });
        format!("http://{address}")
    }

    /// Starts the server behind a proxy that requires the login `u:p`. A tunnel to `localhost:1`
    /// reaches the server, using the certificate in the directory `tls`.
    pub async fn start_behind_proxy(&self, tls: &std::path::Path) -> std::net::SocketAddr {
        let chain = vec![CertificateDer::from_pem_file(tls.join("tls.crt")).unwrap()];
        let key = PrivateKeyDer::from_pem_file(tls.join("tls.key")).unwrap();
        #[expect(deprecated, reason = "why ring is the provider: see Cargo.toml")]
        let builder = ServerConfig::builder();
        let config = builder.with_no_client_auth().with_single_cert(chain, key).unwrap();
        let (acceptor, storage) = (TlsAcceptor::from(Arc::new(config)), self.start().await);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut head = String::new();
                while !head.ends_with("\r\n\r\n") {
                    head.push(stream.read_u8().await.unwrap().into());
                }
                let status =
                    if head.starts_with("CONNECT localhost:1 ") && head.contains("Basic dTpw") {
                        200
                    } else {
                        407
                    };
                stream.write_all(format!("HTTP/1.1 {status} X\r\n\r\n").as_bytes()).await.unwrap();
                let Ok(mut client) = acceptor.accept(stream).await else { continue };
                let mut server =
                    TcpStream::connect(storage.trim_start_matches("http://")).await.unwrap();
                tokio::spawn(async move {
                    tokio::io::copy_bidirectional(&mut client, &mut server).await
                });
            }
        });
        address
    }

    async fn handle(self, request: Request<Incoming>) -> Result<Response<Full<Bytes>>, String> {
        let number = {
            let mut requests = self.requests.lock().unwrap();
            *requests += 1;
            *requests
        };
        let permanent = self.permanent_fault.lock().unwrap().filter(|(after, _)| number > *after);
        let next = || self.faults.lock().unwrap().pop().unwrap_or(RequestFault::Healthy);
        let fault = permanent.map_or_else(next, |(_, fault)| fault);
        if fault == RequestFault::Hang {
            std::future::pending::<()>().await;
        }
        if let RequestFault::ErrorStatus(status) = fault {
            let mut response = Response::new(Full::from("<Error><Code>Told</Code></Error>"));
            *response.status_mut() = StatusCode::from_u16(status).unwrap();
            response.headers_mut().insert("location", "/b/elsewhere".parse().unwrap());
            return Ok(response);
        }
        if fault == RequestFault::Stalled {
            let mut response =
                Response::new(Full::from("<Error><Code>RequestTimeout</Code></Error>"));
            *response.status_mut() = StatusCode::BAD_REQUEST;
            return Ok(response);
        }
        if fault == RequestFault::Slow {
            tokio::time::sleep(Duration::from_millis(300)).await;
        }
        let (head, body) = request.into_parts();
        assert!(head.headers.contains_key("authorization"), "the request must be signed");
        let body = body.collect().await.map_err(|error| error.to_string())?.to_bytes();
        let refusal = self.checksums.refusal(head.headers.contains_key("x-amz-checksum-sha256"));
        if let Some(refusal) = refusal.filter(|_| head.method == Method::PUT) {
            return Ok(refusal);
        }
        let response = self.execute(&head.method, head.uri.path(), head.uri.query(), body);
        if fault == RequestFault::ResponseLost { Err("cut".into()) } else { Ok(response) }
    }

    fn execute(
        &self,
        method: &Method,
        path: &str,
        query: Option<&str>,
        body: Bytes,
    ) -> Response<Full<Bytes>> {
        let mut files = self.files.lock().unwrap();
        let respond = |status: u16, body: Bytes| {
            let mut respond = Response::builder().status(status);
            for (name, value) in
                [("etag", "\"e\""), ("last-modified", "Tue, 23 Dec 2025 04:30:00 GMT")]
            {
                respond = respond.header(name, value);
            }
            respond.body(Full::new(body)).unwrap()
        };
        let Some(name) = path.strip_prefix("/b") else {
            return respond(404, "<Error><Code>NoSuchBucket</Code></Error>".into());
        };
        let name = name.trim_start_matches('/');
        let name = percent_encoding::percent_decode_str(name).decode_utf8_lossy().into_owned();
        match *method {
            Method::PUT => {
                files.insert(name, body);
                respond(200, Bytes::new())
            }
            Method::DELETE => {
                files.remove(&name);
                respond(204, Bytes::new())
            }
            Method::GET if name.is_empty() => {
                respond(200, list(&files, query.unwrap_or_default()).into())
            }
            Method::GET => match files.get(&name) {
                Some(bytes) => respond(200, bytes.clone()),
                None => respond(404, "<Error><Code>NoSuchKey</Code></Error>".into()),
            },
            _ => respond(405, Bytes::new()),
        }
    }
}

/// Renders a listing with two files per page.
fn list(files: &BTreeMap<String, Bytes>, query: &str) -> String {
    let param = |name: &str| {
        let pair = query.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='));
        percent_encoding::percent_decode_str(pair.unwrap_or_default())
            .decode_utf8_lossy()
            .into_owned()
    };
    let (prefix, after) = (param("prefix"), param("continuation-token"));
    let mut found = files.iter().filter(|(name, _)| name.starts_with(&prefix) && **name > after);
    let page: Vec<_> = found.by_ref().take(2).collect();
    let contents: String = page.iter().map(|(name, bytes)| {
        format!(
            "<Contents><Key>{name}</Key><Size>{}</Size><LastModified>2025-12-23T04:30:00.000Z</LastModified></Contents>",
            bytes.len()
        )
    }).collect();
    let next = match (found.next(), page.last()) {
        (Some(_), Some((name, _))) => {
            format!("<NextContinuationToken>{name}</NextContinuationToken>")
        }
        _ => String::new(),
    };
    format!("<?xml version=\"1.0\"?><ListBucketResult>{contents}{next}</ListBucketResult>")
}
