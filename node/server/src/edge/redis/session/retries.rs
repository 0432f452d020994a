//! Keeps the retries of client libraries from repeating a write in the mode `serial`.
//!
//! go-redis sends a whole pipeline again if its first reply is `TRYAGAIN` or `LOADING`, and redis-py if
//! any is `LOADING`. No client does so for `NOTRUN`. Both also send again after five seconds of silence,
//! which go-redis counts for a whole pipeline. The replies to a group of commands go out together.
//!
//! A pipeline has no visible end. Here it lasts until the client has been sent all its replies.

use std::time::Duration;

use tokio::time::Instant;

use super::super::codec::RedisReply;
use super::error;

/// The deadline of a request counts from no later than this after the client's timer started.
const PIPELINE_GRACE: Duration = Duration::from_millis(1_700);
/// After this long, a request of that pipeline would meet its deadline too soon.
const PIPELINE_MAX: Duration = Duration::from_secs(4);

/// What has to take less than five seconds, for a client that otherwise resends.
#[derive(Clone, Copy, PartialEq)]
enum Timed {
    Group,
    Pipeline,
}

pub(super) fn too_slow() -> RedisReply {
    error(
        "NOTRUN the pipeline has taken so long that this client would send all of it again. try: \
         shorter pipelines",
    )
}

#[derive(Clone, Copy, Default)]
pub(super) struct Retries {
    timed: Option<Timed>,
    /// Whether a write of this connection may ever have run.
    has_written: bool,
    /// When the client's timer started, if it has one, and whether the current pipeline has written.
    pipeline: Option<(Instant, bool)>,
    /// Whether the rest of the current pipeline is refused.
    has_failed: bool,
}

impl Retries {
    pub fn set_library(&mut self, name: &[u8]) {
        let known = [("go-redis", Timed::Pipeline), ("redis-py", Timed::Group)];
        self.timed =
            known.into_iter().find(|one| name.starts_with(one.0.as_bytes())).map(|one| one.1);
    }

    /// Takes note of commands that are about to run.
    pub fn begin_group(&mut self, now: Instant) {
        let Some(timed) = self.timed else { return };
        let (began, _) = self.pipeline.get_or_insert((now, false));
        if timed == Timed::Group {
            *began = now;
        }
    }

    /// Does not count the time that a command has waited on purpose.
    pub fn allow_for(&mut self, waited: Duration) {
        self.pipeline.iter_mut().for_each(|(began, _)| *began += waited);
    }

    /// Returns when a command has to be answered, if the client would otherwise repeat a write.
    pub fn deadline(&self) -> Option<Instant> {
        self.pipeline.and_then(|(began, has_written)| has_written.then(|| began + PIPELINE_MAX))
    }

    /// Takes note that the client has all its replies.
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
            true => Err(too_slow()),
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
            ("ioredis", true, false),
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

    #[test]
    fn each_group_of_redis_py_has_one_deadline_which_a_blocked_command_extends() {
        let (mut retries, began, seconds) =
            (Retries::default(), Instant::now(), Duration::from_secs);
        retries.set_library(b"redis-py");
        retries.begin_group(began);
        assert_eq!((retries.deadline(), retries.admit(true, began)), (None, Ok(began)));
        assert_eq!(retries.admit(false, began + seconds(4)), Err(too_slow()));
        retries.begin_group(began + seconds(4));
        assert_eq!(retries.deadline(), Some(began + seconds(8)));
        retries.allow_for(seconds(30));
        assert_eq!(retries.deadline(), Some(began + seconds(38)));
    }
}
