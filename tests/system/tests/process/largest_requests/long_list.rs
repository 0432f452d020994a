//! A list of twice the memory of each node is filled and drained, each through a takeover.

use std::path::Path;
use std::rc::Rc;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvasir_tests::load::resp::Reply;
use kvasir_tests::load::{RedisClient, TcpDial};
use kvasir_tests::process::{Cluster, TIMEOUT, run};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::{check_alive, limited_cluster, take_peak};

const ELEMENT_BYTES: usize = 1_000;
const ELEMENTS: usize = 2_000_000;
const BATCH: usize = 1_000;
/// What an empty node may keep, in logs and in tables that are not worth a compaction.
const EMPTY_BYTES: u64 = 300 << 20;

/// An element is its number, and noise that no neighbour has, so that it cannot be compressed.
fn element(number: usize) -> Bytes {
    static NOISE: LazyLock<Vec<u8>> = LazyLock::new(|| {
        let mut bytes = vec![0; BATCH * ELEMENT_BYTES];
        SmallRng::seed_from_u64(0).fill_bytes(&mut bytes);
        bytes
    });
    [&number.to_le_bytes(), &NOISE[number % BATCH * ELEMENT_BYTES..][8..ELEMENT_BYTES]]
        .concat()
        .into()
}

fn bytes_in(dir: &Path) -> u64 {
    let size = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() => bytes_in(&entry.path()),
        found => found.map_or(0, |found| found.len()),
    };
    std::fs::read_dir(dir).expect("a directory").flatten().map(size).sum()
}

async fn leader(cluster: &Cluster) -> usize {
    for node in 0..3 {
        if cluster.metric(node, "kvasir_journal_leader").await == 1.0 {
            return node;
        }
    }
    panic!("no node leads");
}

/// Sends one command for each batch through a follower, and kills the leader halfway, while a
/// command is on its way. Only a command that has not run is repeated.
async fn through_takeover(
    cluster: &mut Cluster,
    command: impl Fn(usize) -> Vec<Bytes>,
    check: impl Fn(usize, &Reply),
) {
    let (old, began) = (leader(cluster).await, Instant::now());
    let (client, server) = (client(), cluster.redis_servers()[(old + 1) % 3].clone());
    for first in (0..ELEMENTS).step_by(BATCH) {
        let commands = [command(first)];
        let send = async {
            loop {
                match client.send(&server, &commands).await.expect("a reply").remove(0) {
                    Reply::Error(error) if error.starts_with("NOTRUN") => {
                        println!("{first}: {error}")
                    }
                    reply => return reply,
                }
            }
        };
        let kill = async {
            if first == ELEMENTS / 2 {
                tokio::time::sleep(Duration::from_millis(2)).await;
                cluster.kill(old);
            }
        };
        let (reply, ()) = tokio::join!(tokio::time::timeout(TIMEOUT, send), kill);
        check(first, &reply.expect("the command has run in time"));
        if first == ELEMENTS / 20 * 11 {
            cluster.restart(old).await;
        }
    }
    check_alive(cluster, "the list");
    let peaks = [0, 1, 2].map(|node| take_peak(cluster, node));
    println!(
        "{:.0?}, at most {peaks:?} MiB, {} MiB on the disks",
        began.elapsed(),
        bytes_in(cluster.dir()) >> 20
    );
}

fn client() -> RedisClient {
    RedisClient::new(Rc::new(TcpDial), TIMEOUT)
}

#[test]
#[ignore = "needs root: tests/run root"]
fn list_of_two_gb_is_filled_and_drained_through_takeovers_in_one_gib() {
    run(async {
        let (_groups, mut cluster) = limited_cluster(&["redis.serial_by_default=true"]).await;
        let created =
            client().send(&cluster.redis_servers()[0], &[vec!["DEL".into(), "list".into()]]).await;
        assert!(matches!(created.expect("a reply")[..], [Reply::Number(0)]));
        tokio::time::sleep(Duration::from_millis(100)).await;
        let push = |first| {
            ["RPUSH".into(), "list".into()]
                .into_iter()
                .chain((first..first + BATCH).map(element))
                .collect()
        };
        through_takeover(&mut cluster, push, |first, reply| {
            assert!(
                matches!(reply, Reply::Number(length) if *length as usize == first + BATCH),
                "{reply:?}"
            );
        })
        .await;
        assert!(bytes_in(cluster.dir()) > 5_000_000_000);
        let pop = |_| vec!["LPOP".into(), "list".into(), BATCH.to_string().into()];
        through_takeover(&mut cluster, pop, |first, reply| {
            let Reply::Array(items) = reply else { panic!("{first}: {reply:?}") };
            let is_right = |(item, number): (&Reply, _)| matches!(item, Reply::Bytes(bytes) if *bytes == element(number));
            assert!(items.len() == BATCH && items.iter().zip(first..).all(is_right), "at {first}");
        })
        .await;
        let (began, left) = (Instant::now(), || bytes_in(cluster.dir()));
        while left() > 3 * EMPTY_BYTES {
            assert!(began.elapsed().as_secs() < 240, "{} MiB are left", left() >> 20);
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        println!("{} MiB on the disks after {:.0?}", left() >> 20, began.elapsed());
    });
}
