//! An expired value is never returned, and an unexpired value is kept with its TTL.

use std::time::Duration;

use tokio::time::sleep;

use super::client::{BatchMode, Outcome};
use super::reuse::{REUSES, reuse};
use super::world::Phase;

pub const EXPIRED: &str = "an expired value is not returned";
/// A distant expiry time, in Unix milliseconds. It is far beyond both the simulated clock and the
/// real one, with which a restore compares expiry times.
pub const DISTANT_MS: u64 = 8_000_000_000_000;
const TTL_MS: u64 = 1_000;
/// How far the network's delays let two nodes' cluster times differ.
const MEASURING_ERROR_MS: u64 = 100;

pub async fn run(phase: &Phase<'_>) {
    phase.scatter(6, async || write_with_ttl(phase).await).await;
}

async fn write_with_ttl(phase: &Phase<'_>) {
    let (key, expires) = (phase.new_subject("ttl"), phase.random(0..3) > 0);
    let (write, read) = phase.pick(&[
        ("SET # 1", "GET #"),
        ("SET # 1 NX", "EVAL @call 1 # GET"),
        ("INCR #", "GET #"),
        ("HSET # field 1", "HGETALL #"),
        ("SADD # member", "SMEMBERS #"),
        ("ZINCRBY # 1 member", "ZRANGE # 0 -1"),
        ("LPUSH # item", "LRANGE # 0 -1"),
    ]);
    let ttl = match expires {
        true => format!("PEXPIRE {key} {TTL_MS}"),
        false => format!("PEXPIREAT {key} {DISTANT_MS}"),
    };
    // A transaction is one write, so the value never exists without its TTL.
    let commands = [write.replace('#', &key), ttl];
    let outcome =
        phase.client.send(phase.random_host(), BatchMode::Transaction, &commands).await.remove(1);
    let subject = key.clone();
    match outcome {
        Outcome::Refused => {
            phase.claim("TRYAGAIN means that nothing was stored", &subject, move |found| {
                !found.has(&key)
            });
        }
        Outcome::Unknown => phase.claim("a transaction on one key is one write", &subject, {
            move |found| !found.has(&key) || found.expires(&key) == Some(DISTANT_MS)
        }),
        Outcome::Replied(_) if expires => {
            sleep(Duration::from_millis(TTL_MS + MEASURING_ERROR_MS)).await;
            let found = phase.client.send_one(phase.random_host(), read.replace('#', &key)).await;
            phase.history.count("expired keys", found.is(""));
            if found.reply().is_some_and(|value| !value.is_empty()) {
                phase.history.record_violation(EXPIRED, &key, format!("{found:?}"));
            }
            if phase.random(0..2) == 0 {
                let (host, commands) = (phase.random_host(), phase.pick(&REUSES));
                return reuse(phase, EXPIRED, (host, &key), commands).await;
            }
            phase.claim(EXPIRED, &subject, move |found| !found.has(&key));
        }
        Outcome::Replied(_) => phase.claim("a value stays until it expires", &subject, {
            move |found| found.expires(&key) == Some(DISTANT_MS)
        }),
    }
}
