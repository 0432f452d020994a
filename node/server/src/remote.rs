//! The client at the other end of an accepted connection.

use std::cell::{Cell, OnceCell, RefCell};
use std::fmt;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use kvasir_core::access::User;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

#[derive(Debug, Default, Clone)]
pub struct RemoteClient {
    /// `host:port`, for logs and for counting rejections.
    pub address: String,
    /// The result for the most recent credential, cached so that it is not verified again.
    pub authentication: RefCell<Option<Arc<Authentication>>>,
    /// The watch permit, held from the connection's first watch of a key until it closes.
    pub watch_slot: OnceCell<Arc<OwnedSemaphorePermit>>,
    /// Detects a disconnect during a long-running request.
    pub disconnect_watch: Cell<DisconnectWatch>,
    /// The earliest time at which the current HTTP request can have arrived.
    pub arrived: Cell<Option<Instant>>,
    identity: OnceCell<PeerIdentity>,
    tls_generation: OnceCell<(Arc<AtomicU64>, u64)>,
}

/// Disconnect state shared by a waiting request and its connection's stream. One task polls both.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum DisconnectWatch {
    /// No request is watching for a disconnect.
    #[default]
    Unwatched,
    /// A request needs to know when the client closes the connection.
    Watched,
    /// The client has closed the connection, or at least its sending side.
    Disconnected,
}

/// The identity established by the TLS handshake.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct PeerIdentity {
    /// The `kvasir:...` names in the client's certificate, if a trusted CA signed it.
    pub names: Vec<String>,
}

/// The user behind a request, and how it was authenticated.
pub struct Authentication {
    pub user: Arc<User>,
    pub method: AuthMethod,
    pub credential: Option<Vec<u8>>,
    /// The version of the access rules that were applied.
    pub rules_version: u64,
}

/// Omits the credential, which may be a token.
impl fmt::Debug for Authentication {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} by {}", self.user.name, self.method.name())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AuthMethod {
    /// The client presented no credential.
    Anonymous,
    /// The credential is invalid, or not meant for this node.
    Unknown,
    /// The credential was not checked, because its address had presented too many invalid ones.
    Throttled,
    /// The client is on the same machine as the node.
    Loopback,
    /// A token from the access file.
    Token,
    Certificate,
    /// The token in `admin.token_file`.
    AdminToken,
}

impl AuthMethod {
    /// Returns the name used in logs.
    pub fn name(self) -> &'static str {
        match self {
            Self::Anonymous => "nothing",
            Self::Unknown => "unknown",
            Self::Throttled => "unseen",
            Self::Loopback => "loopback",
            Self::Token => "token",
            Self::Certificate => "certificate",
            Self::AdminToken => "admin_token",
        }
    }
}

impl RemoteClient {
    pub fn new(address: impl Into<String>) -> Rc<Self> {
        Rc::new(Self { address: address.into(), ..Self::default() })
    }

    /// Records the result of the TLS handshake. Only the first call has an effect.
    pub fn set_identity(&self, identity: PeerIdentity) {
        let _ = self.identity.set(identity);
    }

    /// Marks the connection as outdated once `generation` (the TLS settings' version) changes.
    pub fn bind_to_generation(&self, generation: &Arc<AtomicU64>) {
        let _ = self.tls_generation.set((generation.clone(), generation.load(Relaxed)));
    }

    /// Whether the TLS settings have changed since the connection opened, so that it should close.
    pub fn is_outdated(&self) -> bool {
        self.tls_generation
            .get()
            .is_some_and(|(generation, initial)| generation.load(Relaxed) != *initial)
    }

    /// Whether the connection uses TLS. Valid once the first bytes have arrived.
    pub fn is_encrypted(&self) -> bool {
        self.identity.get().is_some()
    }

    pub fn is_loopback(&self) -> bool {
        self.address
            .parse::<SocketAddr>()
            .is_ok_and(|address| address.ip().to_canonical().is_loopback())
    }

    /// Returns the verified names from the client's certificate.
    pub fn names(&self) -> &[String] {
        self.identity.get().map_or(&[], |identity| &identity.names)
    }
}
