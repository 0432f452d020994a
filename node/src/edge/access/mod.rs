//! Authentication and authorization on the client and admin ports.
//!
//! Without an access file ([`Access::is_open`]) everybody may read and write, and what changes something for all wants the
//! bearer token of this node. On a loopback listener it wants nothing, unless `access.trust_loopback` says otherwise.
//!
//! With one, [`kvasir_core::access`] judges each request by who asks ([`authentication`]). Who that is stays with the connection
//! as long as it shows the same and the rules are the same; a changed file or token makes an end of it.
//!
//! Only hashes of tokens are kept, and they are compared in constant time, so neither a memory dump nor the time of a
//! refusal tells one. All listeners of a node share what is here.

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
use kvasir_core::access::{Cluster, Rights, Rules, User};

use crate::remote::{Known, Proof, Remote};
use authentication::Proofs;
use failures::{Failures, Port};
use refusal::{Reason, Refusal};

/// The rule of one listener.
#[derive(Clone)]
pub struct Access {
    port: Port,
    /// Its number, where only this machine reaches the listener.
    loopback: Option<u16>,
    shared: Arc<Shared>,
}

/// What all listeners of a node share.
struct Shared {
    trusts_loopback: bool,
    proofs: Proofs,
    failures: Failures,
}

/// What somebody wants to do with the keys or the settings of a bucket.
#[derive(Debug, Clone, Copy)]
pub struct Wish<'a> {
    /// The route or command, without the key.
    pub route: &'static str,
    /// The bucket.
    pub bucket: &'a [u8],
    /// What it takes.
    pub rights: Rights,
}

impl<'a> Wish<'a> {
    /// Changing the settings of a bucket.
    pub fn settings(bucket: &'a [u8]) -> Self {
        Self { route: "/v1/buckets/{bucket}", bucket, rights: Rights::ADMIN }
    }

    /// Calling a route that is about no bucket.
    pub fn of_route(route: &'static str) -> Self {
        Self { route, bucket: b"", rights: Rights::NONE }
    }
}

/// What a request shows of who sent it.
pub fn shown(headers: &HeaderMap) -> Option<&[u8]> {
    headers.get(AUTHORIZATION).map(|value| value.as_bytes())
}

/// The number of a listener that only this machine can reach. Real listeners know their numeric address; one without (a
/// simulated host) nobody else can reach.
fn loopback(address: &str) -> Option<u16> {
    match address.parse::<SocketAddr>() {
        Ok(address) => address.ip().is_loopback().then_some(address.port()),
        Err(_) => Some(address.rsplit(':').next().and_then(|port| port.parse().ok()).unwrap_or(0)),
    }
}

/// Without the tokens.
impl fmt::Debug for Access {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "Access({})", self.port.name())
    }
}

impl Access {
    /// The rule of a node that has no admin token yet, on no listener: see [`Access::on`]. `rules` are those of its access
    /// file, if it has one.
    pub fn new(trusts_loopback: bool, rules: Option<Rules>, allow_plain: bool) -> Self {
        let (proofs, failures) = (Proofs::new(rules, allow_plain), Failures::default());
        let shared = Arc::new(Shared { trusts_loopback, proofs, failures });
        Self { port: Port::Admin, loopback: None, shared }
    }

    /// The rule of a listener at this address.
    pub fn on(&self, port: Port, address: &str) -> Self {
        Self { port, loopback: loopback(address), shared: self.shared.clone() }
    }

    /// What was refused on all listeners.
    pub fn failures(&self) -> &Failures {
        &self.shared.failures
    }

    /// What proves who somebody is.
    pub fn proofs(&self) -> &Proofs {
        &self.shared.proofs
    }

    /// Whether there is no access file, so that everybody may read and write.
    pub fn is_open(&self) -> bool {
        self.shared.proofs.is_open()
    }

    /// Who asks, by what they show now. Where there is an access file.
    ///
    /// # Errors
    /// See [`Reason`].
    pub fn who(&self, shown: Option<&[u8]>, remote: &Remote) -> Result<Arc<Known>, Refusal> {
        self.shared.proofs.who(shown, remote, &self.shared.failures)
    }

    /// Whether the caller may do something with a bucket. Costs nothing where there is no access file.
    ///
    /// # Errors
    /// See [`Reason`].
    pub fn may(
        &self,
        shown: Option<&[u8]>,
        remote: &Remote,
        wish: Wish<'_>,
    ) -> Result<(), Refusal> {
        if self.is_open() {
            return Ok(());
        }
        self.judge(shown, remote, wish).map(drop)
    }

    /// The same without a trace, for what is left out of a list.
    pub fn shows(&self, shown: Option<&[u8]>, remote: &Remote, bucket: &[u8]) -> bool {
        self.allows(shown, remote, bucket, Rights::READ)
    }

    /// The same for any rights.
    pub fn allows(
        &self,
        shown: Option<&[u8]>,
        remote: &Remote,
        bucket: &[u8],
        rights: Rights,
    ) -> bool {
        let known = || self.who(shown, remote).ok();
        self.is_open()
            || known().is_some_and(|known| known.user.lacks(bucket, rights) == Rights::NONE)
    }

    fn judge(
        &self,
        shown: Option<&[u8]>,
        remote: &Remote,
        wish: Wish<'_>,
    ) -> Result<Arc<Known>, Refusal> {
        let known = self.who(shown, remote);
        let known = known.inspect_err(|refusal| self.tell(refusal, (shown, remote), wish))?;
        let missing = known.user.lacks(wish.bucket, wish.rights);
        if missing == Rights::NONE {
            if matches!(known.proof, Proof::Nothing | Proof::Unknown | Proof::Unseen) {
                self.shared.failures.anonymous(self.port).fetch_add(1, Relaxed);
            }
            return Ok(known);
        }
        let bucket = wish.bucket.escape_ascii().to_string();
        let what = match bucket.is_empty() {
            true => format!("the permission `{missing}` in all buckets (`*`)"),
            false => format!("the permission `{missing}` in the bucket `{bucket}`"),
        };
        let mut refusal = lacking(&known, &what);
        refusal.missing = Some(Box::new((missing.to_string(), bucket)));
        self.tell(&refusal, (shown, remote), wish);
        Err(refusal)
    }

    /// Whether the caller may change the settings of a bucket.
    ///
    /// # Errors
    /// See [`Reason`].
    pub fn may_set(
        &self,
        headers: &HeaderMap,
        remote: &Remote,
        wish: Wish<'_>,
    ) -> Result<Arc<Known>, Refusal> {
        if self.is_open() {
            self.guard(headers, remote, wish)
        } else {
            self.judge(shown(headers), remote, wish)
        }
    }

    /// Whether the caller may change the cluster.
    ///
    /// # Errors
    /// See [`Reason`].
    pub fn may_operate(
        &self,
        headers: &HeaderMap,
        remote: &Remote,
        route: &'static str,
    ) -> Result<Arc<Known>, Refusal> {
        let wish = Wish::of_route(route);
        if self.is_open() {
            return self.guard(headers, remote, wish);
        }
        let shown = shown(headers);
        let known = self.who(shown, remote).and_then(|known| match known.user.cluster {
            Cluster::Operate => Ok(known),
            _ => Err(lacking(&known, "permission to operate the cluster")),
        });
        known.inspect_err(|refusal| self.tell(refusal, (shown, remote), wish))
    }

    /// Whether the caller may see the state of the cluster, and if so, whether its secrets as well. A token that proves
    /// nothing does no harm where none is needed.
    ///
    /// # Errors
    /// See [`Reason`].
    pub fn may_view(
        &self,
        headers: &HeaderMap,
        remote: &Remote,
        route: &'static str,
    ) -> Result<bool, Refusal> {
        let wish = Wish::of_route(route);
        let shown = shown(headers);
        if self.is_open() {
            let guard = self.guarded(headers, remote);
            if let Err(refusal) = guard.as_ref()
                && refusal.reason != Reason::TokenRequired
            {
                self.tell(refusal, (shown, remote), wish);
            }
            return Ok(guard.is_ok());
        }
        let known = self.who(shown, remote);
        let cluster = known.as_ref().map_or(Cluster::None, |known| known.user.cluster);
        if cluster.max(self.shared.proofs.anonymous().cluster) >= Cluster::View {
            return Ok(cluster == Cluster::Operate);
        }
        let refusal = match known {
            Ok(known) => lacking(&known, "permission to view the cluster"),
            Err(refusal) => refusal,
        };
        self.tell(&refusal, (shown, remote), wish);
        Err(refusal)
    }

    /// The rule without an access file, for what changes something for all.
    fn guard(
        &self,
        headers: &HeaderMap,
        remote: &Remote,
        wish: Wish<'_>,
    ) -> Result<Arc<Known>, Refusal> {
        self.guarded(headers, remote)
            .inspect_err(|refusal| self.tell(refusal, (shown(headers), remote), wish))
    }

    fn guarded(&self, headers: &HeaderMap, remote: &Remote) -> Result<Arc<Known>, Refusal> {
        if self.loopback.is_some() && self.shared.trusts_loopback {
            let user = Arc::new(User::almighty("anonymous"));
            return Ok(Arc::new(Known { user, proof: Proof::Loopback, shown: None, rules: 0 }));
        }
        let mut given = headers.get_all(AUTHORIZATION).iter();
        let Some(header) = given.next() else {
            let detail = "this route needs a bearer token on this listener";
            let hint = "send `Authorization: Bearer TOKEN` with the token from admin.token_file";
            return Err(Refusal::new(Reason::TokenRequired, detail, hint));
        };
        if self.shared.failures.is_slowed(&remote.address) {
            return Err(authentication::slowed());
        }
        let token = authentication::bearer(header.as_bytes()).filter(|_| given.next().is_none());
        if let Some(known) = token.and_then(|token| self.shared.proofs.admin(token)) {
            return Ok(Arc::new(known));
        }
        let detail = match self.shared.proofs.has_admin_token() {
            false => "this node has no token configured, so the route works on loopback only",
            true => "the token does not match this node's admin token",
        };
        let hint = "use the token from admin.token_file, or the node's loopback listener";
        Err(Refusal::new(Reason::TokenRefused, detail, hint))
    }

    /// Refuses what a browser sends for a page of somebody else; `origins` may.
    ///
    /// # Errors
    /// [`Reason::ForeignPage`].
    pub fn check_page(
        &self,
        method: &Method,
        headers: &HeaderMap,
        origins: &[String],
        remote: &Remote,
    ) -> Result<(), Refusal> {
        cross_site::check(method, headers, origins, self.loopback).inspect_err(|refusal| {
            self.tell(refusal, (None, remote), Wish::of_route("any"));
        })
    }

    /// Counts a refusal, and has the log tell of it unless it has enough of them.
    pub fn tell(
        &self,
        refusal: &Refusal,
        (shown, remote): (Option<&[u8]>, &Remote),
        wish: Wish<'_>,
    ) {
        if !self.shared.failures.note(self.port, refusal.reason, &remote.address) {
            return;
        }
        let known = remote.known.borrow().clone();
        let known = known.filter(|known| known.shown.as_deref() == shown);
        let (user, proof) = match &known {
            Some(known) => (&*known.user.name, known.proof),
            // Whoever it says that it is: the log is to tell whose old token goes on.
            None => (authentication::claimed(shown), Proof::Unknown),
        };
        self.audit((user, proof), remote, wish, refusal.reason.name());
    }

    /// Has the log tell of a change, with the status that it was answered with.
    pub fn changed(&self, known: &Known, remote: &Remote, wish: Wish<'_>, status: u16) {
        self.audit((&known.user.name, known.proof), remote, wish, &status.to_string());
    }

    fn audit(&self, (user, proof): (&str, Proof), remote: &Remote, wish: Wish<'_>, outcome: &str) {
        let bucket = wish.bucket.escape_ascii().to_string();
        tracing::info!(
            target: "kvasir::audit",
            api = self.port.name(), user, proof = proof.name(), address = remote.address, route = wish.route, bucket,
            outcome, "audit"
        );
    }
}

/// What somebody is told who lacks something.
fn lacking(known: &Known, what: &str) -> Refusal {
    let hint =
        "send `Authorization: Bearer TOKEN` with the token of a user who has this permission";
    let (reason, detail) = match known.proof {
        Proof::Nothing => (Reason::TokenRequired, format!("this request requires {what}")),
        Proof::Unseen => return authentication::slowed(),
        Proof::Unknown => {
            (Reason::TokenRefused, "this node does not recognise the token".to_owned())
        }
        _ => (Reason::NotAllowed, format!("{} lacks {what}", known.user.name)),
    };
    let hint = match reason {
        Reason::NotAllowed => {
            "grant the permission in the user's KVUser, or else in the access file of every node"
        }
        _ => hint,
    };
    Refusal::new(reason, detail, hint)
}

#[cfg(test)]
mod tests;
