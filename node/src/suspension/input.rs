//! Tells whether the bytes of a connection may have waited through a suspension. Those that follow
//! a read which found the socket empty have not.

use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, ReadBuf};
use tokio::task::coop::has_budget_remaining;
use tokio::time::Instant;

use super::Suspensions;

/// A socket that held this much may have been full, with more waiting in the sender's kernel.
const FULL_SOCKET_BYTES: usize = 32 << 10;
/// The time that the sender's kernel gets to deliver that.
const FULL_SOCKET_WAIT: Duration = Duration::from_secs(2);
/// More than both kernels buffer. This ends the refusals for a sender that never pauses.
const BACKLOG_MAX_BYTES: usize = 32 << 20;

#[derive(Debug, Clone, Copy)]
enum Socket {
    Unknown,
    /// The reader is waiting, so it will see new bytes at once.
    Watched,
    EmptyAt(Instant),
}

#[derive(Debug)]
pub struct InputAge {
    suspensions: Rc<Suspensions>,
    socket: Socket,
    since: Instant,
    /// The end of the suspension that `since` precedes, and the bytes read after it.
    backlog: Option<(Instant, usize)>,
}

impl InputAge {
    /// For a connection that has just been accepted.
    pub fn new(suspensions: Rc<Suspensions>) -> Self {
        Self {
            since: suspensions.earliest_arrival(),
            suspensions,
            socket: Socket::Unknown,
            backlog: None,
        }
    }

    /// Returns the earliest arrival of the bytes last read, for [`Suspensions::check`].
    pub fn since(&self) -> Instant {
        self.since
    }

    /// Records that the reader has turned from a pending read to other work.
    pub fn stop_watching(&mut self) {
        if let Socket::Watched = self.socket {
            self.socket = Socket::Unknown;
        }
    }

    pub fn poll_read<S: AsyncRead + Unpin>(
        &mut self,
        stream: &mut S,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let start = buf.filled().len();
        if Pin::new(&mut *stream).poll_read(cx, buf)?.is_pending() {
            // A task that has used up its budget gets `Pending` from a full socket too.
            if has_budget_remaining() {
                self.socket = Socket::Watched;
            }
            return Poll::Pending;
        }
        self.date_read();
        let Some((_, backlog_bytes)) = &mut self.backlog else { return Poll::Ready(Ok(())) };
        // Look for the end of the backlog now. On a busy connection, no later read may ever wait.
        let mut filled = start;
        while filled < buf.filled().len() && buf.remaining() > 0 {
            filled = buf.filled().len();
            if Pin::new(&mut *stream).poll_read(cx, buf).is_pending() && has_budget_remaining() {
                self.socket = Socket::EmptyAt(self.suspensions.earliest_arrival());
            }
        }
        *backlog_bytes += buf.filled().len() - start;
        Poll::Ready(Ok(()))
    }

    fn date_read(&mut self) {
        let now = self.suspensions.earliest_arrival();
        self.since = match (self.backlog, std::mem::replace(&mut self.socket, Socket::Unknown)) {
            (Some((ended, BACKLOG_MAX_BYTES..)), _) => ended,
            (Some((ended, FULL_SOCKET_BYTES..)), _) if ended.elapsed() < FULL_SOCKET_WAIT => {
                self.since
            }
            (_, Socket::Unknown) => self.since,
            (_, Socket::Watched) => now,
            (_, Socket::EmptyAt(at)) => at,
        };
        self.backlog = self.suspensions.longest_since(self.since).map(|longest| {
            self.backlog.filter(|(ended, _)| *ended == longest.ended).unwrap_or((longest.ended, 0))
        });
    }
}

/// A stream whose reads update an [`InputAge`].
pub struct AgedReader<'a, S>(pub &'a mut S, pub &'a mut InputAge);

impl<S: AsyncRead + Unpin> AsyncRead for AgedReader<'_, S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self(stream, age) = self.get_mut();
        age.poll_read(stream, cx, buf)
    }
}
