//! Until when a stored record counts as a key. This runs twice in every write, so it reads the bytes in place; a property test
//! holds it to what reads show.

use super::codec::{CodecError, Outline, Reader};
use super::hybrid_clock::Stamp;
use super::record::Record;
use super::table::TABLE_VERSION;

/// For how long reads show a key. Longer is greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Visible {
    #[default]
    Never,
    /// Before `expires_ms`, which was set `ttl_ms` earlier.
    Until {
        expires_ms: u64,
        ttl_ms: u64,
    },
    Always,
}

/// What counting needs to know of a record. The store does not know the modes of buckets, so it has both answers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    pub incarnation: u64,
    /// In a bucket that keeps siblings.
    pub any: Visible,
    /// In one where the last write wins.
    pub latest: Visible,
}

impl Visible {
    fn by(sibling: Outline<'_>) -> Self {
        let until = |expires_ms: u64| Self::Until {
            expires_ms,
            ttl_ms: expires_ms.saturating_sub(sibling.stamp.millis()),
        };
        sibling.expires_ms.map_or(Self::Always, until)
    }
}

impl Summary {
    /// Bytes that are no record are never visible.
    pub fn of(record: &[u8]) -> Self {
        Record::set_bytes(record)
            .and_then(|set| Self::read(Reader::new(set)).ok())
            .unwrap_or_default()
    }

    fn read(mut reader: Reader<'_>) -> Result<Self, CodecError> {
        let (incarnation, version) = reader.set_header()?;
        let is_table = version == TABLE_VERSION;
        skip_context(&mut reader, is_table)?;
        let (mut any, mut part, mut text, mut ttl) = (Visible::Never, None::<Stamp>, None, None);
        for _ in 0..reader.number("siblings")? {
            if !is_table {
                reader.fixed("an actor")?;
            }
            skip_numbers(&mut reader, 2)?;
            let sibling = reader.outline()?;
            if sibling.is_part() {
                part = part.max(Some(sibling.stamp));
                continue;
            }
            // Dots rise, so of equal stamps the last one counts.
            for (newest, counts) in
                [(&mut text, sibling.is_text()), (&mut ttl, sibling.tells_life())]
            {
                if counts && newest.is_none_or(|newest: Outline<'_>| newest.stamp <= sibling.stamp)
                {
                    *newest = Some(sibling);
                }
            }
            if sibling.has_value() {
                any = any.max(Visible::by(sibling));
            }
        }
        let has_increments = is_table && reader.number("increments")? > 0;
        let latest = match ttl.map_or(Visible::Always, Visible::by) {
            Visible::Until { expires_ms, .. }
                if part.is_some_and(|stamp| stamp.millis() >= expires_ms) =>
            {
                Visible::Always
            }
            visible if part.is_some() || has_increments || text.is_some_and(Outline::has_value) => {
                visible
            }
            _ => Visible::Never,
        };
        Ok(Self { incarnation, any: part.map_or(any, |_| Visible::Always), latest })
    }
}

fn skip_context(reader: &mut Reader<'_>, is_table: bool) -> Result<(), CodecError> {
    for _ in 0..reader.number("a context")? {
        reader.dot()?;
        if is_table {
            skip_numbers(reader, 1)?;
            let runs = reader.number("runs")?;
            skip_numbers(reader, runs.saturating_mul(2))?;
        }
    }
    match is_table {
        true => Ok(()),
        false => (0..reader.number("the dot cloud")?).try_for_each(|_| reader.dot().map(drop)),
    }
}

#[inline(always)]
fn skip_numbers(reader: &mut Reader<'_>, count: u64) -> Result<(), CodecError> {
    for _ in 0..count {
        reader.number("a number")?;
    }
    Ok(())
}
