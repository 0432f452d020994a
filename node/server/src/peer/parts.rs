//! Packs the replies to a batch into parts: usually one, more if they are large or some are slow.

use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use futures_util::stream::{LocalBoxStream, StreamExt};
use tokio::time::{Sleep, sleep};

use super::batch::BATCH_BYTES;
use super::message::Reply;

/// How long a finished reply waits for more replies to fill its part.
const LINGER: Duration = Duration::from_millis(10);

/// A stream of the replies to a batch, each with its item's index, in order of completion.
pub type Replies<'a> = LocalBoxStream<'a, (usize, Reply)>;

/// Collects the next part, and returns it with a flag that is true for the last part.
pub(super) async fn next(replies: &mut Replies<'_>) -> (Reply, bool) {
    let (mut part, mut linger) = (Vec::with_capacity(512), pin!(None::<Sleep>));
    let is_last = std::future::poll_fn(|cx| {
        while let Poll::Ready(next) = replies.poll_next_unpin(cx) {
            let Some((index, reply)) = next else { return Poll::Ready(true) };
            reply.append_to(&mut part, index);
            if part.len() >= BATCH_BYTES {
                return Poll::Ready(false);
            }
        }
        if linger.is_none() && !part.is_empty() {
            linger.set(Some(sleep(LINGER)));
        }
        linger.as_mut().as_pin_mut().map_or(Poll::Pending, |linger| linger.poll(cx).map(|()| false))
    });
    let is_last = is_last.await;
    (Reply::Part(part.into()), is_last)
}
