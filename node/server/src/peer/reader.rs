//! The receiving side of one connection: parses bytes into frames, with a timeout on every read.
//!
//! The buffer grows with the bytes received, never with the length that a header claims. Between
//! frames a connection may be silent for the idle timeout. Within a frame, each read must make
//! progress within the stall timeout.

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::{Instant, timeout, timeout_at};

use super::frame::{self, Frame, FrameError};
use super::stats::{PeerStats, add};
use crate::suspension::{AgedReader, InputAge};

/// Buffer capacity reserved before each read.
const READ_BYTES: usize = 16 * 1024;
/// The buffer is replaced after a larger frame, or every connection would keep its largest one.
const RETAINED_MAX_BYTES: usize = 2 << 20;

/// The reason that no frame could be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadEnd {
    /// The peer closed the connection between two frames.
    #[error("the peer closed the connection")]
    Closed,
    /// The stream failed, or ended inside a frame.
    #[error("the connection broke: {0}")]
    Io(#[from] io::Error),
    #[error("{0}")]
    InvalidFrame(#[from] FrameError),
    #[error("the connection was idle")]
    Idle,
    /// A frame stayed incomplete, or the first frame did not arrive in time.
    #[error("the peer stalled in the middle of a frame")]
    Stalled,
}

pub(super) struct FrameReader<R> {
    stream: R,
    buffer: BytesMut,
    /// Tracked only on connections that carry requests.
    pub age: Option<InputAge>,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    pub fn new(stream: R) -> Self {
        Self { stream, buffer: BytesMut::new(), age: None }
    }

    /// Reads the first frame, which must be complete by `deadline` and fit `body_max`.
    pub async fn first(
        &mut self,
        deadline: Instant,
        body_max: usize,
        stats: &PeerStats,
    ) -> Result<Frame, ReadEnd> {
        loop {
            if let Some(frame) = self.take(stats)? {
                return Ok(frame);
            }
            if self.buffer.len() > frame::HEADER_BYTES + body_max {
                return Err(FrameError::Length(self.buffer.len() as u32).into());
            }
            let read = timeout_at(deadline, self.read(stats)).await;
            read.map_err(|_| ReadEnd::Stalled)??;
        }
    }

    pub async fn next(
        &mut self,
        idle: Duration,
        stall: Duration,
        stats: &PeerStats,
    ) -> Result<Frame, ReadEnd> {
        loop {
            if let Some(frame) = self.take(stats)? {
                return Ok(frame);
            }
            let (wait, on_timeout) = match self.buffer.is_empty() {
                true => (idle, ReadEnd::Idle),
                false => (stall, ReadEnd::Stalled),
            };
            timeout(wait, self.read(stats)).await.map_err(|_| on_timeout)??;
        }
    }

    fn take(&mut self, stats: &PeerStats) -> Result<Option<Frame>, FrameError> {
        let frame = frame::take(&mut self.buffer)?;
        if frame.as_ref().is_some_and(|frame| frame.body.len() > RETAINED_MAX_BYTES) {
            self.buffer = BytesMut::from(&self.buffer[..]);
        }
        add(&stats.frames_in, usize::from(frame.is_some()));
        Ok(frame)
    }

    async fn read(&mut self, stats: &PeerStats) -> Result<(), ReadEnd> {
        self.buffer.reserve(READ_BYTES);
        let count = match &mut self.age {
            Some(age) => AgedReader(&mut self.stream, age).read_buf(&mut self.buffer).await?,
            None => self.stream.read_buf(&mut self.buffer).await?,
        };
        add(&stats.bytes_in, count);
        match (count, self.buffer.is_empty()) {
            (0, true) => Err(ReadEnd::Closed),
            (0, false) => Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
            _ => Ok(()),
        }
    }
}
