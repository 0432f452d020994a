//! Keeps the retries of client libraries from repeating a write in the mode `serial`.
//!
//! go-redis sends a whole pipeline again if its first reply is `TRYAGAIN` or `LOADING`, and redis-py if
//! any is `LOADING`. No client does so for `NOTRUN`. Both also send again after five seconds of silence,
//! which go-redis counts for a whole pipeline.
//!
//! A pipeline has no visible end. Here it lasts until the client has been sent all its replies.

use std::time::Duration;

use tokio::time::Instant;

use super::super::codec::RedisReply;
use super::error;

/// For go-redis, the deadline of a request counts from no later than this after its pipeline began.
const PIPELINE_GRACE: Duration = Duration::from_millis(1_700);
/// After this long, a request of that pipeline would meet its deadline too soon.
const PIPELINE_MAX: Duration = Duration::from_secs(4);

#[derive(Clone, Copy, Default)]
pub(super) struct Retries {
    /// Whether the client has one timeout for a whole pipeline.
    times_pipelines: bool,
    /// Whether a write of this connection may ever have run.
    has_written: bool,
    /// When the current pipeline began, if the client times it, and whether it has written.
    pipeline: Option<(Instant, bool)>,
    /// Whether the rest of the current pipeline is refused.
    has_failed: bool,
}

impl Retries {
    pub fn set_library(&mut self, name: &[u8]) {
        self.times_pipelines = name.starts_with(b"go-redis");
    }

    /// Takes note of commands that are about to run.
    pub fn begin_group(&mut self, now: Instant) {
        self.pipeline = self.pipeline.or(self.times_pipelines.then_some((now, false)));
    }

    /// Takes note that the client has all its replies, or that a command has blocked on purpose.
    pub fn end_pipeline(&mut self) {
        (self.pipeline, self.has_failed) = (None, false);
    }

    /// Whether it matters if further input belongs to the current pipeline.
    pub fn follows_pipeline(&self) -> bool {
        self.has_failed || self.pipeline.is_some()
    }

    /// Refuses the rest of the pipeline. It must not overtake a write that may still run.
    pub fn fail(&mut self) {
        self.has_failed = true;
    }

    pub fn check(&self) -> Result<(), RedisReply> {
        match self.has_failed {
            true => Err(error("NOTRUN an earlier command of this pipeline has failed")),
            false => Ok(()),
        }
    }

    /// Lets a request go out, and returns the time from which its deadline counts.
    pub fn admit(&mut self, may_write: bool, now: Instant) -> Result<Instant, RedisReply> {
        self.check()?;
        self.has_written |= may_write;
        let Some((began, has_written)) = &mut self.pipeline else { return Ok(now) };
        *has_written |= may_write;
        match *has_written {
            false => Ok(now),
            true if now < *began + PIPELINE_MAX => Ok(now.min(*began + PIPELINE_GRACE)),
            true => Err(error(
                "NOTRUN the pipeline has taken so long that go-redis would send all of it again. \
                 try: shorter pipelines",
            )),
        }
    }

    /// Returns a refusal in a form whose retry repeats nothing.
    pub fn make_safe(&mut self, reply: RedisReply) -> RedisReply {
        let RedisReply::Error(line) = &reply else { return reply };
        match line.split_once(' ') {
            Some(("LOADING", _)) if !self.has_written => {
                self.fail();
                reply
            }
            Some(("LOADING" | "TRYAGAIN", cause)) => error(format!("NOTRUN {cause}")),
            _ => reply,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retried_codes_are_sent_only_if_nothing_has_run_or_will() {
        let (mut retries, now) = (Retries::default(), Instant::now());
        assert_eq!(retries.make_safe(error("TRYAGAIN busy")), error("NOTRUN busy"));
        assert_eq!(retries.make_safe(error("LOADING now")), error("LOADING now"));
        assert!(retries.admit(true, now).is_err());
        retries.end_pipeline();
        assert_eq!(retries.admit(true, now), Ok(now));
        retries.end_pipeline();
        assert_eq!(retries.make_safe(error("LOADING now")), error("NOTRUN now"));
    }

    #[test]
    fn only_a_writing_pipeline_of_go_redis_has_one_deadline() {
        let (began, seconds) = (Instant::now(), Duration::from_secs);
        for (library, may_write, is_timed) in [
            ("go-redis(,go1.27)", true, true),
            ("go-redis", false, false),
            ("redis-py", true, false),
        ] {
            let mut retries = Retries::default();
            retries.set_library(library.as_bytes());
            retries.begin_group(began);
            assert_eq!(retries.admit(may_write, began), Ok(began));
            retries.begin_group(began + seconds(3));
            let since = retries.admit(false, began + seconds(3)).unwrap();
            assert_eq!(since < began + seconds(2), is_timed);
            assert_eq!(retries.admit(false, began + seconds(4)).is_err(), is_timed);
        }
    }
}
