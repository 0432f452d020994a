//! An expired value is never returned, and one whose TTL has not ended stays, with that TTL.

use std::time::Duration;

use tokio::time::sleep;

use super::client::{Batch, Outcome};
use super::faults::SKEW_MS;
use super::reuse::{REUSES, reuse};
use super::world::Phase;

const EXPIRED: &str = "an expired value is not returned";
/// In Unix milliseconds. A restore compares expiry times with the real clock, so this is far
/// beyond both that and the simulated one.
pub const DISTANT_MS: u64 = 8_000_000_000_000;
const TTL_MS: u64 = 1_000;

pub async fn run(phase: &Phase<'_>) {
    phase.scatter(6, async || write_with_ttl(phase).await).await;
}

async fn write_with_ttl(phase: &Phase<'_>) {
    let (key, expires) = (phase.subject("ttl"), phase.random(0..3) > 0);
    let (write, read) = phase.pick(&[
        ("SET # 1", "GET #"),
        ("SET # 1 NX", "EVAL @call 1 # GET"),
        ("INCR #", "GET #"),
        ("HSET # field 1", "HGETALL #"),
        ("SADD # member", "SMEMBERS #"),
    ]);
    let ttl = match expires {
        true => format!("PEXPIRE {key} {TTL_MS}"),
        false => format!("PEXPIREAT {key} {DISTANT_MS}"),
    };
    // One write, so the value is never there without its TTL.
    let commands = [write.replace('#', &key), ttl];
    let outcome = phase.client.send(phase.host(), Batch::Transaction, &commands).await.remove(1);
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
        Outcome::Answered(_) if expires => {
            sleep(Duration::from_millis(TTL_MS + 2 * SKEW_MS + 1)).await;
            let found = phase.client.ask(phase.host(), read.replace('#', &key)).await;
            phase.history.count("expired keys", found.is(""));
            if found.answer().is_some_and(|value| !value.is_empty()) {
                phase.history.broken(EXPIRED, &key, format!("{found:?}"));
            }
            if phase.random(0..2) == 0 {
                let (host, commands) = (phase.host(), phase.pick(&REUSES));
                return reuse(phase, EXPIRED, (host, &key), commands).await;
            }
            phase.claim(EXPIRED, &subject, move |found| !found.has(&key));
        }
        Outcome::Answered(_) => phase.claim("a value stays until it expires", &subject, {
            move |found| found.expires(&key) == Some(DISTANT_MS)
        }),
    }
}
