//! An in-memory network for simulation and tests. Hosts dial and listen through pipes on one
//! thread.
//!
//! A test can *cut* the path from one host to another, which makes dials fail or hang. Cuts do not
//! affect open streams, whose faults are injected per frame by a [`FrameFilter`]. The network is
//! deterministic: it uses ordered maps, and neither randomness nor a clock.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::pending;
use std::io;
use std::rc::Rc;

use futures_util::future::LocalBoxFuture;
use kvasir_core::id::NodeId;
use tokio::io::duplex;
use tokio::sync::mpsc;

use crate::remote::RemoteClient;
use crate::tls::Port;
use crate::world::{BoxedStream, FrameAction, Listener, Net};

/// Bytes buffered in each direction of a stream before the writer blocks.
const PIPE_BYTES: usize = 64 * 1024;
/// Streams that may wait to be accepted.
const BACKLOG: usize = 1024;

/// Chooses the action for a frame from its sender, receiver and size in bytes.
pub type FrameFilter = Rc<dyn Fn(NodeId, NodeId, usize) -> FrameAction>;

/// How dialing across a cut fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DialFault {
    /// The dial fails immediately.
    Refused,
    /// The dial hangs until the dialer gives up.
    Silent,
}

type ListenerEntry = (u64, mpsc::Sender<(BoxedStream, String)>);

#[derive(Default)]
struct NetState {
    listeners: BTreeMap<String, Vec<ListenerEntry>>,
    cuts: BTreeMap<(String, String), DialFault>,
    frame_filter: Option<FrameFilter>,
    next_number: u64,
    next_port: u16,
    dials: u64,
    generation: u64,
    /// Names that resolve to several addresses.
    names: BTreeMap<String, Vec<String>>,
}

/// A network of in-memory hosts. Cheap to clone.
#[derive(Clone, Default)]
pub struct MemoryNet(Rc<RefCell<NetState>>);

/// One host's view of the network. Addresses are `host:port`.
#[derive(Clone)]
pub struct MemoryHost {
    name: String,
    state: Rc<RefCell<NetState>>,
}

impl MemoryNet {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn host(&self, name: &str) -> Rc<MemoryHost> {
        Rc::new(MemoryHost { name: name.to_string(), state: self.0.clone() })
    }

    /// Sets the filter that all later frames pass. `None` delivers every frame.
    pub fn set_frame_filter(&self, frame_filter: Option<FrameFilter>) {
        self.0.borrow_mut().frame_filter = frame_filter;
    }

    /// Makes dials from one host to another fail, in that direction only. `None` heals the cut.
    pub fn set_cut(&self, from: &str, to: &str, cut: Option<DialFault>) {
        let pair = (from.to_string(), to.to_string());
        match cut {
            Some(cut) => self.0.borrow_mut().cuts.insert(pair, cut),
            None => self.0.borrow_mut().cuts.remove(&pair),
        };
    }

    /// Makes `name` (`host:port`) resolve to several addresses. A host among them reaches itself
    /// when it dials the name, as with real resolvers. Other hosts reach the first address.
    pub fn set_name(&self, name: &str, addresses: &[String]) {
        self.0.borrow_mut().names.insert(name.to_string(), addresses.to_vec());
    }

    /// Simulates a new certificate on every host: see [`Net::generation`].
    pub fn rotate_certificates(&self) {
        self.0.borrow_mut().generation += 1;
    }

    pub fn dials(&self) -> u64 {
        self.0.borrow().dials
    }
}

impl NetState {
    /// Returns the address that `dialer` reaches when it dials `address`.
    fn resolve_for(&self, address: &str, dialer: &str) -> String {
        let Some(addresses) = self.names.get(address) else { return address.to_string() };
        let own = addresses.iter().find(|a| a.rsplit_once(':').is_some_and(|(h, _)| h == dialer));
        own.or(addresses.first()).map_or(address, String::as_str).to_string()
    }

    /// Picks a listener on `address`, round-robin.
    fn next_listener(&mut self, address: &str) -> Option<mpsc::Sender<(BoxedStream, String)>> {
        let listeners = self.listeners.get_mut(address)?;
        if listeners.is_empty() {
            return None;
        }
        listeners.rotate_left(1);
        listeners.last().map(|(_, sender)| sender.clone())
    }
}

fn refused(address: &str) -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionRefused, format!("nobody listens on {address}"))
}

impl Net for MemoryHost {
    fn generation(&self) -> u64 {
        self.state.borrow().generation
    }

    fn dial<'a>(&'a self, address: &'a str) -> LocalBoxFuture<'a, io::Result<BoxedStream>> {
        Box::pin(async move {
            let address = &self.state.borrow().resolve_for(address, &self.name);
            let host = address.rsplit_once(':').map_or(address.as_str(), |(host, _)| host);
            let (cut, listener) = {
                let mut state = self.state.borrow_mut();
                state.dials += 1;
                let cut = state.cuts.get(&(self.name.clone(), host.to_string())).copied();
                (cut, state.next_listener(address))
            };
            match cut {
                Some(DialFault::Refused) => return Err(refused(address)),
                Some(DialFault::Silent) => return pending().await,
                None => {}
            }
            let listener = listener.ok_or_else(|| refused(address))?;
            let (client, server) = duplex(PIPE_BYTES);
            let accepted = (Box::new(server) as BoxedStream, format!("{}:0", self.name));
            listener.try_send(accepted).map_err(|_| refused(address))?;
            Ok(Box::new(client) as BoxedStream)
        })
    }

    fn resolve<'a>(&'a self, address: &'a str) -> LocalBoxFuture<'a, Vec<String>> {
        let addresses = self.state.borrow().names.get(address).cloned();
        Box::pin(async move { addresses.unwrap_or_else(|| vec![address.to_string()]) })
    }

    fn listen(&self, address: &str, _: Port) -> io::Result<Box<dyn Listener>> {
        let (sender, receiver) = mpsc::channel(BACKLOG);
        let mut state = self.state.borrow_mut();
        state.next_number += 1;
        let number = state.next_number;
        let address = match address.strip_suffix(":0") {
            Some(host) => {
                state.next_port += 1;
                format!("{host}:{}", 40_000 + u32::from(state.next_port))
            }
            None => address.to_string(),
        };
        state.listeners.entry(address.clone()).or_default().push((number, sender));
        Ok(Box::new(MemoryListener { number, address, receiver, state: self.state.clone() }))
    }

    fn frame_action(&self, from: NodeId, to: NodeId, bytes: usize) -> FrameAction {
        let frame_filter = self.state.borrow().frame_filter.clone();
        frame_filter.map_or(FrameAction::Deliver, |frame_filter| frame_filter(from, to, bytes))
    }
}

struct MemoryListener {
    number: u64,
    address: String,
    receiver: mpsc::Receiver<(BoxedStream, String)>,
    state: Rc<RefCell<NetState>>,
}

impl Listener for MemoryListener {
    fn accept(&mut self) -> LocalBoxFuture<'_, io::Result<(BoxedStream, Rc<RemoteClient>)>> {
        Box::pin(async move {
            let closed = || io::Error::from(io::ErrorKind::NotConnected);
            let (stream, from) = self.receiver.recv().await.ok_or_else(closed)?;
            Ok((stream, RemoteClient::new(from)))
        })
    }

    fn address(&self) -> String {
        self.address.clone()
    }
}

impl Drop for MemoryListener {
    fn drop(&mut self) {
        if let Some(listeners) = self.state.borrow_mut().listeners.get_mut(&self.address) {
            listeners.retain(|(number, _)| *number != self.number);
        }
    }
}
