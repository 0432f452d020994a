//! The seam's listeners as the HTTP rooms want them.

use std::io;
use std::rc::Rc;

use crate::edge::http::server::Accept;
use crate::remote::Remote;
use crate::world::{BoxedStream, Listener};

/// A listener of the seam.
pub struct Accepting(pub Box<dyn Listener>);

impl Accept for Accepting {
    type Stream = BoxedStream;

    async fn accept(&mut self) -> io::Result<(BoxedStream, Rc<Remote>)> {
        self.0.accept().await
    }
}
