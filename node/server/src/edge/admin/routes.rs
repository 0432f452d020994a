//! Routes requests on the admin port.
//!
//! [`kvasir_admin_api::routes::ROUTES`] lists all routes and their access rules. Unimplemented ones
//! return 501. A request is processed in this order: route, access, query, body, backend.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Incoming};
use hyper::header::{ALLOW, CONTENT_TYPE, HeaderValue, RETRY_AFTER, WWW_AUTHENTICATE};
use hyper::http::request::Parts;
use hyper::{HeaderMap, Request, Response, StatusCode};
use kvasir_admin_api::operations::SUPPORTED_OPERATIONS_HINT;
use kvasir_admin_api::problem::code;
use kvasir_admin_api::routes::RouteAccess;
use kvasir_admin_api::routes::{self, ROUTES, Route};
use kvasir_admin_api::{ApiResult, OperationPlan, OperationRequest, Probe, Problem, Top};
use kvasir_core::access::{ClusterRole, Rights};
use kvasir_core::limits::{BUCKET_MAX_BYTES, KEY_MAX_BYTES};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::backend::AdminBackend;
use super::query::{self, bad_query};
use super::{console, data};
use crate::edge::access::refusal::AccessDenied;
use crate::edge::access::{Access, AccessRequest, credentials};
use crate::edge::budget::{Budget, BudgetReservation};
use crate::edge::http::HttpResponse;
use crate::edge::http::batch;
use crate::edge::http::body;
use crate::edge::http::content::ResponseBody;
use crate::edge::http::json::Complexity;
use crate::edge::http::limits::HttpLimits;
use crate::edge::http::path::unescape;
use crate::edge::http::problem::{Code, problem_response};
use crate::edge::http::server::Handler;
use crate::remote::{Authentication, RemoteClient};

/// Sized for a cluster document with 64 K partitions, which takes a few MiB.
const BODY_MAX_BYTES: usize = 16 << 20;
/// The JSON limit for a cluster document, above what the largest one needs.
const DOCUMENT_MAX: Complexity =
    Complexity { values: 1_500_000, objects: 400_000, second_level: usize::MAX };
/// The limit for other bodies, of which the largest lists 64 K partitions.
const REQUEST_MAX: Complexity =
    Complexity { values: 200_000, objects: 66_000, second_level: usize::MAX };
const BACKEND_TIMEOUT: Duration = Duration::from_secs(30);

/// The request handler of the admin port.
pub struct Admin<B> {
    backend: Rc<B>,
    access: Access,
    limits: HttpLimits,
    budget: Budget,
}

impl<B: AdminBackend> Admin<B> {
    pub fn new(backend: Rc<B>, access: Access) -> Self {
        let limits = Self::limits();
        let budget = Budget::new(limits.bodies_max_bytes, Arc::default());
        Self { backend, access, limits, budget }
    }

    pub fn limits() -> HttpLimits {
        HttpLimits {
            connections_max: 256,
            bodies_max_bytes: 2 * BODY_MAX_BYTES,
            ..HttpLimits::default()
        }
    }

    pub async fn respond<R>(&self, request: Request<R>, remote: &RemoteClient) -> HttpResponse
    where
        R: Body<Data = Bytes>,
        R::Error: std::fmt::Display,
    {
        let (head, body) = request.into_parts();
        let route = match find_route(head.method.as_str(), head.uri.path()) {
            Ok(route) => route,
            Err(problem) => return error_response(&problem, head.uri.path()),
        };
        let path = head.uri.path().to_owned();
        let (may_see_secrets, audited_identity) = match self.authorize(route, &head, remote) {
            Ok(authorized) => authorized,
            Err(denial) => return error_response(&denial.into_problem(), &path),
        };
        let result = match route.implemented {
            true => self.dispatch(route, (&head, remote), body, may_see_secrets).await,
            false => Err(unsupported("this route")),
        };
        let mut response = result.unwrap_or_else(|problem| error_response(&problem, &path));
        if route.access == RouteAccess::Data || route.path == routes::WHOAMI {
            console::add_security_headers(response.headers_mut());
        }
        if let Some(identity) = audited_identity {
            self.access.audit_change(
                &identity,
                remote,
                AccessRequest::for_route(route.path),
                response.status().as_u16(),
            );
        }
        response
    }

    /// Authorizes a request. Returns whether the caller may see secrets and, for a change, the
    /// identity to audit.
    fn authorize(
        &self,
        route: &Route,
        head: &Parts,
        remote: &RemoteClient,
    ) -> Result<(bool, Option<Arc<Authentication>>), AccessDenied> {
        const PUBLIC_ROUTES: [&str; 8] = [
            routes::LIVEZ,
            routes::READYZ,
            routes::STARTUPZ,
            routes::METRICS,
            routes::WHOAMI,
            routes::UI,
            routes::UI_REDIRECT,
            routes::UI_FILE,
        ];
        self.access.check_cross_site(&head.method, &head.headers, &[], remote)?;
        if route.access == RouteAccess::Data {
            let tls = self.backend.clients_need_tls();
            let identity = self.access.authorize_data((&head.headers, remote), route.path, tls)?;
            return Ok((identity.user.cluster == ClusterRole::Operate, None));
        }
        if route.access == RouteAccess::Token {
            let identity = self.access.authorize_operate(&head.headers, remote, route.path)?;
            let is_read_only =
                route.method == "GET" || flag(head.uri.query(), "dryRun") == Ok(true);
            return Ok((true, (!is_read_only).then_some(identity)));
        }
        let is_public = PUBLIC_ROUTES.contains(&route.path)
            || self.access.is_open() && route.path != routes::DOCUMENT;
        Ok((!is_public && self.access.authorize_view(&head.headers, remote, route.path)?, None))
    }

    async fn dispatch<R>(
        &self,
        route: &Route,
        (head, remote): (&Parts, &RemoteClient),
        body: R,
        may_see_secrets: bool,
    ) -> ApiResult<HttpResponse>
    where
        R: Body<Data = Bytes>,
        R::Error: std::fmt::Display,
    {
        let backend = &self.backend;
        let flag = |name| flag(head.uri.query(), name);
        match (route.method, route.path) {
            (_, routes::LIVEZ) => Ok(probe(&backend.livez(), flag("verbose")?)),
            (_, routes::READYZ) => Ok(probe(&backend.readyz(), flag("verbose")?)),
            (_, routes::STARTUPZ) => Ok(probe(&backend.startupz(), flag("verbose")?)),
            (_, routes::STATUS) => {
                let mut status = with_timeout(backend.status(flag("usage")?)).await?;
                status.access = Some(self.access.authenticator().status());
                Ok(json(&status))
            }
            (_, routes::METRICS) => {
                no_query(head.uri.query())?;
                metrics_page(backend.as_ref(), |bucket| {
                    self.access.can_read(credentials(&head.headers), remote, bucket)
                })
            }
            (_, routes::OPERATIONS) => {
                let dry_run = flag("dryRun")?;
                let request: OperationRequest =
                    self.read_json(body, &head.headers, REQUEST_MAX).await?;
                self.operate(request, dry_run).await
            }
            (_, routes::RECOVER) => {
                let dry_run = flag("dryRun")?;
                let request = self.read_json(body, &head.headers, REQUEST_MAX).await?;
                Ok(json(&with_timeout(backend.recover(request, dry_run)).await?))
            }
            (_, routes::UI | routes::UI_REDIRECT | routes::UI_FILE) => {
                console::file(head.uri.path())
            }
            (_, routes::ACTIVITY) => {
                Ok(json(&backend.activity(query::step(head.uri.query())?).await))
            }
            (_, routes::WHOAMI) => {
                let (bucket, tls) = (query::bucket(head.uri.query())?, backend.clients_need_tls());
                let route_and_bucket = (route.path, bucket.as_deref());
                let whoami = self.access.whoami((&head.headers, remote), route_and_bucket, tls);
                Ok(json(&whoami.map_err(AccessDenied::into_problem)?))
            }
            (_, routes::TOP) => self.top(head, remote).await,
            (_, routes::OWNERS) => self.owners(head, remote, may_see_secrets).await,
            _ if route.access == RouteAccess::Data => {
                self.forward_to_client_api(head, remote, body).await
            }
            _ => {
                no_query(head.uri.query())?;
                self.dispatch_without_query(route, head, body, may_see_secrets).await
            }
        }
    }

    async fn dispatch_without_query<R>(
        &self,
        route: &Route,
        head: &Parts,
        body: R,
        may_see_secrets: bool,
    ) -> ApiResult<HttpResponse>
    where
        R: Body<Data = Bytes>,
        R::Error: std::fmt::Display,
    {
        let backend = &self.backend;
        match (route.method, route.path) {
            ("GET", routes::DOCUMENT) => {
                let mut response = backend.document()?;
                if !may_see_secrets && let Some(secret) = response.document.get_mut("tokenSecret") {
                    *secret = "".into();
                }
                Ok(json(&response))
            }
            ("PUT", routes::DOCUMENT) => {
                let put = self.read_json(body, &head.headers, DOCUMENT_MAX).await?;
                Ok(json(&with_timeout(backend.put_document(put)).await?))
            }
            (_, routes::STAY_READY) => {
                backend.stay_ready();
                Ok(json(&backend.readyz()))
            }
            (_, routes::INIT) => {
                let request = self.read_json(body, &head.headers, REQUEST_MAX).await?;
                Ok(json(&with_timeout(backend.init(request)).await?))
            }
            ("GET", routes::OPERATION) => {
                let id = last_segment(head.uri.path(), "/v1/operations/")?;
                Ok(json(&backend.operation(id).await?))
            }
            ("GET", routes::REPAIR) => Ok(json(&backend.repair_status())),
            ("POST", routes::REPAIR) => {
                let status =
                    backend.post_repair(self.read_json(body, &head.headers, REQUEST_MAX).await?)?;
                let mut response = json(&status);
                *response.status_mut() = StatusCode::ACCEPTED;
                Ok(response)
            }
            ("DELETE", routes::OPERATION) => {
                let id = last_segment(head.uri.path(), "/v1/operations/")?;
                Ok(json(&with_timeout(backend.cancel_operation(id)).await?))
            }
            (_, routes::REPLICA) => {
                let (bucket, key) = bucket_and_key(head.uri.path())?;
                Ok(json(&with_timeout(backend.replica_read(bucket, key)).await?))
            }
            _ => Err(unsupported("this route")),
        }
    }

    async fn top(&self, head: &Parts, remote: &RemoteClient) -> ApiResult<HttpResponse> {
        let limit = query::limit(head.uri.query())?;
        let can_read =
            |bucket: &[u8]| self.access.can_read(credentials(&head.headers), remote, bucket);
        Ok(json(&Top::from_reports(self.backend.top().await?, can_read).first(limit)))
    }

    /// Returns the owners of a key. Only operators also see the replicas' contents, as on
    /// [`routes::REPLICA`], because these include deleted and expired values.
    async fn owners(
        &self,
        head: &Parts,
        remote: &RemoteClient,
        is_operator: bool,
    ) -> ApiResult<HttpResponse> {
        let (bucket, key) = query::bucket_and_key(head.uri.query())?;
        if !is_operator {
            let request =
                AccessRequest { route: routes::OWNERS, bucket: &bucket, rights: Rights::READ };
            self.access
                .authorize(credentials(&head.headers), remote, request)
                .map_err(AccessDenied::into_problem)?;
        }
        Ok(json(&self.backend.owners((bucket, key), is_operator).await?))
    }

    /// Passes the request to the client API, with the caller's credentials.
    async fn forward_to_client_api<R>(
        &self,
        head: &Parts,
        remote: &RemoteClient,
        body: R,
    ) -> ApiResult<HttpResponse>
    where
        R: Body<Data = Bytes>,
        R::Error: std::fmt::Display,
    {
        let gateway = self.backend.gateway();
        let slot = gateway.try_reserve().map_err(data::problem)?;
        let limits = (&self.limits, batch::BODY_MAX_BYTES);
        // Use a separate budget, so that these bodies cannot starve cluster changes. The gateway
        // reservation already bounds their number.
        let budget = Budget::new(batch::BODY_MAX_BYTES, Arc::default());
        let (body, _) = read_body(body, &head.headers, limits, &budget).await?;
        let request = data::client_request(head, body)?;
        let Ok(response) = timeout(BACKEND_TIMEOUT, gateway.send(slot, request, remote)).await
        else {
            let detail = "the node did not respond within 30 s; a write may still be stored";
            return Err(Box::new(Problem::new(code::UNAVAILABLE, detail)));
        };
        Ok(response.map_err(data::problem)?.map(ResponseBody::from))
    }

    async fn operate(&self, request: OperationRequest, dry_run: bool) -> ApiResult<HttpResponse> {
        request.validate().map_err(Box::new)?;
        if dry_run && request.moves_data() && !OperationPlan::supports_dry_run(request.kind) {
            let mut problem = unsupported("a dry run of this kind of operation");
            *problem = problem.hint(SUPPORTED_OPERATIONS_HINT);
            return Err(problem);
        }
        if dry_run {
            return Ok(json(&with_timeout(self.backend.plan_operation(request)).await?));
        }
        Ok(json(&with_timeout(self.backend.post_operation(request)).await?))
    }

    async fn read_json<T, R>(&self, body: R, headers: &HeaderMap, limit: Complexity) -> ApiResult<T>
    where
        T: DeserializeOwned,
        R: Body<Data = Bytes>,
        R::Error: std::fmt::Display,
    {
        let (bytes, _reservation) =
            read_body(body, headers, (&self.limits, BODY_MAX_BYTES), &self.budget).await?;
        let complexity = Complexity::measure(&bytes);
        if complexity.values > limit.values || complexity.objects > limit.objects {
            let Complexity { values, objects, .. } = limit;
            let detail =
                format!("the body has more than {values} JSON values or {objects} objects");
            return Err(Box::new(Problem::new(code::BODY_TOO_LARGE, detail)));
        }
        serde_json::from_slice(&bytes).map_err(|error| {
            Box::new(Problem::new(
                code::MALFORMED_BODY,
                format!("invalid JSON body for this route: {error}"),
            ))
        })
    }
}

impl<B: AdminBackend + 'static> Handler for Admin<B> {
    async fn handle(
        self: Rc<Self>,
        request: Request<Incoming>,
        remote: Rc<RemoteClient>,
    ) -> HttpResponse {
        self.respond(request, &remote).await
    }
}

async fn read_body<R>(
    body: R,
    headers: &HeaderMap,
    limits: (&HttpLimits, usize),
    budget: &Budget,
) -> ApiResult<(Bytes, BudgetReservation)>
where
    R: Body<Data = Bytes>,
    R::Error: std::fmt::Display,
{
    body::read(body, headers, limits, budget).await.map_err(|problem| {
        let code = match problem.code() {
            Code::ValueTooLarge => code::BODY_TOO_LARGE,
            Code::Overloaded => code::UNAVAILABLE,
            _ => code::MALFORMED_BODY,
        };
        Box::new(Problem::new(code, problem.detail()))
    })
}

/// Finds the route for a method and an undecoded path. `HEAD` uses the `GET` route.
fn find_route(method: &str, path: &str) -> ApiResult<&'static Route> {
    let method = if method == "HEAD" { "GET" } else { method };
    let mut matching = ROUTES.iter().filter(|route| matches_pattern(route.path, path)).peekable();
    if matching.peek().is_none() {
        return Err(Box::new(Problem::new(code::UNKNOWN_ROUTE, "the admin port has no such path")));
    }
    matching.find(|route| route.method == method).ok_or_else(|| {
        let detail = format!("this path accepts only {}", allowed_methods(path));
        Box::new(Problem::new(code::METHOD_NOT_ALLOWED, detail))
    })
}

fn allowed_methods(path: &str) -> String {
    let matching = ROUTES.iter().filter(|route| matches_pattern(route.path, path));
    matching.map(|route| route.method).collect::<Vec<_>>().join(", ")
}

/// Whether a path matches a route pattern. A segment in braces matches any non-empty segment, and a
/// final `{key}` may contain slashes.
fn matches_pattern(pattern: &str, path: &str) -> bool {
    let mut segments = path.split('/');
    for part in pattern.split('/') {
        match segments.next() {
            Some(_) if part == "{key}" => return true,
            Some(segment) if part.starts_with('{') && !segment.is_empty() => {}
            Some(segment) if segment == part => {}
            _ => return false,
        }
    }
    segments.next().is_none()
}

/// Parses `?name`, `?name=true` or `?name=false`, and rejects any other parameter.
fn flag(query: Option<&str>, name: &str) -> ApiResult<bool> {
    let mut parsed = None;
    for pair in query.unwrap_or_default().split('&').filter(|pair| !pair.is_empty()) {
        let value = match pair.split_once('=').unwrap_or((pair, "true")) {
            (given, "true") if given == name => true,
            (given, "false") if given == name => false,
            (given, _) if given == name => {
                return Err(bad_query(format!("`{name}` must be true or false")));
            }
            _ => {
                return Err(bad_query(format!(
                    "unknown parameter; this route accepts only `{name}`"
                )));
            }
        };
        if parsed.replace(value).is_some() {
            return Err(bad_query(format!("`{name}` is given more than once")));
        }
    }
    Ok(parsed.unwrap_or(false))
}

fn no_query(query: Option<&str>) -> ApiResult<()> {
    match query.unwrap_or_default() {
        "" => Ok(()),
        _ => Err(bad_query("this route takes no parameters".to_owned())),
    }
}

fn bad_path(detail: &str) -> Box<Problem> {
    Box::new(Problem::new(code::BAD_PATH, detail))
}

fn unsupported(feature: &str) -> Box<Problem> {
    let detail = format!("{feature} is not supported");
    Box::new(Problem::new(code::UNSUPPORTED_OPERATION, detail))
}

fn last_segment(path: &str, prefix: &str) -> ApiResult<String> {
    let raw = path.strip_prefix(prefix).unwrap_or_default();
    let bytes = unescape(raw.as_bytes()).ok_or_else(|| bad_path("invalid percent-encoding"))?;
    let text = String::from_utf8(bytes.into_owned()).map_err(|_| bad_path("not UTF-8"))?;
    if text.len() > 64 { Err(bad_path("an id must be at most 64 bytes")) } else { Ok(text) }
}

fn bucket_and_key(path: &str) -> ApiResult<(Bytes, Bytes)> {
    let rest = path.strip_prefix("/v1/replica/").unwrap_or_default();
    let (bucket, key) = rest.split_once('/').unwrap_or((rest, ""));
    let decode = |text: &str| {
        let bytes = unescape(text.as_bytes()).map(|bytes| Bytes::from(bytes.into_owned()));
        bytes.ok_or_else(|| bad_path("invalid percent-encoding"))
    };
    let (bucket, key) = (decode(bucket)?, decode(key)?);
    if !(1..=BUCKET_MAX_BYTES).contains(&bucket.len()) {
        return Err(bad_path("a bucket name must be 1 to 255 bytes"));
    }
    if !(1..=KEY_MAX_BYTES).contains(&key.len()) {
        return Err(bad_path("a key must be 1 to 4,096 bytes"));
    }
    Ok((bucket, key))
}

/// Waits for the backend. After a timeout, the change may still take effect.
async fn with_timeout<T>(response: impl Future<Output = ApiResult<T>>) -> ApiResult<T> {
    timeout(BACKEND_TIMEOUT, response).await.unwrap_or_else(|_| {
        let detail = "the node did not respond within 30 s; a change may still be committed";
        let hint = "read /v1/cluster/document before trying again";
        Err(Box::new(Problem::new(code::UNAVAILABLE, detail).hint(hint)))
    })
}

fn json(value: &impl Serialize) -> HttpResponse {
    match serde_json::to_vec(value) {
        Ok(mut body) => {
            body.push(b'\n');
            content(StatusCode::OK, "application/json", body)
        }
        Err(error) => {
            let detail = format!("cannot encode the response as JSON: {error}");
            problem_response(&Problem::new(code::INTERNAL, detail))
        }
    }
}

fn content(status: StatusCode, content_type: &'static str, body: Vec<u8>) -> HttpResponse {
    let mut response = Response::new(ResponseBody::from(body));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

fn probe(probe: &Probe, verbose: bool) -> HttpResponse {
    let mut response = if verbose {
        json(probe)
    } else {
        content(StatusCode::OK, "text/plain; charset=utf-8", probe.plain_text().into_bytes())
    };
    let status = StatusCode::from_u16(probe.http_status());
    *response.status_mut() = status.unwrap_or(StatusCode::SERVICE_UNAVAILABLE);
    response
}

/// Renders the metrics. The page is public, so it names only buckets that the caller may read.
fn metrics_page(
    backend: &impl AdminBackend,
    can_read: impl Fn(&[u8]) -> bool,
) -> ApiResult<HttpResponse> {
    let page = backend.metrics(&can_read).render().map_err(|error| {
        Box::new(Problem::new(code::INTERNAL, format!("cannot encode the metrics: {error}")))
    })?;
    Ok(content(StatusCode::OK, "text/plain; version=0.0.4; charset=utf-8", page.into_bytes()))
}

/// Builds an error response, with the headers that its status requires.
fn error_response(problem: &Problem, path: &str) -> HttpResponse {
    let mut response = problem_response(problem);
    let headers = response.headers_mut();
    match problem.status {
        401 => {
            headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        405 => {
            if let Ok(value) = HeaderValue::try_from(allowed_methods(path)) {
                headers.insert(ALLOW, value);
            }
        }
        429 | 503 => {
            headers.insert(RETRY_AFTER, HeaderValue::from_static("1"));
        }
        _ => {}
    }
    response
}
