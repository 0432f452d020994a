//! Distance between sites on loopback. Nodes listen on 127.0.0.1 and advertise 127.0.0.2, where a
//! proxy delays the peer connections that come from another site.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use kvasir_core::id::NodeId;
use kvasir_tests::process::Cluster;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, sleep_until};

pub const ROUND_TRIP: Duration = Duration::from_millis(80);
const PROXY_HOST: &str = "127.0.0.2";

#[derive(Default)]
pub struct SiteLinks {
    sites: RefCell<Vec<(NodeId, &'static str)>>,
}

impl SiteLinks {
    /// Puts proxies in front of nodes that have not started yet. `sites` has one entry per node.
    pub async fn install(cluster: &mut Cluster, sites: &[&'static str]) -> Rc<Self> {
        let links = Rc::new(Self::default());
        let proxied = |address: &str| address.replace("127.0.0.1", PROXY_HOST);
        for (node, site) in cluster.nodes.iter().zip(sites) {
            for (target, site) in [(&node.peer, Some(*site)), (&node.admin, None)] {
                let listener = TcpListener::bind(proxied(target)).await.expect("a free port");
                spawn_local(links.clone().serve(listener, target.clone(), site));
            }
        }
        let seeds: Vec<_> = cluster.nodes.iter().map(|node| proxied(&node.peer)).collect();
        cluster.set(&format!("node.seeds={}", json!(seeds)));
        cluster.set(&format!("node.advertise={PROXY_HOST}"));
        links
    }

    /// Records a node's site. Its connections wait until then.
    pub fn locate(&self, id: &str, site: &'static str) {
        self.sites.borrow_mut().push((id.parse().expect("a node id"), site));
    }

    async fn serve(self: Rc<Self>, from: TcpListener, to: String, site: Option<&'static str>) {
        while let Ok((caller, _)) = from.accept().await {
            let (links, to) = (self.clone(), to.clone());
            spawn_local(async move { links.connect(caller, &to, site).await });
        }
    }

    async fn connect(&self, caller: TcpStream, to: &str, site: Option<&str>) -> io::Result<()> {
        let delay = match site {
            Some(site) if site != self.site_of(&caller).await? => ROUND_TRIP / 2,
            _ => Duration::ZERO,
        };
        let target = TcpStream::connect(to).await?;
        caller.set_nodelay(true)?;
        target.set_nodelay(true)?;
        let (caller, target) = (caller.into_split(), target.into_split());
        tokio::join!(forward(caller.0, target.1, delay), forward(target.0, caller.1, delay));
        Ok(())
    }

    /// All callers have the same address, but a peer's first frame contains its ID.
    async fn site_of(&self, caller: &TcpStream) -> io::Result<&'static str> {
        let mut hello = [0; 256];
        loop {
            let length = caller.peek(&mut hello).await?;
            if length == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let names = |id: &NodeId| hello[..length].windows(16).any(|at| at == id.as_bytes());
            if let Some((_, site)) = self.sites.borrow().iter().find(|(id, _)| names(id)) {
                return Ok(site);
            }
            sleep(Duration::from_millis(10)).await;
        }
    }
}

/// Keeps reading while earlier bytes wait, so that the delay does not limit the bandwidth.
async fn forward(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, delay: Duration) {
    let (sender, mut in_flight) = mpsc::unbounded_channel();
    spawn_local(async move {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(length @ 1..) = from.read(&mut buffer).await {
            if sender.send((Instant::now() + delay, buffer[..length].to_vec())).is_err() {
                break;
            }
        }
    });
    while let Some((due, bytes)) = in_flight.recv().await {
        if due > Instant::now() {
            sleep_until(due).await;
        }
        if to.write_all(&bytes).await.is_err() {
            break;
        }
    }
}
