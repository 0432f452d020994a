//! Who is at the other end of a connection that this node accepted.

use std::cell::{Cell, OnceCell, RefCell};
use std::fmt;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use kvasir_core::access::User;
use tokio::sync::OwnedSemaphorePermit;

/// The other end of an accepted connection, and what it has proven about itself.
#[derive(Debug, Default, Clone)]
pub struct Remote {
    /// `host:port`, for logs and for counting what was refused.
    pub address: String,
    /// Who it turned out to be by what it showed last, so that the next request need not prove it again.
    pub known: RefCell<Option<Arc<Known>>>,
    /// Held by a connection that has watched a key.
    pub watch_slot: OnceCell<Arc<OwnedSemaphorePermit>>,
    /// Whether it is still there, while a request waits for long.
    pub presence: Cell<Presence>,
    shown: OnceCell<Shown>,
    made_under: OnceCell<(Arc<AtomicU64>, u64)>,
}

/// What a waiting request and the stream of its connection tell each other. One task polls both.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    /// No request cares.
    #[default]
    Unwatched,
    /// A request wants to know when the client closes the connection.
    Watched,
    /// The client has closed it, or at least its sending side.
    Gone,
}

/// What a handshake has proven.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Shown {
    /// Names of the form `kvasir:...` in the certificate of the other end, where it showed one and an authority of
    /// this node has signed it.
    pub names: Vec<String>,
}

/// Who asks, and how that is known.
pub struct Known {
    pub user: Arc<User>,
    pub proof: Proof,
    /// What was shown for it.
    pub shown: Option<Vec<u8>>,
    /// The rules by which it was found out, by their number.
    pub rules: u64,
}

/// Without what was shown: it may be a token.
impl fmt::Debug for Known {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} by {}", self.user.name, self.proof.name())
    }
}

/// How somebody proved who they are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Proof {
    /// They showed nothing.
    Nothing,
    /// They showed something that is not meant for this node, or is wrong.
    Unknown,
    /// They showed something that nobody looked at: their address had shown too much that was wrong.
    Unseen,
    /// They are on the machine of the node.
    Loopback,
    /// A token of the access file.
    Token,
    /// A client certificate.
    Certificate,
    /// The token of `admin.token_file`.
    AdminToken,
}

impl Proof {
    /// As logs say it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Nothing => "nothing",
            Self::Unknown => "unknown",
            Self::Unseen => "unseen",
            Self::Loopback => "loopback",
            Self::Token => "token",
            Self::Certificate => "certificate",
            Self::AdminToken => "admin_token",
        }
    }
}

impl Remote {
    /// One that has proven nothing yet.
    pub fn at(address: impl Into<String>) -> Rc<Self> {
        Rc::new(Self { address: address.into(), ..Self::default() })
    }

    /// Keeps what the handshake has proven; it happens once.
    pub fn show(&self, shown: Shown) {
        let _ = self.shown.set(shown);
    }

    /// The connection is good as long as this number stays as it is.
    pub fn good_under(&self, number: &Arc<AtomicU64>) {
        let _ = self.made_under.set((number.clone(), number.load(Relaxed)));
    }

    /// Whether another one should be made: certificates or what a port takes have changed since.
    pub fn is_outdated(&self) -> bool {
        self.made_under.get().is_some_and(|(number, then)| number.load(Relaxed) != *then)
    }

    /// Whether nobody on the way can read what is said. Known once the first bytes have come.
    pub fn is_encrypted(&self) -> bool {
        self.shown.get().is_some()
    }

    /// Whether it is on the machine of this node.
    pub fn is_here(&self) -> bool {
        self.address
            .parse::<SocketAddr>()
            .is_ok_and(|address| address.ip().to_canonical().is_loopback())
    }

    /// The names that it has proven.
    pub fn names(&self) -> &[String] {
        self.shown.get().map_or(&[], |shown| &shown.names)
    }
}
