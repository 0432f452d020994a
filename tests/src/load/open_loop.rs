//! An open-loop load generator. Requests start at their scheduled times, regardless of earlier
//! ones, and latency is measured from the scheduled time.
//!
//! A generator that waits for each response sends less to a stalled server, and so omits the
//! requests that would have waited ("coordinated omission", Gil Tene). Here a stall of a second
//! shows in every request that was due during it. A request that exceeds the in-flight limit counts
//! as not sent, and is not postponed.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use hyper::Method;
use kvasir_client::SendError;
use tokio::time::{Instant, sleep_until};

use super::http::{HttpClient, HttpRequest, HttpResponse};

#[derive(Clone, Copy, Debug)]
pub struct Rate {
    pub per_s: f64,
    pub duration: Duration,
}

/// The requests to send. Each write uses a new key, and reads use the first `keys` keys.
#[derive(Clone, Debug)]
pub struct Workload {
    /// `host:port` of each server's client port, used round-robin.
    pub servers: Vec<String>,
    /// Share of reads in percent.
    pub read_percent: u64,
    /// The number of keys that are read. They are written beforehand.
    pub keys: u64,
    pub bytes: usize,
    /// Query of every request, such as `timeout=2s`.
    pub query: String,
    /// The longest latency that still counts as served in time.
    pub deadline: Duration,
    /// No request is sent while this many are in flight.
    pub max_in_flight: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestOutcome {
    /// Served within the deadline.
    Good,
    /// Served after the deadline.
    Late,
    /// Rejected early as `overloaded`, with `Retry-After` and the guarantee that nothing was
    /// applied.
    Refused,
    /// Failed in another way.
    Failed,
    NotSent,
}

#[derive(Clone, Copy, Debug)]
pub struct Sample {
    /// The scheduled start, relative to the first request of its run.
    pub scheduled: Duration,
    /// From the scheduled start to the response.
    pub latency: Duration,
    pub is_read: bool,
    pub outcome: RequestOutcome,
}

/// Clients that are free for another request.
type IdleClients = Rc<RefCell<Vec<HttpClient>>>;

impl Workload {
    /// Writes the keys that are read. Panics if a write fails.
    pub async fn fill(&self, client: &HttpClient) {
        for key in 0..self.keys {
            let server = &self.servers[key as usize % self.servers.len()];
            let response = client.send(server, self.put(key)).await.expect("an answer");
            assert_eq!(response.status, 204, "{}", response.text());
        }
    }

    fn put(&self, key: u64) -> HttpRequest {
        let path = format!("/v1/kv/open/key-{key}?w=quorum&{}", self.query);
        let mut request = HttpRequest::new(Method::PUT, path);
        request.body = vec![b'v'; self.bytes].into();
        request
    }

    /// Sends requests at `rate` and waits for all responses. Requests are numbered from `first`, so
    /// that later calls can write other keys. `client` creates a client with its own connections.
    pub async fn run(
        &self,
        first: u64,
        rate: Rate,
        client: impl Fn() -> HttpClient,
    ) -> Vec<Sample> {
        let started = Instant::now();
        let (idle, in_flight) = (IdleClients::default(), Rc::new(Cell::new(0_usize)));
        let samples: Rc<RefCell<Vec<Sample>>> = Rc::default();
        let mut tasks = Vec::new();
        for number in 0..(rate.per_s * rate.duration.as_secs_f64()) as u64 {
            let scheduled = Duration::from_secs_f64(number as f64 / rate.per_s);
            if started + scheduled > Instant::now() {
                sleep_until(started + scheduled).await;
            }
            let read = (first + number) * 37 % 100 < self.read_percent;
            let sample = Sample {
                scheduled,
                latency: Duration::ZERO,
                is_read: read,
                outcome: RequestOutcome::NotSent,
            };
            if in_flight.get() >= self.max_in_flight {
                samples.borrow_mut().push(sample);
                continue;
            }
            in_flight.set(in_flight.get() + 1);
            let (this, idle, in_flight, samples) =
                (self.clone(), idle.clone(), in_flight.clone(), samples.clone());
            let connection = idle.borrow_mut().pop().unwrap_or_else(&client);
            tasks.push(tokio::task::spawn_local(async move {
                let outcome = this.send(&connection, first + number, read).await;
                let latency = started.elapsed().saturating_sub(scheduled);
                let outcome = match outcome {
                    RequestOutcome::Good if latency > this.deadline => RequestOutcome::Late,
                    other => other,
                };
                samples.borrow_mut().push(Sample { latency, outcome, ..sample });
                idle.borrow_mut().push(connection);
                in_flight.set(in_flight.get() - 1);
            }));
        }
        for task in tasks {
            task.await.expect("a request ends");
        }
        samples.take()
    }

    /// Sends one request, and returns whether it was served, however late.
    pub async fn send_one(&self, client: &HttpClient, number: u64) -> bool {
        let read = number * 37 % 100 < self.read_percent;
        self.send(client, number, read).await == RequestOutcome::Good
    }

    async fn send(&self, client: &HttpClient, number: u64, read: bool) -> RequestOutcome {
        let server = &self.servers[number as usize % self.servers.len()];
        let request = if read {
            let path = format!("/v1/kv/open/key-{}?r=quorum&{}", number % self.keys, self.query);
            HttpRequest::new(Method::GET, path)
        } else {
            self.put(self.keys + number)
        };
        match client.send(server, request).await {
            Ok(response) if matches!(response.status, 200 | 204) => RequestOutcome::Good,
            Ok(response) if is_refusal(&response) => RequestOutcome::Refused,
            Ok(_) | Err(SendError::Sent(_)) => RequestOutcome::Failed,
            Err(SendError::NotSent(_) | SendError::Untrusted(_)) => RequestOutcome::NotSent,
        }
    }
}

/// Whether the response is an early rejection that applied nothing.
fn is_refusal(response: &HttpResponse) -> bool {
    response.status == 503
        && response.header("retry-after").is_some()
        && response.text().contains("\"code\":\"overloaded\"")
        && response.text().contains("\"may_be_stored\":false")
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Metrics {
    /// Scheduled requests per second.
    pub offered: f64,
    /// Requests per second that were served in time.
    pub good: f64,
    /// Served, but too late.
    pub late: u64,
    /// Refused early.
    pub refused: u64,
    /// Failed in another way.
    pub failed: u64,
    pub not_sent: u64,
    /// The median latency of served requests, including late ones.
    pub p50: Duration,
    pub p99: Duration,
    pub p999: Duration,
    pub max: Duration,
}

impl Metrics {
    /// Computes the metrics of the samples that match `filter` and were scheduled in this interval.
    pub fn filtered(
        samples: &[Sample],
        (from, to): (Duration, Duration),
        filter: impl Fn(&Sample) -> bool,
    ) -> Self {
        let within: Vec<&Sample> =
            samples.iter().filter(|s| (from..to).contains(&s.scheduled) && filter(s)).collect();
        let count = |outcome| within.iter().filter(|s| s.outcome == outcome).count() as u64;
        let seconds = (to - from).as_secs_f64();
        let served =
            |s: &&&Sample| matches!(s.outcome, RequestOutcome::Good | RequestOutcome::Late);
        let mut latency: Vec<Duration> = within.iter().filter(served).map(|s| s.latency).collect();
        latency.sort_unstable();
        let percentile = |permille: usize| {
            let index = (latency.len() * permille).div_ceil(1_000).saturating_sub(1);
            latency.get(index).copied().unwrap_or_default()
        };
        Self {
            offered: within.len() as f64 / seconds,
            good: count(RequestOutcome::Good) as f64 / seconds,
            late: count(RequestOutcome::Late),
            refused: count(RequestOutcome::Refused),
            failed: count(RequestOutcome::Failed),
            not_sent: count(RequestOutcome::NotSent),
            p50: percentile(500),
            p99: percentile(990),
            p999: percentile(999),
            max: percentile(1_000),
        }
    }

    /// Computes the metrics of all samples scheduled in this interval.
    pub fn all(samples: &[Sample], within: (Duration, Duration)) -> Self {
        Self::filtered(samples, within, |_| true)
    }
}

impl fmt::Display for Metrics {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { offered, good, late, refused, failed, not_sent, p50, p99, p999, max } = self;
        write!(
            out,
            "offered {offered:.0}/s, good {good:.0}/s, late {late}, refused {refused}, failed {failed}, \
             not sent {not_sent}, p50 {p50:.1?}, p99 {p99:.1?}, p999 {p999:.1?}, max {max:.1?}"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(at_ms: u64, took_ms: u64, outcome: RequestOutcome) -> Sample {
        let ms = Duration::from_millis;
        Sample {
            scheduled: ms(at_ms),
            latency: ms(took_ms),
            is_read: at_ms.is_multiple_of(2),
            outcome,
        }
    }

    #[test]
    fn metrics_count_requests_by_scheduled_time() {
        let mut samples: Vec<Sample> = (0..1_000)
            .map(|n| sample(n, if n < 10 { 900 } else { 1 }, RequestOutcome::Good))
            .collect();
        samples.push(sample(500, 5_000, RequestOutcome::Late));
        samples.push(sample(501, 1, RequestOutcome::Refused));
        samples.push(sample(1_000, 1, RequestOutcome::Good));
        let second = (Duration::ZERO, Duration::from_secs(1));
        let all = Metrics::all(&samples, second);
        assert_eq!((all.offered, all.good, all.late, all.refused), (1_002.0, 1_000.0, 1, 1));
        assert_eq!((all.p50.as_millis(), all.p99.as_millis()), (1, 900));
        assert_eq!(all.max, Duration::from_secs(5));
        let reads = Metrics::filtered(&samples, second, |sample| sample.is_read);
        assert_eq!((reads.offered, reads.refused), (501.0, 0));
        assert_eq!(Metrics::all(&[], second), Metrics::default());
    }
}
