//! A storage that speaks as much S3 as backups need, and fails as told.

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

/// What becomes of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    Answered,
    /// With this status, before anything is done.
    Refused(u16),
    /// Done, and the connection is cut before the answer.
    Unheard,
    /// Done late.
    Slow,
    /// Not done, and nothing is ever said.
    Silent,
}

/// The storage, with one bucket `b`.
#[derive(Clone, Default)]
pub struct Fake {
    pub files: Arc<Mutex<BTreeMap<String, Bytes>>>,
    /// What becomes of the next requests, from the last one on; the others are answered.
    pub fates: Arc<Mutex<Vec<Fate>>>,
    pub requests: Arc<Mutex<usize>>,
    /// After so many requests this becomes of all others.
    pub breaks: Arc<Mutex<Option<(usize, Fate)>>>,
}

impl Fake {
    /// Starts it; says where.
    pub async fn start(&self) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let fake = self.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let fake = fake.clone();
                tokio::spawn(async move {
                    let answer = |request| fake.clone().answer(request);
                    let served = hyper::server::conn::http1::Builder::new();
                    served.serve_connection(TokioIo::new(stream), service_fn(answer)).await.ok();
                });
            }
        });
        format!("http://{address}")
    }

    /// Starts a proxy for the user `u:p` whose tunnel to `localhost:1` leads to the storage, with the certificate in `tls`.
    pub async fn start_behind_proxy(&self, tls: &std::path::Path) -> std::net::SocketAddr {
        let chain = vec![CertificateDer::from_pem_file(tls.join("tls.crt")).unwrap()];
        let key = PrivateKeyDer::from_pem_file(tls.join("tls.key")).unwrap();
        let config =
            ServerConfig::builder().with_no_client_auth().with_single_cert(chain, key).unwrap();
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
                let Ok(mut outer) = acceptor.accept(stream).await else { continue };
                let mut inner =
                    TcpStream::connect(storage.trim_start_matches("http://")).await.unwrap();
                tokio::spawn(
                    async move { tokio::io::copy_bidirectional(&mut outer, &mut inner).await },
                );
            }
        });
        address
    }

    async fn answer(self, request: Request<Incoming>) -> Result<Response<Full<Bytes>>, String> {
        let number = {
            let mut requests = self.requests.lock().unwrap();
            *requests += 1;
            *requests
        };
        let broken = self.breaks.lock().unwrap().filter(|(after, _)| number > *after);
        let next = || self.fates.lock().unwrap().pop().unwrap_or(Fate::Answered);
        let fate = broken.map_or_else(next, |(_, fate)| fate);
        if fate == Fate::Silent {
            std::future::pending::<()>().await;
        }
        if let Fate::Refused(status) = fate {
            let mut answer = Response::new(Full::from("<Error><Code>Told</Code></Error>"));
            *answer.status_mut() = StatusCode::from_u16(status).unwrap();
            return Ok(answer);
        }
        if fate == Fate::Slow {
            tokio::time::sleep(Duration::from_millis(300)).await;
        }
        let (head, body) = request.into_parts();
        assert!(head.headers.contains_key("authorization"), "it is signed");
        let body = body.collect().await.map_err(|error| error.to_string())?.to_bytes();
        let answer = self.done(&head.method, head.uri.path(), head.uri.query(), body);
        if fate == Fate::Unheard { Err("cut".into()) } else { Ok(answer) }
    }

    fn done(
        &self,
        method: &Method,
        path: &str,
        query: Option<&str>,
        body: Bytes,
    ) -> Response<Full<Bytes>> {
        let mut files = self.files.lock().unwrap();
        let answer = |status: u16, body: Bytes| {
            let mut answer = Response::builder().status(status);
            for (name, value) in
                [("etag", "\"e\""), ("last-modified", "Tue, 23 Dec 2025 04:30:00 GMT")]
            {
                answer = answer.header(name, value);
            }
            answer.body(Full::new(body)).unwrap()
        };
        let Some(name) = path.strip_prefix("/b") else {
            return answer(404, "<Error><Code>NoSuchBucket</Code></Error>".into());
        };
        let name = name.trim_start_matches('/');
        let name = percent_encoding::percent_decode_str(name).decode_utf8_lossy().into_owned();
        match *method {
            Method::PUT => {
                files.insert(name, body);
                answer(200, Bytes::new())
            }
            Method::DELETE => {
                files.remove(&name);
                answer(204, Bytes::new())
            }
            Method::GET if name.is_empty() => {
                answer(200, list(&files, query.unwrap_or_default()).into())
            }
            Method::GET => match files.get(&name) {
                Some(bytes) => answer(200, bytes.clone()),
                None => answer(404, "<Error><Code>NoSuchKey</Code></Error>".into()),
            },
            _ => answer(405, Bytes::new()),
        }
    }
}

/// Two files a page.
fn list(files: &BTreeMap<String, Bytes>, query: &str) -> String {
    let given = |name: &str| {
        let pair = query.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='));
        percent_encoding::percent_decode_str(pair.unwrap_or_default())
            .decode_utf8_lossy()
            .into_owned()
    };
    let (prefix, after) = (given("prefix"), given("continuation-token"));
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
