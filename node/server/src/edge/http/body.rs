//! Reads request bodies within limits on size, memory and time.
//!
//! A body whose `Content-Length` exceeds the size limit or the remaining budget is rejected before
//! any of it is read. A body without that header is rejected as soon as it crosses a limit. Memory
//! is charged for the bytes received, never for the declared length, and all bodies of a listener
//! share one budget. After a grace period, a body must keep up a minimum rate.

use std::fmt::Display;
use std::pin::pin;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::HeaderMap;
use hyper::body::Body;
use hyper::header::CONTENT_LENGTH;
use tokio::time::{Instant, timeout_at};

use super::limits::HttpLimits;
use super::problem::{Code, Problem};
use crate::edge::budget::{Budget, BudgetReservation};

/// Reads a whole body of at most `max_bytes`. Keep the reservation until the request ends.
///
/// # Errors
/// 413 if too large, 503 if out of budget, 408 if too slow, 400 if truncated or badly framed. All
/// close the connection, and nothing was applied.
pub async fn read<B>(
    body: B,
    headers: &HeaderMap,
    (limits, max_bytes): (&HttpLimits, usize),
    budget: &Budget,
) -> Result<(Bytes, BudgetReservation), Problem>
where
    B: Body<Data = Bytes>,
    B::Error: Display,
{
    let content_length = headers.get(CONTENT_LENGTH).and_then(|value| value.to_str().ok());
    let content_length = content_length.and_then(|text| text.parse::<u64>().ok());
    if content_length.is_some_and(|length| length > max_bytes as u64) {
        return Err(too_large(max_bytes));
    }
    if content_length.is_some_and(|length| length > budget.remaining() as u64) {
        return Err(no_memory());
    }
    let mut reservation = budget.reserve(0).ok_or_else(no_memory)?;
    let started = Instant::now();
    let mut body = pin!(body);
    let (mut first, mut rest) = (Bytes::new(), BytesMut::new());
    loop {
        let received = first.len() + rest.len();
        let deadline = started + limits.body_timeout + grace(received, limits);
        let Ok(frame) = timeout_at(deadline, body.frame()).await else {
            return Err(too_slow(received));
        };
        let Some(frame) = frame else { break };
        let frame = frame.map_err(|_| truncated(received))?;
        let Ok(data) = frame.into_data() else { continue };
        if data.len() > max_bytes - received {
            return Err(too_large(max_bytes));
        }
        reservation.grow(data.len()).ok_or_else(no_memory)?;
        if received == 0 {
            first = data;
        } else {
            if rest.is_empty() {
                rest.extend_from_slice(&std::mem::take(&mut first));
            }
            rest.extend_from_slice(&data);
        }
    }
    let bytes = if rest.is_empty() { first } else { rest.freeze() };
    Ok((bytes, reservation))
}

/// Returns the extra time that `received` bytes earn at the minimum rate.
fn grace(received: usize, limits: &HttpLimits) -> Duration {
    let rate = limits.body_bytes_per_second.max(1) as u64;
    Duration::from_millis(received as u64 * 1_000 / rate)
}

fn no_memory() -> Problem {
    let detail = "the memory limit for request bodies is reached";
    Problem::new(Code::Overloaded, detail)
        .with("may_be_stored", false)
        .retry_after_ms(1_000)
        .close()
}

fn too_large(max_bytes: usize) -> Problem {
    let detail = format!("the body exceeds {max_bytes} bytes");
    Problem::new(Code::ValueTooLarge, detail)
        .with("limit_bytes", max_bytes as u64)
        .with("may_be_stored", false)
        .close()
}

fn too_slow(received: usize) -> Problem {
    let detail = format!("timed out reading the body after {received} bytes");
    Problem::new(Code::RequestTimeout, detail).with("may_be_stored", false).close()
}

fn truncated(received: usize) -> Problem {
    let detail = format!("the body is truncated or badly framed after {received} bytes");
    Problem::new(Code::BadBody, detail).with("may_be_stored", false).close()
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::StreamBody;
    use hyper::body::Frame;
    use std::sync::Arc;

    type Chunks = Vec<Result<&'static [u8], &'static str>>;

    fn budget(bytes: usize) -> Budget {
        Budget::new(bytes, Arc::default())
    }

    fn stream(chunks: Chunks) -> impl Body<Data = Bytes, Error = &'static str> {
        let frames = chunks.into_iter().map(|p| p.map(|b| Frame::data(Bytes::from_static(b))));
        StreamBody::new(futures_util::stream::iter(frames))
    }

    async fn run(
        chunks: Chunks,
        content_length: Option<&str>,
        budget: &Budget,
    ) -> Result<Bytes, Code> {
        let mut headers = HeaderMap::new();
        if let Some(content_length) = content_length {
            headers.insert(CONTENT_LENGTH, content_length.parse().unwrap());
        }
        let read = read(stream(chunks), &headers, (&HttpLimits::default(), 8), budget).await;
        read.map(|(bytes, _)| bytes).map_err(|problem| problem.code())
    }

    #[tokio::test]
    async fn body_within_limit_is_read_completely() {
        let budget = budget(8);
        assert_eq!(run(vec![], None, &budget).await.unwrap(), "");
        assert_eq!(run(vec![Ok(b"12345678")], Some("8"), &budget).await.unwrap(), "12345678");
        assert_eq!(run(vec![Ok(b"1"), Ok(b""), Ok(b"23")], None, &budget).await.unwrap(), "123");
        assert_eq!(budget.remaining(), 8, "the budget comes back");
    }

    #[tokio::test]
    async fn oversized_body_is_rejected_immediately() {
        let budget = budget(100);
        let never: Chunks = vec![Err("must not be read")];
        assert_eq!(run(never, Some("9"), &budget).await, Err(Code::ValueTooLarge));
        let chunks: Chunks = vec![Ok(b"12345678"), Ok(b"9"), Err("must not be read")];
        assert_eq!(run(chunks, None, &budget).await, Err(Code::ValueTooLarge));
        assert_eq!(budget.remaining(), 100);
    }

    #[tokio::test]
    async fn failed_reads_release_their_budget() {
        let budget = budget(4);
        assert_eq!(run(vec![Ok(b"12345")], None, &budget).await, Err(Code::Overloaded));
        assert_eq!(run(vec![Ok(b"12"), Err("cut")], None, &budget).await, Err(Code::BadBody));
        assert_eq!(budget.remaining(), 4);
        let never: Chunks = vec![Err("must not be read")];
        assert_eq!(run(never, Some("5"), &budget).await, Err(Code::Overloaded));
    }

    #[tokio::test(start_paused = true)]
    async fn slow_body_times_out() {
        let trickle = futures_util::stream::unfold((), |()| async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            Some((Ok::<_, &str>(Frame::data(Bytes::from_static(b"x"))), ()))
        });
        let started = Instant::now();
        let limits = HttpLimits::default();
        let body = StreamBody::new(trickle);
        let read = read(body, &HeaderMap::new(), (&limits, 99), &budget(99)).await;
        assert_eq!(read.unwrap_err().code(), Code::RequestTimeout);
        assert!(started.elapsed() <= Duration::from_millis(10_500));
    }
}
