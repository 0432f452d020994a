//! Response bodies: buffered, or streamed in chunks that are produced as the client reads.
//!
//! Chunks pass through a channel of capacity one, so the producer waits for the client and stops
//! when the client disconnects. A truncated stream looks like a finished one, so streamed content
//! must itself indicate that it is complete.

use std::any::Any;
use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::{Body, Frame, SizeHint};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use serde::Serialize;
use tokio::sync::mpsc;

/// The body is fully buffered before sending, except for NDJSON listings.
pub type HttpResponse = hyper::Response<ResponseBody>;

pub fn json(value: &impl Serialize) -> HttpResponse {
    let mut text = serde_json::to_vec(value).unwrap_or_default();
    text.push(b'\n');
    json_text(text)
}

pub fn json_text(text: impl Into<Bytes>) -> HttpResponse {
    let mut response = HttpResponse::new(ResponseBody::from(text));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// Returns `bytes`, which keep `guard` alive until the connection has written or dropped them.
pub fn guarded<B: AsRef<[u8]> + Send + 'static>(bytes: B, guard: impl Send + 'static) -> Bytes {
    struct Guarded<B, G>(B, G);

    impl<B: AsRef<[u8]>, G> AsRef<[u8]> for Guarded<B, G> {
        fn as_ref(&self) -> &[u8] {
            self.0.as_ref()
        }
    }

    Bytes::from_owner(Guarded(bytes, guard))
}

pub enum ResponseBody {
    Buffered(Full<Bytes>),
    Streamed {
        chunks: mpsc::Receiver<Bytes>,
        /// Kept alive until the last chunk has been sent.
        guards: Vec<Box<dyn Any>>,
    },
}

impl ResponseBody {
    /// Creates a streamed body and its sender. Sending fails once the client has disconnected.
    pub fn channel() -> (mpsc::Sender<Bytes>, Self) {
        let (sender, chunks) = mpsc::channel(1);
        (sender, Self::Streamed { chunks, guards: Vec::new() })
    }

    /// Keeps `guard` alive until a streamed body has been sent. A buffered body drops it at once.
    pub fn hold(&mut self, guard: impl Any) {
        if let Self::Streamed { guards, .. } = self {
            guards.push(Box::new(guard));
        }
    }

    pub fn is_streamed(&self) -> bool {
        matches!(self, Self::Streamed { .. })
    }
}

impl Default for ResponseBody {
    fn default() -> Self {
        Self::Buffered(Full::default())
    }
}

impl<T: Into<Bytes>> From<T> for ResponseBody {
    fn from(bytes: T) -> Self {
        Self::Buffered(Full::new(bytes.into()))
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        match self.get_mut() {
            Self::Buffered(body) => Pin::new(body).poll_frame(cx),
            Self::Streamed { chunks, .. } => {
                chunks.poll_recv(cx).map(|chunk| Some(Ok(Frame::data(chunk?))))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Buffered(body) => body.is_end_stream(),
            Self::Streamed { .. } => false,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Buffered(body) => body.size_hint(),
            Self::Streamed { .. } => SizeHint::default(),
        }
    }
}
