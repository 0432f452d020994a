//! An application on the client library, configured only by its environment.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use kvasir_client::{BoxError, Client};

/// So many that a balancer gives some to each of three nodes.
const CLIENTS: usize = 20;

/// Lets each client count up a key of its own in the bucket `counters`. Returns the longest time
/// that an increment and its check took.
pub async fn longest_pause(time: Duration) -> Duration {
    let end = Instant::now() + time;
    let pauses = join_all((0..CLIENTS).map(|key| count(key.to_string(), end))).await;
    pauses.into_iter().map(|pause| pause.expect("every request succeeds")).max().unwrap_or_default()
}

async fn count(key: String, end: Instant) -> Result<Duration, BoxError> {
    let (client, mut longest) = (Client::from_env()?, Duration::ZERO);
    let parse = |value: Option<&[u8]>| serde_json::from_slice::<u64>(value.unwrap_or(b"0"));
    for expected in (1..).take_while(|_| Instant::now() < end) {
        let started = Instant::now();
        let update =
            client.update_retrying("counters", &key, |old| Ok((parse(old)? + 1).to_string()));
        // The only writer of a key can tell an unknown outcome by the next read.
        let unknown = match update.await {
            Err(error) if !error.may_be_stored() => return Err(error.into()),
            result => result.err(),
        };
        let entry = client.get("counters", &key).await?;
        assert_eq!(parse(entry.value()?.map(|value| &**value))?, expected, "{unknown:?}");
        longest = longest.max(started.elapsed());
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
    Ok(longest)
}
