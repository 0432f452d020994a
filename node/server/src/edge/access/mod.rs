//! Authentication and authorization on the client and admin ports.
//!
//! Without an access file ([`Access::is_open`]) any client may read and write, and cluster-wide
//! changes require this node's bearer token. A loopback listener requires no token, unless
//! `access.trust_loopback` is off.
//!
//! With an access file, each request is authenticated ([`authentication`]) and checked against
//! [`kvasir_core::access`]. The identity is cached on the connection until its credentials, the
//! file or the admin token change.
//!
//! Only hashes of tokens are kept, and they are compared in constant time, so that neither a memory
//! dump nor response timing reveals a token. All listeners of a node share this state.

mod admin_data;
pub mod authentication;
pub mod cross_site;
pub mod failures;
pub mod refusal;

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use hyper::header::AUTHORIZATION;
use hyper::{HeaderMap, Method};
use kvasir_core::access::{AccessRules, ClusterRole, Rights, User};

use crate::remote::{AuthMethod, Authentication, RemoteClient};
use authentication::Authenticator;
use failures::{Failures, Port};
use refusal::{AccessDenied, DenialReason};

/// The access policy of one listener.
#[derive(Clone)]
pub struct Access {
    port: Port,
    /// The port number, if the listener is reachable only from this machine.
    loopback_port: Option<u16>,
    shared: Arc<SharedAccess>,
}

struct SharedAccess {
    trusts_loopback: bool,
    authenticator: Authenticator,
    failures: Failures,
}

/// The rights that a request needs on a bucket.
#[derive(Debug, Clone, Copy)]
pub struct AccessRequest<'a> {
    /// The route or command, without the key.
    pub route: &'static str,
    pub bucket: &'a [u8],
    pub rights: Rights,
}

impl<'a> AccessRequest<'a> {
    pub fn settings(bucket: &'a [u8]) -> Self {
        Self { route: "/v1/buckets/{bucket}", bucket, rights: Rights::ADMIN }
    }

    /// A request to a route that involves no bucket.
    pub fn for_route(route: &'static str) -> Self {
        Self { route, bucket: b"", rights: Rights::NONE }
    }
}

pub fn credentials(headers: &HeaderMap) -> Option<&[u8]> {
    headers.get(AUTHORIZATION).map(|value| value.as_bytes())
}

/// Returns the port of a listener that is reachable only from this machine. Real listeners have a
/// numeric address. One without it belongs to a simulated host, and counts as loopback.
fn loopback_port(address: &str) -> Option<u16> {
    match address.parse::<SocketAddr>() {
        Ok(address) => address.ip().is_loopback().then_some(address.port()),
        Err(_) => Some(address.rsplit(':').next().and_then(|port| port.parse().ok()).unwrap_or(0)),
    }
}

/// Omits the tokens.
impl fmt::Debug for Access {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "Access({})", self.port.name())
    }
}

impl Access {
    /// Creates a node's policy, without an admin token or a listener (see
    /// [`Access::for_listener`]). `rules` come from the access file, if any. `allow_plain` accepts
    /// user tokens without TLS.
    pub fn new(trusts_loopback: bool, rules: Option<AccessRules>, allow_plain: bool) -> Self {
        let (authenticator, failures) =
            (Authenticator::new(rules, allow_plain), Failures::default());
        let shared = Arc::new(SharedAccess { trusts_loopback, authenticator, failures });
        Self { port: Port::Admin, loopback_port: None, shared }
    }

    pub fn for_listener(&self, port: Port, address: &str) -> Self {
        Self { port, loopback_port: loopback_port(address), shared: self.shared.clone() }
    }

    /// The denials on all listeners.
    pub fn failures(&self) -> &Failures {
        &self.shared.failures
    }

    pub fn authenticator(&self) -> &Authenticator {
        &self.shared.authenticator
    }

    /// Whether there is no access file, so that any client may read and write.
    pub fn is_open(&self) -> bool {
        self.shared.authenticator.is_open()
    }

    pub fn authenticate(
        &self,
        credentials: Option<&[u8]>,
        remote: &RemoteClient,
    ) -> Result<Arc<Authentication>, AccessDenied> {
        self.shared.authenticator.authenticate(credentials, remote, &self.shared.failures)
    }

    /// Checks that the caller has the requested rights on a bucket. Free without an access file.
    pub fn authorize(
        &self,
        credentials: Option<&[u8]>,
        remote: &RemoteClient,
        request: AccessRequest<'_>,
    ) -> Result<(), AccessDenied> {
        if self.is_open() {
            return Ok(());
        }
        self.check_rights(credentials, remote, request).map(drop)
    }

    /// Whether the caller may read a bucket. Records no denial, so it suits filtering a list.
    pub fn can_read(
        &self,
        credentials: Option<&[u8]>,
        remote: &RemoteClient,
        bucket: &[u8],
    ) -> bool {
        self.allows(credentials, remote, bucket, Rights::READ)
    }

    /// Whether the caller has `rights` on a bucket. Records no denial.
    pub fn allows(
        &self,
        credentials: Option<&[u8]>,
        remote: &RemoteClient,
        bucket: &[u8],
        rights: Rights,
    ) -> bool {
        let identity = || self.authenticate(credentials, remote).ok();
        self.is_open()
            || identity().is_some_and(|identity| {
                identity.user.missing_rights(bucket, rights) == Rights::NONE
            })
    }

    fn check_rights(
        &self,
        credentials: Option<&[u8]>,
        remote: &RemoteClient,
        request: AccessRequest<'_>,
    ) -> Result<Arc<Authentication>, AccessDenied> {
        let identity = self.authenticate(credentials, remote);
        let identity = identity
            .inspect_err(|refusal| self.record_denial(refusal, (credentials, remote), request))?;
        let missing = identity.user.missing_rights(request.bucket, request.rights);
        if missing == Rights::NONE {
            if matches!(
                identity.method,
                AuthMethod::Anonymous | AuthMethod::Unknown | AuthMethod::Throttled
            ) {
                self.shared.failures.anonymous(self.port).fetch_add(1, Relaxed);
            }
            return Ok(identity);
        }
        let bucket = request.bucket.escape_ascii().to_string();
        let permission = match bucket.is_empty() {
            true => format!("the permission `{missing}` in all buckets (`*`)"),
            false => format!("the permission `{missing}` in the bucket `{bucket}`"),
        };
        let mut refusal = permission_denied(&identity, &permission);
        refusal.missing = Some(Box::new((missing.to_string(), bucket)));
        self.record_denial(&refusal, (credentials, remote), request);
        Err(refusal)
    }

    /// Checks that the caller may change the settings of a bucket.
    pub fn authorize_settings(
        &self,
        headers: &HeaderMap,
        remote: &RemoteClient,
        request: AccessRequest<'_>,
    ) -> Result<Arc<Authentication>, AccessDenied> {
        if self.is_open() {
            self.require_admin_token(headers, remote, request)
        } else {
            self.check_rights(credentials(headers), remote, request)
        }
    }

    /// Checks that the caller may change the cluster.
    pub fn authorize_operate(
        &self,
        headers: &HeaderMap,
        remote: &RemoteClient,
        route: &'static str,
    ) -> Result<Arc<Authentication>, AccessDenied> {
        let request = AccessRequest::for_route(route);
        if self.is_open() {
            return self.require_admin_token(headers, remote, request);
        }
        let credentials = credentials(headers);
        let identity = self.authenticate(credentials, remote).and_then(|identity| {
            match identity.user.cluster {
                ClusterRole::Operate => Ok(identity),
                _ => Err(permission_denied(&identity, "permission to operate the cluster")),
            }
        });
        identity.inspect_err(|refusal| self.record_denial(refusal, (credentials, remote), request))
    }

    /// Checks that the caller may view the cluster's state, and returns whether it may also see
    /// secrets. An invalid token is ignored if no token is needed.
    pub fn authorize_view(
        &self,
        headers: &HeaderMap,
        remote: &RemoteClient,
        route: &'static str,
    ) -> Result<bool, AccessDenied> {
        let request = AccessRequest::for_route(route);
        let credentials = credentials(headers);
        if self.is_open() {
            let admin = self.check_admin_token(headers, remote);
            if let Err(refusal) = admin.as_ref()
                && refusal.reason != DenialReason::TokenRequired
            {
                self.record_denial(refusal, (credentials, remote), request);
            }
            return Ok(admin.is_ok());
        }
        let identity = self.authenticate(credentials, remote);
        let cluster = identity.as_ref().map_or(ClusterRole::None, |identity| identity.user.cluster);
        if cluster.max(self.shared.authenticator.anonymous().cluster) >= ClusterRole::View {
            return Ok(cluster == ClusterRole::Operate);
        }
        let refusal = match identity {
            Ok(identity) => permission_denied(&identity, "permission to view the cluster"),
            Err(refusal) => refusal,
        };
        self.record_denial(&refusal, (credentials, remote), request);
        Err(refusal)
    }

    /// Authorizes a cluster-wide change when there is no access file, and records a denial.
    fn require_admin_token(
        &self,
        headers: &HeaderMap,
        remote: &RemoteClient,
        request: AccessRequest<'_>,
    ) -> Result<Arc<Authentication>, AccessDenied> {
        self.check_admin_token(headers, remote).inspect_err(|refusal| {
            self.record_denial(refusal, (credentials(headers), remote), request)
        })
    }

    fn check_admin_token(
        &self,
        headers: &HeaderMap,
        remote: &RemoteClient,
    ) -> Result<Arc<Authentication>, AccessDenied> {
        if self.loopback_port.is_some() && self.shared.trusts_loopback {
            let user = Arc::new(User::superuser("anonymous"));
            return Ok(Arc::new(Authentication {
                user,
                method: AuthMethod::Loopback,
                credential: None,
                rules_version: 0,
            }));
        }
        let mut given = headers.get_all(AUTHORIZATION).iter();
        let Some(header) = given.next() else {
            let detail = "this route needs a bearer token on this listener";
            let hint = "send `Authorization: Bearer TOKEN` with the token from admin.token_file";
            return Err(AccessDenied::new(DenialReason::TokenRequired, detail, hint));
        };
        if self.shared.failures.is_rate_limited(&remote.address) {
            return Err(authentication::rate_limited());
        }
        let token = authentication::bearer(header.as_bytes()).filter(|_| given.next().is_none());
        if let Some(identity) = token.and_then(|token| self.shared.authenticator.admin(token)) {
            return Ok(Arc::new(identity));
        }
        let detail = match self.shared.authenticator.has_admin_token() {
            false => "this node has no token configured, so the route works on loopback only",
            true => "the token does not match this node's admin token",
        };
        let hint = "use the token from admin.token_file, or the node's loopback listener";
        Err(AccessDenied::new(DenialReason::TokenRefused, detail, hint))
    }

    /// Rejects cross-site browser requests, except from `origins`.
    pub fn check_cross_site(
        &self,
        method: &Method,
        headers: &HeaderMap,
        origins: &[String],
        remote: &RemoteClient,
    ) -> Result<(), AccessDenied> {
        cross_site::check(method, headers, origins, self.loopback_port).inspect_err(|refusal| {
            self.record_denial(refusal, (None, remote), AccessRequest::for_route("any"));
        })
    }

    /// Counts a denial, and writes it to the audit log unless that is rate-limited.
    pub fn record_denial(
        &self,
        refusal: &AccessDenied,
        (credentials, remote): (Option<&[u8]>, &RemoteClient),
        request: AccessRequest<'_>,
    ) {
        if !self.shared.failures.record(self.port, refusal.reason, &remote.address) {
            return;
        }
        let identity = remote.authentication.borrow().clone();
        let identity = identity.filter(|identity| identity.credential.as_deref() == credentials);
        let (user, proof) = match &identity {
            Some(identity) => (&*identity.user.name, identity.method),
            // Log the claimed user, so that operators can see whose old token is still in use.
            None => (authentication::claimed_user(credentials), AuthMethod::Unknown),
        };
        self.audit((user, proof), remote, request, refusal.reason.name());
    }

    /// Writes a change to the audit log, with the HTTP status of its response.
    pub fn audit_change(
        &self,
        identity: &Authentication,
        remote: &RemoteClient,
        request: AccessRequest<'_>,
        status: u16,
    ) {
        self.audit((&identity.user.name, identity.method), remote, request, &status.to_string());
    }

    fn audit(
        &self,
        (user, proof): (&str, AuthMethod),
        remote: &RemoteClient,
        request: AccessRequest<'_>,
        outcome: &str,
    ) {
        let bucket = request.bucket.escape_ascii().to_string();
        tracing::info!(
            target: "kvasir::audit",
            api = self.port.name(), user, proof = proof.name(), address = remote.address, route = request.route, bucket,
            outcome, "audit"
        );
    }
}

fn permission_denied(identity: &Authentication, permission: &str) -> AccessDenied {
    let hint =
        "send `Authorization: Bearer TOKEN` with the token of a user who has this permission";
    let (reason, detail) = match identity.method {
        AuthMethod::Anonymous => {
            (DenialReason::TokenRequired, format!("this request requires {permission}"))
        }
        AuthMethod::Throttled => return authentication::rate_limited(),
        AuthMethod::Unknown => {
            (DenialReason::TokenRefused, "this node does not recognise the token".to_owned())
        }
        _ => (DenialReason::NotAllowed, format!("{} lacks {permission}", identity.user.name)),
    };
    let hint = match reason {
        DenialReason::NotAllowed => {
            "grant the permission in the user's KVUser, or else in the access file of every node"
        }
        _ => hint,
    };
    AccessDenied::new(reason, detail, hint)
}

#[cfg(test)]
mod tests;
