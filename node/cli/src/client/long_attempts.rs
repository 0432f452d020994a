//! Longer attempts for large values, in commands that retry until their timeout.
//!
//! Attempts are short, so that a hung node costs little. But a collection of many elements takes
//! seconds to list or to store, and would then fail however often it is tried.

use std::time::Duration;

use hyper::Method;
use kvasir_client::failover::{ApiRequest, NoResponse, Reply, RequestLimits};
use tokio::time::Instant;

const LARGE_BODY_BYTES: usize = 1 << 20;
/// The default of `http.timeout_max`.
const ATTEMPT_MAX: Duration = Duration::from_secs(60);
/// A read cannot know its size, and first takes the time of this many short attempts.
const SHORT_ATTEMPTS: u32 = 2;

pub(super) async fn send(
    request: &ApiRequest,
    limits: &RequestLimits,
    send_once: impl AsyncFn(&ApiRequest, &RequestLimits) -> Result<Reply, NoResponse>,
) -> Result<Reply, NoResponse> {
    let (started, attempt) = (Instant::now(), ATTEMPT_MAX.min(limits.total / 2));
    let (is_read, short) = (request.method == Method::GET, limits.attempt * SHORT_ATTEMPTS);
    let may_be_large =
        request.target.starts_with("/v1/kv") && (is_read || request.body.len() > LARGE_BODY_BYTES);
    if !may_be_large || limits.tries > 0 || attempt <= short {
        return send_once(request, limits).await;
    }
    if is_read {
        let reply = send_once(request, &RequestLimits { total: short, ..*limits }).await;
        // Any earlier result was not cut short by the limit.
        if started.elapsed() < limits.attempt
            || reply.as_ref().is_ok_and(|reply| reply.status < 429 && !reply.lacks_owners())
        {
            return reply;
        }
    }
    let rest = |attempt| RequestLimits {
        total: limits.total.saturating_sub(started.elapsed()),
        attempt,
        tries: 0,
    };
    match send_once(&with_timeout(request, attempt * 9 / 10), &rest(attempt)).await {
        // The nodes allow no such timeout.
        Ok(reply) if reply.is_problem("bad_query_value") && !reply.may_be_stored => {
            send_once(request, &rest(limits.attempt)).await
        }
        reply => reply,
    }
}

fn with_timeout(request: &ApiRequest, timeout: Duration) -> ApiRequest {
    let (path, query) = request.target.split_once('?').unwrap_or((&request.target, ""));
    let others = Vec::from_iter(query.split('&').filter(|pair| !pair.starts_with("timeout=")));
    let target = format!("{path}?timeout={}ms&{}", timeout.as_millis(), others.join("&"));
    ApiRequest { target, ..request.clone() }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    /// Returns the target and the seconds of each series of attempts, all of which time out.
    async fn attempts(method: Method, body_bytes: usize) -> Vec<String> {
        let [total, attempt] = [60, 5].map(Duration::from_secs);
        let request = ApiRequest {
            method,
            body: vec![0; body_bytes].into(),
            ..ApiRequest::get("/v1/kv/b?timeout=4s&r=2".to_owned())
        };
        let sent = RefCell::new(Vec::new());
        let time_out = async |request: &ApiRequest, limits: &RequestLimits| {
            sent.borrow_mut().push(format!("{} {}", request.target, limits.total.as_secs()));
            tokio::time::advance(limits.total).await;
            Err(NoResponse::default())
        };
        assert!(
            send(&request, &RequestLimits { total, attempt, tries: 0 }, time_out).await.is_err()
        );
        sent.take()
    }

    #[tokio::test(start_paused = true)]
    async fn refused_timeout_is_omitted_unless_the_write_may_be_stored() {
        let [total, attempt] = [60, 5].map(Duration::from_secs);
        let request = ApiRequest {
            method: Method::PUT,
            body: vec![0; 2 << 20].into(),
            ..ApiRequest::get("/v1/kv/b/k".to_owned())
        };
        for (may_be_stored, status) in [(false, 204), (true, 400)] {
            let node = async |request: &ApiRequest, _: &RequestLimits| {
                let (status, body) = match request.target.contains("timeout=") {
                    true => (400, r#"{"code":"bad_query_value"}"#.into()),
                    false => (204, "".into()),
                };
                let (headers, server, retries) = Default::default();
                Ok(Reply { status, headers, body, server, retries, may_be_stored })
            };
            let reply = send(&request, &RequestLimits { total, attempt, tries: 0 }, node).await;
            assert_eq!(reply.unwrap().status, status);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn slow_reads_and_large_writes_get_longer_attempts_within_the_same_total() {
        assert_eq!(
            attempts(Method::GET, 0).await,
            ["/v1/kv/b?timeout=4s&r=2 10", "/v1/kv/b?timeout=27000ms&r=2 50"]
        );
        assert_eq!(attempts(Method::PUT, 2 << 20).await, ["/v1/kv/b?timeout=27000ms&r=2 60"]);
        assert_eq!(attempts(Method::PUT, 9).await, ["/v1/kv/b?timeout=4s&r=2 60"]);
    }
}
