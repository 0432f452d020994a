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

use super::{Overdue, Suspension, Suspensions};

/// A socket that held this much may have been full, with more waiting in the sender's kernel.
const FULL_SOCKET_BYTES: usize = 32 << 10;
/// That has arrived once the reader has waited this long in all.
const FULL_SOCKET_WAIT: Duration = Duration::from_secs(2);
/// More than both kernels buffer. This ends the refusals for a sender that never pauses.
const BACKLOG_MAX_BYTES: usize = 32 << 20;

#[derive(Debug, Clone, Copy)]
enum Socket {
    Unknown,
    /// The reader has been waiting since then, so it will see new bytes at once.
    Watched(Instant),
    EmptyAt(Instant),
}

#[derive(Debug)]
pub struct InputAge {
    suspensions: Rc<Suspensions>,
    socket: Socket,
    since: Instant,
    backlog: Option<Backlog>,
}

/// The input after the longest suspension that [`InputAge::since`] precedes.
#[derive(Debug, Clone, Copy)]
struct Backlog {
    suspension: Suspension,
    bytes: usize,
    waited: Duration,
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

    /// For a connection from another worker. If a suspension fell into the handover, there is no
    /// telling what has waited through it, so the socket counts as having been full.
    pub fn resume(suspensions: Rc<Suspensions>, since: Instant) -> Self {
        suspensions.observe();
        let backlog = suspensions.longest_since(since).map(|suspension| Backlog {
            suspension,
            bytes: FULL_SOCKET_BYTES,
            waited: Duration::ZERO,
        });
        Self { suspensions, socket: Socket::Unknown, since, backlog }
    }

    /// Whether no suspension is known that unread input can have waited through.
    pub fn is_fresh(&self) -> bool {
        self.suspensions.longest_since(self.since).is_none()
    }

    /// Returns the earliest arrival of the bytes last read, for [`Suspensions::check`].
    pub fn since(&self) -> Instant {
        self.since
    }

    /// Fails if the socket may have been full for longer than `timeout`. A reader that seldom waits
    /// cannot find the end of such a backlog, and must close the connection.
    pub fn check_backlog(&self, timeout: Duration) -> Result<(), Overdue> {
        match self.backlog {
            Some(Backlog { bytes: FULL_SOCKET_BYTES.., .. }) => {
                self.suspensions.check(self.since, timeout)
            }
            _ => Ok(()),
        }
    }

    /// Records that the reader has turned from a pending read to other work.
    pub fn stop_watching(&mut self) {
        if let Socket::Watched(_) = self.socket {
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
            if has_budget_remaining() && !matches!(self.socket, Socket::Watched(_)) {
                self.socket = Socket::Watched(Instant::now());
            }
            return Poll::Pending;
        }
        self.date_read();
        let Some(backlog) = &mut self.backlog else { return Poll::Ready(Ok(())) };
        // Look for the end of the backlog now. On a busy connection, no later read may ever wait.
        let mut filled = start;
        while filled < buf.filled().len() && buf.remaining() > 0 {
            filled = buf.filled().len();
            if Pin::new(&mut *stream).poll_read(cx, buf).is_pending() && has_budget_remaining() {
                self.socket = Socket::EmptyAt(self.suspensions.earliest_arrival());
            }
        }
        backlog.bytes += buf.filled().len() - start;
        Poll::Ready(Ok(()))
    }

    fn date_read(&mut self) {
        let now = self.suspensions.earliest_arrival();
        let socket = std::mem::replace(&mut self.socket, Socket::Unknown);
        if let (Some(backlog), Socket::Watched(since)) = (&mut self.backlog, socket) {
            backlog.waited += now - since;
        }
        self.since = match (self.backlog, socket) {
            (Some(Backlog { bytes: BACKLOG_MAX_BYTES.., suspension, .. }), _) => suspension.ended,
            (Some(Backlog { bytes: FULL_SOCKET_BYTES.., waited, .. }), _)
                if waited < FULL_SOCKET_WAIT =>
            {
                self.since
            }
            (_, Socket::Unknown) => self.since,
            (_, Socket::Watched(_)) => now,
            (_, Socket::EmptyAt(at)) => at,
        };
        self.backlog = self.suspensions.longest_since(self.since).map(|suspension| {
            let known = self.backlog.filter(|known| known.suspension.ended == suspension.ended);
            known.unwrap_or(Backlog { suspension, bytes: 0, waited: Duration::ZERO })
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
