//! Two owners, of which one reads and asks the other what it holds.

use std::cell::RefCell;
use std::collections::BTreeMap;

use kvasir_core::gossip::Status;
use kvasir_core::quorum::Level;
use kvasir_core::reclaim::{Held, Report};
use kvasir_core::version::{Actor, Context, Sibling, Stamp};
use tokio::task::LocalSet;

use super::tests::{NOW, document_of, id, node, put};
use super::*;
use crate::coordinator::{Coordinator, GetRequest, PutRequest};
use crate::peer::memory_net::MemoryNet;
use crate::peer::{ListenerLimits, Me, PeerListener};
use crate::pressure::{Pressure, Share, Shares};
use crate::seam::Net;
use crate::tls::Port;

const ADDRESS: &str = "n2:8099";

/// The second owner, and the names of what it was asked.
struct Other(Handler, RefCell<Vec<&'static str>>);

impl PeerHandler for Other {
    fn handle(&self, from: NodeId, request: Request, head: Incoming) -> LocalBoxFuture<'_, Reply> {
        self.1.borrow_mut().push(request.name());
        self.0.handle(from, request, head)
    }

    fn generation(&self) -> u64 {
        self.0.generation()
    }
}

/// Both owners. The first knows of the second whether it makes keyed digests.
fn owners(keyed_digests: bool) -> (Handler, Rc<Other>) {
    let net = MemoryNet::new();
    let [first, second] = [1, 2].map(|number| node(number, document_of(&[("here", 2)]), &net));
    let member = crate::replica::Member {
        peer_address: ADDRESS.into(),
        status: Status::Alive,
        serves: true,
        several: true,
        parts: true,
        lists_all: true,
        keyed_digests,
        report: Report { generation: NOW, document: 1, held: Held::default() },
        process: (1, 1),
    };
    let views = &first.coordinate.views;
    views.store(View { members: BTreeMap::from([(id(2), member)]), ..View::clone(&views.load()) });
    let (host, other) = (net.host("n2"), Rc::new(Other(second, RefCell::default())));
    let accepting = host.listen(ADDRESS, Port::Peers).unwrap();
    let share = Share { count: 16, bytes: 1 << 30 };
    let pressure =
        Pressure::new(Shares::new(share, share), Duration::from_secs(60), Arc::default());
    let (me, limits) = (Me::new(Hello::blank(id(2), 1, 1)), ListenerLimits::default());
    let listener = PeerListener::new(host, me, other.clone(), limits, Arc::default(), pressure);
    tokio::task::spawn_local(async move { listener.run(accepting).await });
    (first, other)
}

/// Stores a value of this writer on one node alone.
async fn store_on(handler: &Handler, writer: u64, value: &Bytes) {
    let dot = Actor { tag: writer, serial: 0 }.dot(1);
    let set = SiblingSet::delta(Context::new(), dot, Sibling::value(Stamp(1), value.clone()));
    let key = TableKey::new(kvasir_core::ring::key_hash(1, b"b", b"k"), b"b", b"k");
    handler.coordinate.replica.apply(&key, set, NOW, Durability::Memory).await.unwrap();
}

/// How many siblings a read of both copies shows.
async fn siblings(handler: &Handler) -> usize {
    let put = put(&Bytes::from_static(b"b"), &Bytes::from_static(b"k"));
    let PutRequest { caller, bucket, key, sloppy, .. } = put;
    let (r, deadline) = (Some(Level::All), Instant::now() + Duration::from_secs(60));
    let get = GetRequest { caller, bucket, key, r, sloppy, deadline };
    handler.coordinate.get(get).await.expect("both answer").set.siblings().len()
}

#[tokio::test]
async fn equal_copies_take_one_question_by_the_best_hash_that_both_know() {
    for (keyed_digests, question) in [(true, "read_keyed_digests"), (false, "read_digest")] {
        for bytes in [1, 100_000] {
            let story = async {
                let ((first, other), value) = (owners(keyed_digests), vec![7; bytes].into());
                store_on(&first, 9, &value).await;
                store_on(&other.0, 9, &value).await;
                assert_eq!(siblings(&first).await, 1);
                assert_eq!(*other.1.borrow(), [question]);
            };
            LocalSet::new().run_until(story).await;
        }
    }
}

#[tokio::test]
async fn copies_that_differ_are_merged_by_either_hash() {
    for keyed_digests in [true, false] {
        let story = async {
            let ((first, other), value) = (owners(keyed_digests), Bytes::from_static(b"v"));
            store_on(&first, 8, &value).await;
            store_on(&other.0, 9, &value).await;
            assert_eq!(siblings(&first).await, 2);
        };
        LocalSet::new().run_until(story).await;
    }
}
