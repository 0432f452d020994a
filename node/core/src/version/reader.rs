//! The numbers, dots and byte strings of which all record layouts are made.

use bytes::Bytes;

use super::dot::{Actor, Dot};

/// The bytes are not a valid encoding for this version of Kvasir.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// Written by another version of Kvasir, or not by Kvasir at all. Upgrading this node may help.
    #[error("{item} has version {found}, but this node supports only version {known}")]
    UnknownVersion {
        /// The structure that was being decoded.
        item: &'static str,
        found: u8,
        known: u8,
    },
    #[error("unexpected end of data while reading {0}")]
    Truncated(&'static str),
    #[error("not in canonical form: {0}")]
    NotCanonical(&'static str),
}

/// Appends a number in LEB128.
#[inline]
pub(crate) fn put_number(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

pub(crate) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_number(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

pub(crate) fn put_actor(out: &mut Vec<u8>, actor: &Actor) {
    out.extend_from_slice(&actor.tag.to_be_bytes());
    put_number(out, actor.serial);
}

pub(crate) fn put_dot(out: &mut Vec<u8>, dot: &Dot) {
    put_actor(out, &dot.actor);
    put_number(out, dot.count);
}

/// Allocates a vector for `count` items. The count is untrusted, so the initial capacity is capped.
pub(crate) fn bounded_vec<T>(count: usize) -> Vec<T> {
    Vec::with_capacity(count.min(1_024))
}

/// Reads canonical forms from the front of a slice.
#[derive(Clone, Copy)]
pub(crate) struct Reader<'a> {
    rest: &'a [u8],
    shared: Option<&'a Bytes>,
}

impl<'a> Reader<'a> {
    /// Values will be copied out of `bytes`.
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes, shared: None }
    }

    /// Values will share the memory of `bytes`.
    pub(crate) fn shared(bytes: &'a Bytes) -> Self {
        Self { rest: bytes, shared: Some(bytes) }
    }

    #[inline(always)]
    pub(crate) fn take(
        &mut self,
        length: usize,
        item: &'static str,
    ) -> Result<&'a [u8], CodecError> {
        let (taken, rest) =
            self.rest.split_at_checked(length).ok_or(CodecError::Truncated(item))?;
        self.rest = rest;
        Ok(taken)
    }

    #[inline(always)]
    pub(crate) fn byte(&mut self, item: &'static str) -> Result<u8, CodecError> {
        Ok(self.take(1, item)?[0])
    }

    pub(crate) fn version(&mut self, item: &'static str, known: u8) -> Result<(), CodecError> {
        match self.byte(item)? {
            found if found == known => Ok(()),
            found => Err(CodecError::UnknownVersion { item, found, known }),
        }
    }

    pub(crate) fn rest(&self) -> &'a [u8] {
        self.rest
    }

    /// Fails unless everything was read.
    pub(crate) fn end(&self) -> Result<(), CodecError> {
        match self.rest {
            [] => Ok(()),
            _ => Err(CodecError::NotCanonical("trailing bytes")),
        }
    }

    #[inline(always)]
    pub(crate) fn fixed(&mut self, item: &'static str) -> Result<u64, CodecError> {
        let mut bytes = [0; 8];
        bytes.copy_from_slice(self.take(8, item)?);
        Ok(u64::from_be_bytes(bytes))
    }

    #[inline(always)]
    pub(crate) fn number(&mut self, item: &'static str) -> Result<u64, CodecError> {
        if let [byte @ ..0x80, rest @ ..] = self.rest {
            self.rest = rest;
            return Ok(u64::from(*byte));
        }
        self.long_number(item)
    }

    /// Not inlined: a copy for every field would push the decoders out of the instruction cache.
    #[inline(never)]
    fn long_number(&mut self, item: &'static str) -> Result<u64, CodecError> {
        let mut number = 0;
        for position in 0..10 {
            let Some(&byte) = self.rest.get(position) else {
                return Err(CodecError::Truncated(item));
            };
            if position == 9 && byte > 1 {
                break;
            }
            number |= u64::from(byte & 0x7f) << (7 * position);
            if byte & 0x80 == 0 {
                if byte == 0 && position > 0 {
                    return Err(CodecError::NotCanonical("a number is longer than it needs to be"));
                }
                self.rest = &self.rest[position + 1..];
                return Ok(number);
            }
        }
        Err(CodecError::NotCanonical("a number exceeds 64 bits"))
    }

    /// Skips a number without checking that its form is canonical.
    #[inline(always)]
    pub(crate) fn skip_number(&mut self, item: &'static str) -> Result<(), CodecError> {
        let last = self.rest.iter().position(|byte| byte & 0x80 == 0);
        self.rest = &self.rest[last.ok_or(CodecError::Truncated(item))? + 1..];
        Ok(())
    }

    /// Reads an item count, and checks that the remaining input can hold that many items.
    #[inline(always)]
    pub(crate) fn count(
        &mut self,
        item: &'static str,
        min_item_bytes: usize,
    ) -> Result<usize, CodecError> {
        let count = self.number(item)?;
        let max_count = (self.rest.len() / min_item_bytes) as u64;
        if count > max_count {
            return Err(CodecError::Truncated(item));
        }
        Ok(count as usize)
    }

    #[inline(always)]
    pub(crate) fn actor(&mut self) -> Result<Actor, CodecError> {
        Ok(Actor { tag: self.fixed("an actor")?, serial: self.number("an actor's serial")? })
    }

    #[inline(always)]
    pub(crate) fn dot(&mut self) -> Result<Dot, CodecError> {
        Ok(Dot { actor: self.actor()?, count: self.number("a count")? })
    }

    /// Takes a byte string that has a structure of its own.
    pub(crate) fn nested(&mut self, item: &'static str) -> Result<Self, CodecError> {
        let length = self.count(item, 1)?;
        Ok(Self { rest: self.take(length, item)?, ..*self })
    }

    #[inline(always)]
    pub(crate) fn value(&mut self, item: &'static str) -> Result<Bytes, CodecError> {
        let length = self.count(item, 1)?;
        self.take(length, item).map(|bytes| self.share(bytes))
    }

    pub(crate) fn take_rest(&mut self) -> Bytes {
        let rest = std::mem::take(&mut self.rest);
        self.share(rest)
    }

    #[inline(always)]
    fn share(&self, bytes: &[u8]) -> Bytes {
        match self.shared {
            Some(shared) => shared.slice_ref(bytes),
            None => Bytes::copy_from_slice(bytes),
        }
    }
}
