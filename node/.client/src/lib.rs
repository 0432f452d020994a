//! Re-exports the client at its former path. New programs depend on `node/clients/rust`.

pub use current::*;
