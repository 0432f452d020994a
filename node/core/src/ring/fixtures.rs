//! Small clusters for tests.

use super::document::member::{Member, MemberState};
use super::document::names::TokenSecret;
use super::document::{BucketSettings, Document};
use super::planner::first::NewCluster;
use super::planner::layout::suggest_bits;
use crate::id::{ClusterId, NodeId};

pub fn node(number: u8) -> NodeId {
    NodeId::from_bytes([number + 1; 16])
}

/// A node on a machine, rack and zone of its own.
pub fn member(number: u8) -> Member {
    Member {
        machine: format!("machine{number}"),
        rack: format!("rack{number}"),
        zone: format!("zone{number}"),
        datacenter: "dc1".into(),
        weight: 100,
        state: MemberState::Active,
    }
}

/// Returns a first document for nodes 0 to `nodes` - 1 with replication factor `replicas`.
pub fn cluster(nodes: u8, replicas: u32) -> Document {
    multi_dc_cluster(nodes, replicas, 1)
}

/// Like [`cluster`], but spread over data centers `dc1`, `dc2`, ... with `replicas` in each.
pub fn multi_dc_cluster(nodes: u8, replicas: u32, datacenters: u8) -> Document {
    let name = |number: u8| format!("dc{}", number + 1);
    let member = |number: u8| Member { datacenter: name(number % datacenters), ..member(number) };
    let all = replicas * u32::from(datacenters);
    let new = NewCluster {
        cluster_id: ClusterId::from_bytes([0xc1; 16]),
        cluster_name: "test".into(),
        seed: 42,
        token_secret: TokenSecret([7; 32]),
        partition_bits: suggest_bits(usize::from(nodes), all).min(5),
        members: (0..nodes).map(|number| (node(number), member(number))).collect(),
        replication: (0..datacenters).map(|number| (name(number), replicas)).collect(),
        defaults: BucketSettings::default(),
    };
    Document::first(new).expect("enough machines").0
}

/// Runs `work`, and counts the rounds that a control completes meanwhile. A round takes about a
/// millisecond, and a slow or busy machine stretches it as much as `work`.
#[cfg(test)]
pub fn in_control_rounds<T: Send>(work: impl FnOnce() -> T + Send) -> (T, u32) {
    std::thread::scope(|scope| {
        let (worker, mut rounds) = (scope.spawn(work), 0);
        while !worker.is_finished() {
            let mut numbers = Vec::from_iter((0..50_000u32).map(u32::reverse_bits));
            std::hint::black_box(&mut numbers).sort_unstable();
            rounds += 1;
        }
        (worker.join().unwrap(), rounds)
    })
}
