//! Uses the public items of `kvasir_client` as of 0.8 (483c531). Never edit this file.

use kvasir_client as client;

fn names_in_client() {
    use client::{
        BatchItem, BoxError, Broken, Bytes, Client, Config, Connections, Delete, Dial, Distrust,
        Durability, Entry, Error, ErrorKind, Level, Lock, LockOptions, Put, Result, Results,
        SendError, ServerAddress, Stream, Tcp, Tls, TlsConfigError, TlsHandshakeError, Token,
        Unusable, Update, Value, Wire, WriteResult, failover, shown_certificates,
    };
}

fn names_in_client_failover() {
    use client::failover::{
        ApiRequest, Failover, HttpRequest, NoResponse, OWNERS_HEADER, OwnerlessReads,
        RESPONSE_MAX_BYTES, Reply, RequestLimits, RetryPolicy, Transport,
    };
}

mod uses_server_address {
    use kvasir_client as client;
    fn literal(host: String, port: u16, tls: bool) -> client::ServerAddress {
        client::ServerAddress { host, port, tls }
    }
    fn parse(url: &str, port: u16, tls: bool) -> Result<client::ServerAddress, String> {
        client::ServerAddress::parse(url, port, tls)
    }
    fn authority(this: &client::ServerAddress) -> String {
        client::ServerAddress::authority(this)
    }
    fn traits(
        it: client::ServerAddress,
    ) -> impl std::fmt::Debug + Clone + PartialEq + Eq + std::fmt::Display + Send + Sync {
        it
    }
}

mod uses_batch_item {
    use kvasir_client as client;
    fn get(bucket: &str, key: impl AsRef<[u8]>) -> client::BatchItem {
        client::BatchItem::get(bucket, key)
    }
    fn traits(
        it: client::BatchItem,
    ) -> impl std::fmt::Debug
    + Clone
    + From<client::Put<'static>>
    + From<client::Delete<'static>>
    + Send
    + Sync {
        it
    }
}

mod uses_client {
    use kvasir_client as client;
    async fn batch(
        this: &client::Client,
        items: impl IntoIterator<Item = client::BatchItem>,
    ) -> client::Result<Vec<client::Result<client::Entry>>> {
        client::Client::batch(this, items).await
    }
    fn new(config: client::Config) -> client::Result<client::Client> {
        client::Client::new(config)
    }
    fn from_env() -> client::Result<client::Client> {
        client::Client::from_env()
    }
    fn with_r(this: &client::Client, level: client::Level) -> client::Client {
        client::Client::with_r(this, level)
    }
    fn with_w(this: &client::Client, level: client::Level) -> client::Client {
        client::Client::with_w(this, level)
    }
    fn with_sloppy(this: &client::Client, sloppy: bool) -> client::Client {
        client::Client::with_sloppy(this, sloppy)
    }
    fn with_durability(this: &client::Client, durability: client::Durability) -> client::Client {
        client::Client::with_durability(this, durability)
    }
    fn with_timeout(this: &client::Client, timeout: std::time::Duration) -> client::Client {
        client::Client::with_timeout(this, timeout)
    }
    fn with_attempt_timeout(this: &client::Client, timeout: std::time::Duration) -> client::Client {
        client::Client::with_attempt_timeout(this, timeout)
    }
    async fn get(
        this: &client::Client,
        bucket: &str,
        key: impl AsRef<[u8]>,
    ) -> client::Result<client::Entry> {
        client::Client::get(this, bucket, key).await
    }
    async fn lock(
        this: &client::Client,
        bucket: &str,
        key: impl AsRef<[u8]>,
        options: client::LockOptions,
    ) -> client::Result<client::Lock> {
        client::Client::lock(this, bucket, key, options).await
    }
    fn keys(
        this: &client::Client,
        bucket: &str,
        prefix: impl AsRef<[u8]>,
    ) -> client::Results<bytes::Bytes> {
        client::Client::keys(this, bucket, prefix)
    }
    fn watch(
        this: &client::Client,
        bucket: &str,
        key: impl AsRef<[u8]>,
    ) -> client::Results<client::Entry> {
        client::Client::watch(this, bucket, key)
    }
    fn put<'s>(
        this: &'s client::Client,
        bucket: &str,
        key: impl AsRef<[u8]>,
        value: impl Into<bytes::Bytes>,
    ) -> client::Put<'s> {
        client::Client::put(this, bucket, key, value)
    }
    fn delete<'s>(
        this: &'s client::Client,
        bucket: &str,
        key: impl AsRef<[u8]>,
    ) -> client::Delete<'s> {
        client::Client::delete(this, bucket, key)
    }
    fn update<'a, V: Into<bytes::Bytes>>(
        this: &'a client::Client,
        bucket: &str,
        key: impl AsRef<[u8]>,
        change: impl FnOnce(Option<&[u8]>) -> client::Result<V, client::BoxError> + Send + 'a,
    ) -> client::Update<'a> {
        client::Client::update(this, bucket, key, change)
    }
    fn traits(it: client::Client) -> impl Clone + Send + Sync {
        it
    }
}

mod uses_config {
    use kvasir_client as client;
    fn literal(
        urls: String,
        tls: Option<client::Tls>,
        token: Option<client::Token>,
    ) -> client::Config {
        client::Config { urls, tls, token }
    }
    fn new(urls: impl Into<String>) -> client::Config {
        client::Config::new(urls)
    }
    fn from_env() -> client::Result<client::Config> {
        client::Config::from_env()
    }
    fn traits(it: client::Config) -> impl Clone + Default + Send + Sync {
        it
    }
}

mod uses_token {
    use kvasir_client as client;
    fn variants(it: client::Token) {
        {
            use client::Token::{File, Fixed};
        }
        match it {
            client::Token::Fixed(field_0) => {
                let _: String = field_0;
            }
            client::Token::File(field_0) => {
                let _: std::path::PathBuf = field_0;
            }
        }
    }
    fn traits(it: client::Token) -> impl Clone + std::fmt::Debug + Send + Sync {
        it
    }
}

mod uses_connections {
    use kvasir_client as client;
    fn new<D: client::Dial>(
        dial: D,
        address: impl Into<String>,
        max_body_bytes: usize,
    ) -> client::Connections<D> {
        <client::Connections<D>>::new(dial, address, max_body_bytes)
    }
    async fn exchange<D: client::Dial>(
        this: &client::Connections<D>,
        request: hyper::Request<http_body_util::Full<bytes::Bytes>>,
        deadline: tokio::time::Instant,
    ) -> Result<hyper::Response<bytes::Bytes>, client::SendError> {
        <client::Connections<D>>::exchange(this, request, deadline).await
    }
    fn implements_transport<D: client::Dial>(
        it: client::Connections<D>,
    ) -> impl client::failover::Transport {
        it
    }
}

mod uses_dial {
    use kvasir_client as client;
    struct Required;
    impl client::Dial for Required {
        type Stream = tokio::net::TcpStream;
        fn dial(&self, address: &str) -> impl Future<Output = std::io::Result<Self::Stream>> {
            async { panic!() }
        }
        fn drive(
            &self,
            connection: hyper::client::conn::http1::Connection<
                hyper_util::rt::TokioIo<Self::Stream>,
                http_body_util::Full<bytes::Bytes>,
            >,
        ) {
            panic!()
        }
    }
}

mod uses_send_error {
    use kvasir_client as client;
    fn variants(it: client::SendError) {
        {
            use client::SendError::{NotSent, Sent, Untrusted};
        }
        match it {
            client::SendError::NotSent(field_0) => {
                let _: String = field_0;
            }
            client::SendError::Untrusted(field_0) => {
                let _: client::TlsHandshakeError = field_0;
            }
            client::SendError::Sent(field_0) => {
                let _: String = field_0;
            }
        }
    }
    fn traits(
        it: client::SendError,
    ) -> impl std::fmt::Debug + Clone + PartialEq + Eq + std::error::Error + Send + Sync {
        it
    }
}

mod uses_tcp {
    use kvasir_client as client;
    fn literal() -> client::Tcp {
        client::Tcp
    }
    fn traits(
        it: client::Tcp,
    ) -> impl std::fmt::Debug
    + Default
    + Clone
    + Copy
    + client::Dial<Stream = tokio::net::TcpStream>
    + Send
    + Sync {
        it
    }
}

mod uses_entry {
    use kvasir_client as client;
    fn fields(it: client::Entry) {
        let _: Vec<client::Value> = it.siblings;
        let _: Option<String> = it.context;
        let _: Option<String> = it.etag;
        let _: bool = it.reached_owner;
    }
    fn value<'s>(this: &'s client::Entry) -> client::Result<Option<&'s bytes::Bytes>> {
        client::Entry::value(this)
    }
    fn merged<V: Into<bytes::Bytes>>(
        this: &client::Entry,
        merge: impl FnOnce(&[client::Value]) -> client::Result<V, client::BoxError>,
    ) -> client::Result<Option<bytes::Bytes>> {
        client::Entry::merged(this, merge)
    }
    fn traits(it: client::Entry) -> impl std::fmt::Debug + Clone + PartialEq + Eq + Send + Sync {
        it
    }
}

mod uses_value {
    use kvasir_client as client;
    fn literal(data: bytes::Bytes, content_type: Option<String>) -> client::Value {
        client::Value { data, content_type }
    }
    fn traits(
        it: client::Value,
    ) -> impl std::fmt::Debug + Clone + PartialEq + Eq + serde::de::DeserializeOwned + Send + Sync
    {
        it
    }
}

mod uses_write_result {
    use kvasir_client as client;
    fn fields(it: client::WriteResult) {
        let _: Option<String> = it.context;
        let _: Option<String> = it.etag;
    }
    fn traits(
        it: client::WriteResult,
    ) -> impl std::fmt::Debug + Clone + PartialEq + Eq + Send + Sync {
        it
    }
}

fn alias_box_error(it: client::BoxError) -> Box<dyn std::error::Error + Send + Sync> {
    it
}

mod uses_error {
    use kvasir_client as client;
    fn kind(this: &client::Error) -> client::ErrorKind {
        client::Error::kind(this)
    }
    fn code<'s>(this: &'s client::Error) -> Option<&'s str> {
        client::Error::code(this)
    }
    fn may_be_stored(this: &client::Error) -> bool {
        client::Error::may_be_stored(this)
    }
    fn traits(
        it: client::Error,
    ) -> impl std::fmt::Debug + std::fmt::Display + std::error::Error + Send + Sync {
        it
    }
}

mod uses_error_kind {
    use kvasir_client as client;
    fn variants(it: client::ErrorKind) {
        {
            use client::ErrorKind::{
                Application, ConditionFailed, Conflict, Lock, LockLost, NoOwner, Other, Unavailable,
            };
        }
        match it {
            client::ErrorKind::Unavailable => {}
            client::ErrorKind::NoOwner => {}
            client::ErrorKind::ConditionFailed => {}
            client::ErrorKind::Conflict => {}
            client::ErrorKind::Lock => {}
            client::ErrorKind::LockLost => {}
            client::ErrorKind::Application => {}
            client::ErrorKind::Other => {}
            _ => {}
        }
    }
    fn traits(
        it: client::ErrorKind,
    ) -> impl std::fmt::Debug + Clone + Copy + PartialEq + Eq + Send + Sync {
        it
    }
}

fn alias_result<T, E>(it: client::Result<T, E>) -> std::result::Result<T, E> {
    it
}

mod uses_lock {
    use kvasir_client as client;
    fn is_held(this: &client::Lock) -> bool {
        client::Lock::is_held(this)
    }
    async fn lost(this: &client::Lock) {
        client::Lock::lost(this).await
    }
    async fn release(this: client::Lock) -> client::Result<()> {
        client::Lock::release(this).await
    }
    fn traits(it: client::Lock) -> impl Send + Sync {
        it
    }
}

mod uses_lock_options {
    use kvasir_client as client;
    fn literal(ttl: std::time::Duration, timeout: std::time::Duration) -> client::LockOptions {
        client::LockOptions { ttl, timeout }
    }
    fn traits(
        it: client::LockOptions,
    ) -> impl std::fmt::Debug + Clone + Copy + Default + Send + Sync {
        it
    }
}

mod uses_durability {
    use kvasir_client as client;
    fn variants(it: client::Durability) {
        {
            use client::Durability::{Each, Group, Memory, Periodic};
        }
        match it {
            client::Durability::Memory => {}
            client::Durability::Periodic => {}
            client::Durability::Group => {}
            client::Durability::Each => {}
        }
    }
    fn traits(
        it: client::Durability,
    ) -> impl std::fmt::Debug + Clone + Copy + PartialEq + Eq + std::fmt::Display + Send + Sync
    {
        it
    }
}

mod uses_level {
    use kvasir_client as client;
    fn variants(it: client::Level) {
        {
            use client::Level::{All, Count, EachQuorum, LocalOne, LocalQuorum, One, Quorum};
        }
        match it {
            client::Level::One => {}
            client::Level::Quorum => {}
            client::Level::All => {}
            client::Level::LocalOne => {}
            client::Level::LocalQuorum => {}
            client::Level::EachQuorum => {}
            client::Level::Count(field_0) => {
                let _: u32 = field_0;
            }
        }
    }
    fn traits(
        it: client::Level,
    ) -> impl std::fmt::Debug + Clone + Copy + PartialEq + Eq + std::fmt::Display + Send + Sync
    {
        it
    }
}

async fn shown_certificates(
    address: &str,
    deadline: tokio::time::Instant,
) -> Result<Vec<Vec<u8>>, client::SendError> {
    client::shown_certificates(address, deadline).await
}

mod uses_results {
    use kvasir_client as client;
    async fn try_next<T>(this: &mut client::Results<T>) -> client::Result<Option<T>> {
        <client::Results<T>>::try_next(this).await
    }
    fn implements_stream<T>(
        it: client::Results<T>,
    ) -> impl futures_util::stream::Stream<Item = client::Result<T>> {
        it
    }
}

mod uses_stream {
    use kvasir_client as client;
    fn variants(it: client::Stream) {
        {
            use client::Stream::{Plain, Tls};
        }
        match it {
            client::Stream::Plain { tcp, heard } => {
                let _: tokio::net::TcpStream = tcp;
                let _: bool = heard;
            }
            client::Stream::Tls(field_0) => {
                let _: Box<tokio_rustls::client::TlsStream<tokio::net::TcpStream>> = field_0;
            }
        }
    }
    fn traits(
        it: client::Stream,
    ) -> impl tokio::io::AsyncRead + tokio::io::AsyncWrite + Send + Sync {
        it
    }
}

mod uses_tls {
    use kvasir_client as client;
    fn new(
        authorities: &[u8],
        identity: Option<(&[u8], &[u8])>,
    ) -> Result<client::Tls, client::TlsConfigError> {
        client::Tls::new(authorities, identity)
    }
    fn of_the_web() -> Result<client::Tls, client::TlsConfigError> {
        client::Tls::of_the_web()
    }
    fn for_name(this: client::Tls, name: &str) -> Result<client::Tls, client::TlsConfigError> {
        client::Tls::for_name(this, name)
    }
    fn traits(it: client::Tls) -> impl Clone + Send + Sync {
        it
    }
}

mod uses_tls_config_error {
    use kvasir_client as client;
    fn variants(it: client::TlsConfigError) {
        {
            use client::TlsConfigError::{Authorities, Certificate, Key, Mismatch, Name, Other};
        }
        match it {
            client::TlsConfigError::Authorities => {}
            client::TlsConfigError::Certificate => {}
            client::TlsConfigError::Key => {}
            client::TlsConfigError::Mismatch => {}
            client::TlsConfigError::Name => {}
            client::TlsConfigError::Other(field_0) => {
                let _: String = field_0;
            }
        }
    }
    fn traits(
        it: client::TlsConfigError,
    ) -> impl std::fmt::Debug + Clone + PartialEq + Eq + std::error::Error + Send + Sync {
        it
    }
}

mod uses_wire {
    use kvasir_client as client;
    fn literal(field_0: Option<client::Tls>) -> client::Wire {
        client::Wire(field_0)
    }
    async fn over(
        this: &client::Wire,
        tcp: tokio::net::TcpStream,
        address: &str,
    ) -> std::io::Result<client::Stream> {
        client::Wire::over(this, tcp, address).await
    }
    fn traits(
        it: client::Wire,
    ) -> impl Clone + Default + client::Dial<Stream = client::Stream> + Send + Sync {
        it
    }
}

mod uses_tls_handshake_error {
    use kvasir_client as client;
    fn variants(it: client::TlsHandshakeError) {
        {
            use client::TlsHandshakeError::{
                CertificateRefused, CertificateWanted, Expired, NotYetValid, Other, PlainOnly,
                TlsOnly, UnknownCa, WrongName,
            };
        }
        match it {
            client::TlsHandshakeError::UnknownCa => {}
            client::TlsHandshakeError::Expired => {}
            client::TlsHandshakeError::NotYetValid => {}
            client::TlsHandshakeError::WrongName { expected, presented } => {
                let _: String = expected;
                let _: String = presented;
            }
            client::TlsHandshakeError::PlainOnly => {}
            client::TlsHandshakeError::TlsOnly => {}
            client::TlsHandshakeError::CertificateWanted => {}
            client::TlsHandshakeError::CertificateRefused(field_0) => {
                let _: &'static str = field_0;
            }
            client::TlsHandshakeError::Other(field_0) => {
                let _: String = field_0;
            }
        }
    }
    fn of(error: &(dyn std::error::Error + 'static)) -> Option<client::TlsHandshakeError> {
        client::TlsHandshakeError::of(error)
    }
    fn implements_from_2<'r>(
        it: client::TlsHandshakeError,
    ) -> impl From<&'r tokio_rustls::rustls::Error> {
        it
    }
    fn implements_from_3<'r>(
        it: client::TlsHandshakeError,
    ) -> impl From<&'r tokio_rustls::rustls::CertificateError> {
        it
    }
    fn implements_from_4<'r>(
        it: client::TlsHandshakeError,
    ) -> impl From<&'r tokio_rustls::rustls::AlertDescription> {
        it
    }
    fn traits(
        it: client::TlsHandshakeError,
    ) -> impl std::fmt::Debug + Clone + PartialEq + Eq + std::error::Error + Send + Sync {
        it
    }
}

mod uses_delete {
    use kvasir_client as client;
    fn context(this: client::Delete<'_>, context: impl Into<String>) -> client::Delete<'_> {
        <client::Delete<'_>>::context(this, context)
    }
    fn if_match(this: client::Delete<'_>, etag: impl Into<String>) -> client::Delete<'_> {
        <client::Delete<'_>>::if_match(this, etag)
    }
    fn implements_into_future<'a>(
        it: client::Delete<'a>,
    ) -> impl IntoFuture<Output = client::Result<client::WriteResult>> {
        it
    }
    fn traits<'a>(it: client::Delete<'a>) -> impl Send + Sync {
        it
    }
}

mod uses_put {
    use kvasir_client as client;
    fn context(this: client::Put<'_>, context: Option<String>) -> client::Put<'_> {
        <client::Put<'_>>::context(this, context)
    }
    fn ttl(this: client::Put<'_>, ttl: std::time::Duration) -> client::Put<'_> {
        <client::Put<'_>>::ttl(this, ttl)
    }
    fn content_type(this: client::Put<'_>, content_type: impl Into<String>) -> client::Put<'_> {
        <client::Put<'_>>::content_type(this, content_type)
    }
    fn if_match(this: client::Put<'_>, etag: impl Into<String>) -> client::Put<'_> {
        <client::Put<'_>>::if_match(this, etag)
    }
    fn if_absent(this: client::Put<'_>) -> client::Put<'_> {
        <client::Put<'_>>::if_absent(this)
    }
    fn implements_into_future<'a>(
        it: client::Put<'a>,
    ) -> impl IntoFuture<Output = client::Result<client::WriteResult>> {
        it
    }
    fn traits<'a>(it: client::Put<'a>) -> impl Send + Sync {
        it
    }
}

mod uses_update {
    use kvasir_client as client;
    fn merge<'a, V: Into<bytes::Bytes>>(
        this: client::Update<'a>,
        merge: impl FnOnce(&[client::Value]) -> client::Result<V, client::BoxError> + Send + 'a,
    ) -> client::Update<'a> {
        <client::Update<'a>>::merge(this, merge)
    }
    fn ttl<'a>(this: client::Update<'a>, ttl: std::time::Duration) -> client::Update<'a> {
        <client::Update<'a>>::ttl(this, ttl)
    }
    fn content_type<'a>(
        this: client::Update<'a>,
        content_type: impl Into<String>,
    ) -> client::Update<'a> {
        <client::Update<'a>>::content_type(this, content_type)
    }
    fn implements_into_future<'a>(
        it: client::Update<'a>,
    ) -> impl IntoFuture<Output = client::Result<bytes::Bytes>> {
        it
    }
    fn traits<'a>(it: client::Update<'a>) -> impl Send {
        it
    }
}

fn alias_broken(it: client::Broken) -> client::SendError {
    it
}
fn alias_unusable(it: client::Unusable) -> client::TlsConfigError {
    it
}
fn alias_distrust(it: client::Distrust) -> client::TlsHandshakeError {
    it
}
const _: &str = client::failover::OWNERS_HEADER;
const _: usize = client::failover::RESPONSE_MAX_BYTES;

mod uses_failover_retry_policy {
    use kvasir_client as client;
    fn variants(it: client::failover::RetryPolicy) {
        {
            use client::failover::RetryPolicy::{Always, UnlessSent};
        }
        match it {
            client::failover::RetryPolicy::Always => {}
            client::failover::RetryPolicy::UnlessSent => {}
        }
    }
    fn for_write(method: &hyper::Method, is_conditional: bool) -> client::failover::RetryPolicy {
        client::failover::RetryPolicy::for_write(method, is_conditional)
    }
    fn traits(
        it: client::failover::RetryPolicy,
    ) -> impl std::fmt::Debug + Clone + Copy + PartialEq + Eq + Send + Sync {
        it
    }
}

mod uses_failover_ownerless_reads {
    use kvasir_client as client;
    fn variants(it: client::failover::OwnerlessReads) {
        {
            use client::failover::OwnerlessReads::{Accept, Retry, TryOtherServers};
        }
        match it {
            client::failover::OwnerlessReads::Accept => {}
            client::failover::OwnerlessReads::TryOtherServers => {}
            client::failover::OwnerlessReads::Retry => {}
        }
    }
    fn traits(
        it: client::failover::OwnerlessReads,
    ) -> impl std::fmt::Debug + Clone + Copy + PartialEq + Eq + Send + Sync {
        it
    }
}

mod uses_failover_api_request {
    use kvasir_client as client;
    fn literal(
        method: hyper::Method,
        target: String,
        headers: Vec<(&'static str, String)>,
        body: bytes::Bytes,
        retry: client::failover::RetryPolicy,
    ) -> client::failover::ApiRequest {
        client::failover::ApiRequest { method, target, headers, body, retry }
    }
    fn get(target: impl Into<String>) -> client::failover::ApiRequest {
        client::failover::ApiRequest::get(target)
    }
    fn traits(it: client::failover::ApiRequest) -> impl std::fmt::Debug + Clone + Send + Sync {
        it
    }
}

mod uses_failover_reply {
    use kvasir_client as client;
    fn literal(
        status: u16,
        headers: hyper::header::HeaderMap,
        body: bytes::Bytes,
        server: String,
        retries: u32,
        may_be_stored: bool,
    ) -> client::failover::Reply {
        client::failover::Reply { status, headers, body, server, retries, may_be_stored }
    }
    fn header<'s>(this: &'s client::failover::Reply, name: &str) -> Option<&'s str> {
        client::failover::Reply::header(this, name)
    }
    fn is_problem(this: &client::failover::Reply, code: &str) -> bool {
        client::failover::Reply::is_problem(this, code)
    }
    fn lacks_owners(this: &client::failover::Reply) -> bool {
        client::failover::Reply::lacks_owners(this)
    }
    fn traits(it: client::failover::Reply) -> impl std::fmt::Debug + Clone + Send + Sync {
        it
    }
}

mod uses_failover_no_response {
    use kvasir_client as client;
    fn literal(
        errors: Vec<String>,
        was_sent: bool,
        tls_error: Option<(String, client::TlsHandshakeError)>,
    ) -> client::failover::NoResponse {
        client::failover::NoResponse { errors, was_sent, tls_error }
    }
    fn traits(
        it: client::failover::NoResponse,
    ) -> impl std::fmt::Debug + Clone + Default + std::fmt::Display + std::error::Error + Send + Sync
    {
        it
    }
}

mod uses_failover_request_limits {
    use kvasir_client as client;
    fn literal(
        total: std::time::Duration,
        attempt: std::time::Duration,
        tries: u32,
    ) -> client::failover::RequestLimits {
        client::failover::RequestLimits { total, attempt, tries }
    }
    fn traits(it: client::failover::RequestLimits) -> impl std::fmt::Debug + Clone + Send + Sync {
        it
    }
}

fn alias_failover_http_request(
    it: client::failover::HttpRequest,
) -> hyper::Request<http_body_util::Full<bytes::Bytes>> {
    it
}

mod uses_failover_transport {
    use kvasir_client as client;
    struct Required;
    impl client::failover::Transport for Required {
        fn send(
            &self,
            request: client::failover::HttpRequest,
            deadline: tokio::time::Instant,
        ) -> impl Future<Output = Result<hyper::Response<bytes::Bytes>, client::SendError>>
        {
            async { panic!() }
        }
    }
}

mod uses_failover_failover {
    use kvasir_client as client;
    fn fields<T>(it: client::failover::Failover<T>) {
        let _: client::failover::OwnerlessReads = it.ownerless_reads;
    }
    fn new<T: client::failover::Transport>(
        servers: impl IntoIterator<Item = (client::ServerAddress, T)>,
    ) -> client::failover::Failover<T> {
        <client::failover::Failover<T>>::new(servers)
    }
    fn server_count<T: client::failover::Transport>(this: &client::failover::Failover<T>) -> usize {
        <client::failover::Failover<T>>::server_count(this)
    }
    fn transports_mut<'s, T: client::failover::Transport>(
        this: &'s mut client::failover::Failover<T>,
    ) -> impl Iterator<Item = (&'s client::ServerAddress, &'s mut T)> {
        <client::failover::Failover<T>>::transports_mut(this)
    }
    fn preferred<'s, T: client::failover::Transport>(
        this: &'s client::failover::Failover<T>,
    ) -> &'s client::ServerAddress {
        <client::failover::Failover<T>>::preferred(this)
    }
    fn prefer_next<T: client::failover::Transport>(this: &client::failover::Failover<T>) {
        <client::failover::Failover<T>>::prefer_next(this)
    }
    async fn send<T: client::failover::Transport>(
        this: &client::failover::Failover<T>,
        request: &client::failover::ApiRequest,
        limits: &client::failover::RequestLimits,
        first: Option<usize>,
    ) -> Result<client::failover::Reply, client::failover::NoResponse> {
        <client::failover::Failover<T>>::send(this, request, limits, first).await
    }
}

fn variants_by_old_names() -> (client::Broken, client::Unusable, client::Distrust) {
    (client::Broken::Sent(String::new()), client::Unusable::Key, client::Distrust::Expired)
}

fn requests_can_be_spawned(it: client::Client) -> impl Future<Output = client::Result<()>> + Send {
    async move {
        let entry = it.get("b", "k").await?;
        it.put("b", "k", "v").context(entry.context).await?;
        it.update("b", "k", |_| Ok("v")).merge(|_| Ok("v")).await?;
        it.delete("b", "k").await?;
        it.batch([client::BatchItem::get("b", "k"), it.put("b", "k", "v").into()]).await?;
        it.watch("b", "k").try_next().await?;
        it.lock("b", "k", Default::default()).await?.release().await
    }
}
