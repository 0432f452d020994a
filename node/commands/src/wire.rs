//! The parts from which requests and outcomes are encoded.

use bytes::{Buf, Bytes};
use kvasir_core::ring::DATABASES;

use crate::keyspace::Stamp;

/// The longest encoding of a code, count or length.
pub(crate) const VARINT_MAX_BYTES: usize = 5;

/// Appends a number as LEB128: seven bits in each byte, the lowest first.
pub(crate) fn put_varint(out: &mut Vec<u8>, mut number: usize) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

pub(crate) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_varint(out, bytes.len());
    out.extend_from_slice(bytes);
}

pub(crate) fn put_stamp(out: &mut Vec<u8>, stamp: Stamp) {
    out.extend_from_slice(stamp.map(u64::to_le_bytes).as_flattened());
}

/// Reads a buffer from its start. Each method returns `None` if the rest does not hold its value.
pub(crate) struct Reader<'a> {
    buffer: &'a Bytes,
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    pub fn new(buffer: &'a Bytes) -> Self {
        Self { buffer, rest: buffer }
    }

    pub fn remaining(&self) -> usize {
        self.rest.len()
    }

    pub fn u8(&mut self) -> Option<u8> {
        self.rest.try_get_u8().ok()
    }

    pub fn database(&mut self) -> Option<u8> {
        self.u8().filter(|database| usize::from(*database) < DATABASES.len())
    }

    pub fn u32(&mut self) -> Option<u32> {
        self.rest.try_get_u32_le().ok()
    }

    /// Reads a number of up to 32 bits.
    pub fn varint(&mut self) -> Option<usize> {
        let mut number = 0;
        for shift in [0, 7, 14, 21, 28] {
            let byte = self.u8()?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return u32::try_from(number).ok().map(|number| number as usize);
            }
        }
        None
    }

    pub fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        self.rest.split_off(..length)
    }

    /// Reads what [`put_bytes`] wrote. The result shares the buffer.
    pub fn bytes(&mut self) -> Option<Bytes> {
        let length = self.varint()?;
        Some(self.buffer.slice_ref(self.take(length)?))
    }

    pub fn stamp(&mut self) -> Option<Stamp> {
        let mut word = || self.rest.try_get_u64_le().ok();
        Some([word()?, word()?, word()?])
    }
}
