//! The encoding of one sibling, which all layouts share. The parent module specifies it.

use super::{CodecError, ORDERED_VERSION, Reader, TYPED_VERSION, put_number};
use crate::version::hybrid_clock::Timestamp;
use crate::version::list_items::{ListItems, encode_positions, pack};
use crate::version::reader::put_bytes;
use crate::version::sibling::{Payload, Sibling};

use crate::version::codec::table::TABLE_VERSION;

const FLAG_VALUE: u8 = 1;
const FLAG_CONTENT_TYPE: u8 = 2;
const FLAG_EXPIRES: u8 = 4;
const FLAG_KEEP_TTL: u8 = 8;
const FLAG_TTL: u8 = 16;
const FLAG_FIELD: u8 = 32;
const FLAG_MEMBER: u8 = 64;
const FLAG_LIST: u8 = 128;
const FLAGS_POSITIONED: u8 = FLAG_LIST | FLAG_CONTENT_TYPE;
const FLAGS_SCORED: u8 = FLAG_VALUE | FLAG_FIELD | FLAG_MEMBER;

pub(crate) fn put_sibling(out: &mut Vec<u8>, sibling: &Sibling) {
    out.extend_from_slice(&sibling.timestamp.0.to_be_bytes());
    let mut flags = 0;
    if sibling.expires_ms.is_some() {
        flags |= FLAG_EXPIRES;
    }
    let content_type = sibling.payload.content_type();
    flags |= match &sibling.payload {
        Payload::Tombstone => 0,
        Payload::Value { .. } if content_type.is_some() => FLAG_VALUE | FLAG_CONTENT_TYPE,
        Payload::Value { .. } => FLAG_VALUE,
        Payload::KeepTtl(_) => FLAG_VALUE | FLAG_KEEP_TTL,
        Payload::Ttl => FLAG_TTL,
        Payload::KeepTtlTombstone => FLAG_KEEP_TTL,
        Payload::Field { .. } => FLAG_VALUE | FLAG_FIELD,
        Payload::Member(_) => FLAG_MEMBER,
        Payload::Scored { .. } => FLAGS_SCORED,
        Payload::List { keeps_ttl: true, .. } => FLAG_VALUE | FLAG_LIST | FLAG_KEEP_TTL,
        Payload::List { .. } => FLAG_VALUE | FLAG_LIST,
    };
    let positioned = sibling.payload.positioned_items();
    out.push(flags | positioned.map_or(0, |_| FLAGS_POSITIONED));
    if let Some(expires_ms) = sibling.expires_ms {
        put_number(out, expires_ms);
    }
    if let Some(items) = positioned {
        put_bytes(out, &encode_positions(items));
        return put_bytes(out, &pack(items.values()));
    }
    let prefix = match &sibling.payload {
        Payload::Field { name, .. } | Payload::Scored { name, .. } => Some(&name[..]),
        _ => content_type.map(str::as_bytes),
    };
    let value = sibling.payload.value().map(|bytes| &bytes[..]);
    for text in [prefix, value].into_iter().flatten() {
        put_number(out, text.len() as u64);
        out.extend_from_slice(text);
    }
}

/// Whether the bytes are a big-endian double that is neither NaN nor -0.
fn is_score(bytes: &[u8]) -> bool {
    let is_valid = |number: f64| !number.is_nan() && number.to_bits() != (-0.0_f64).to_bits();
    bytes.try_into().map(f64::from_be_bytes).is_ok_and(is_valid)
}

/// A sibling without its value. Its methods mirror those of [`Payload`].
#[derive(Clone, Copy)]
pub(crate) struct SiblingHeader {
    pub timestamp: Timestamp,
    pub expires_ms: Option<u64>,
    flags: u8,
}

impl SiblingHeader {
    pub fn has_value(self) -> bool {
        self.flags & (FLAG_VALUE | FLAG_MEMBER) != 0
    }

    pub fn is_element(self) -> bool {
        self.flags & (FLAG_FIELD | FLAG_MEMBER) != 0
    }

    pub fn is_string_entry(self) -> bool {
        !self.is_element() && self.flags & FLAG_TTL == 0
    }

    pub fn is_ttl_change(self) -> bool {
        self.flags & FLAG_TTL != 0
    }

    pub fn is_ttl_setting(self) -> bool {
        !self.is_element() && self.flags & FLAG_KEEP_TTL == 0
    }
}

impl Reader<'_> {
    /// Skips a sibling without copying or validating it, and returns its header.
    #[inline(always)]
    pub(crate) fn skip_sibling(&mut self) -> Result<SiblingHeader, CodecError> {
        let (timestamp, flags) =
            (Timestamp(self.fixed("a stamp")?), self.byte("a sibling's flags")?);
        let expires_ms =
            (flags & FLAG_EXPIRES != 0).then(|| self.number("an expiry")).transpose()?;
        for flag in [FLAG_CONTENT_TYPE | FLAG_FIELD | FLAG_MEMBER, FLAG_VALUE] {
            if flags & flag != 0 {
                let length = self.number("a value")?;
                self.take(usize::try_from(length).unwrap_or(usize::MAX), "a value")?;
            }
        }
        Ok(SiblingHeader { timestamp, expires_ms, flags })
    }

    #[inline(always)]
    pub(crate) fn sibling(&mut self, version: u8) -> Result<Sibling, CodecError> {
        let timestamp = Timestamp(self.fixed("a stamp")?);
        let flags = self.byte("a sibling's flags")?;
        let is_positioned = flags & FLAGS_POSITIONED == FLAGS_POSITIONED;
        let flags = if is_positioned { flags & !FLAG_CONTENT_TYPE } else { flags };
        let (typed, has_elements) = (version >= TYPED_VERSION, version >= TABLE_VERSION);
        let is_ordered = version >= ORDERED_VERSION;
        let is_known_kind = match flags & !FLAG_EXPIRES {
            0 | FLAG_VALUE => true,
            kind if kind == FLAG_VALUE | FLAG_CONTENT_TYPE => true,
            FLAG_TTL => typed,
            kind if kind == FLAG_VALUE | FLAG_LIST => is_ordered,
            // The remaining kinds keep the key's TTL, and so cannot have an expiry.
            _ if flags & FLAG_EXPIRES != 0 => false,
            FLAG_KEEP_TTL | FLAG_MEMBER => has_elements,
            FLAGS_SCORED => is_ordered,
            kind if kind == FLAG_VALUE | FLAG_LIST | FLAG_KEEP_TTL => is_ordered,
            kind if kind == FLAG_VALUE | FLAG_FIELD => has_elements,
            kind => typed && kind == FLAG_VALUE | FLAG_KEEP_TTL,
        };
        if !is_known_kind {
            return Err(CodecError::NotCanonical("a sibling has unknown flags"));
        }
        let expires_ms = match flags & FLAG_EXPIRES {
            0 => None,
            _ => Some(self.number("an expiry")?),
        };
        let content_type = match flags & FLAG_CONTENT_TYPE {
            0 => None,
            _ => Some(self.text("a content type")?),
        };
        let payload = match flags {
            FLAG_MEMBER => Payload::Member(self.value("a member")?),
            FLAG_KEEP_TTL => Payload::KeepTtlTombstone,
            FLAGS_SCORED => {
                let (name, score) = (self.value("a member")?, self.value("a score")?);
                if !is_score(&score) {
                    return Err(CodecError::NotCanonical("a score is invalid"));
                }
                Payload::Scored { name, score }
            }
            _ if flags & FLAG_LIST != 0 => Payload::List {
                items: match is_positioned {
                    true => ListItems::read_positioned(self)?,
                    false => ListItems::Packed(self.value("a list")?),
                },
                keeps_ttl: flags & FLAG_KEEP_TTL != 0,
            },
            _ if flags & FLAG_TTL != 0 => Payload::Ttl,
            _ if flags & FLAG_VALUE == 0 => Payload::Tombstone,
            _ if flags & FLAG_KEEP_TTL != 0 => Payload::KeepTtl(self.value("a value")?),
            _ if flags & FLAG_FIELD != 0 => {
                Payload::Field { name: self.value("a field")?, value: self.value("a value")? }
            }
            _ => Payload::Value { bytes: self.value("a value")?, content_type },
        };
        Ok(Sibling { timestamp, expires_ms, payload })
    }

    fn text(&mut self, item: &'static str) -> Result<String, CodecError> {
        let length = self.count(item, 1)?;
        let bytes = self.take(length, item)?;
        let text = std::str::from_utf8(bytes);
        Ok(text.map_err(|_| CodecError::NotCanonical("a content type is not UTF-8"))?.to_owned())
    }
}
