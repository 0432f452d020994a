//! What hashes, sets and sorted sets share: an index by the hash of the name, with scans and picks.
//!
//! A cursor is the next hash, so it needs no state, and an element that exists throughout a scan is
//! returned exactly once.

use std::ops::ControlFlow;

use bytes::Bytes;
use kvasir_core::version::RedisType;
use kvasir_pages::{Direction, Element};
use kvasir_script::format_double;
use rand::rngs::SmallRng;
use rand::seq::index;
use rand::{RngExt, SeedableRng};
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::call::{Call, integer, keyword};
use crate::collection::{Collection, Probe};
use crate::data::Data;
use crate::error::{CommandError, CommandResult};
use crate::listings::retain_matches;
use crate::reply::ReplyWriter;
use crate::scores::decode_score;

/// The index whose keys are a hash and a name.
pub(crate) const NAMES: usize = 0;
/// A cursor must stay below 2^53, since JavaScript clients keep it in a float.
pub(crate) const HASH_BYTES: usize = 6;
/// Up to this length, elements are returned in order.
pub(crate) const ORDERED_MAX: usize = 512;
/// Above the 10 of Redis, since each step takes a round trip to the leader.
const SCAN_COUNT_DEFAULT: usize = 100;
/// A step of a scan ends after this much, whatever its count.
const SCAN_BYTES: usize = 4 << 20;
/// As in Redis, one step of a scan returns all of such a collection, unless its elements are longer.
const SHORT_ELEMENT_BYTES: usize = HASH_BYTES + 2 * 64;
/// The most picks that may repeat.
const PICKS_MAX: u64 = 100_000;
/// Picking one element by its rank costs as much as reading this many in a row.
const ELEMENTS_PER_PICK: usize = 32;

/// A name and its value.
pub(crate) type Named = (Bytes, Bytes);

pub(crate) fn probe(data: &Data, position: usize, name: &[u8]) -> Probe {
    let hash = xxh3_64_with_seed(name, data.name_seed).to_be_bytes();
    Probe::new(position, &hash[..HASH_BYTES], name)
}

fn named(element: Element<'_>) -> Named {
    (element.share(&element.key[HASH_BYTES..]), element.share(element.value))
}

fn cursor_of(key: &[u8]) -> u64 {
    key[..HASH_BYTES].iter().fold(0, |cursor, byte| cursor << 8 | u64::from(*byte))
}

impl Collection {
    pub fn get(&mut self, data: &mut Data, name: &[u8]) -> CommandResult<Option<Bytes>> {
        let probe = probe(data, 0, name);
        Ok(self.run(data, |tree, pages| tree.get(pages, NAMES, &probe.key))?.flatten())
    }

    pub fn get_all(
        &mut self,
        data: &mut Data,
        names: &[Bytes],
    ) -> CommandResult<Vec<Option<Bytes>>> {
        let mut values = vec![None; names.len()];
        self.update_names(data, names.iter(), |at, value| values[at].clone_from(value))?;
        Ok(values)
    }

    /// Lets `change` read and replace the value of each name, given its position.
    pub fn update_names<'a>(
        &mut self,
        data: &mut Data,
        names: impl Iterator<Item = &'a Bytes>,
        change: impl FnMut(usize, &mut Option<Bytes>),
    ) -> CommandResult {
        let probes = names.enumerate().map(|(position, name)| probe(data, position, name));
        let mut probes = SmallVec::<_, 1>::from_iter(probes);
        self.update(data, (NAMES, &mut probes), change)
    }

    /// Returns how many of these names it had.
    pub fn remove_names(&mut self, data: &mut Data, names: &[Bytes]) -> CommandResult<usize> {
        let mut removed = 0;
        self.update_names(data, names.iter(), |_, value| removed += value.take().iter().len())?;
        Ok(removed)
    }

    pub fn all_named(&mut self, data: &mut Data) -> CommandResult<Vec<Named>> {
        let mut all = Vec::new();
        self.read(data, NAMES, (0..self.len(), Direction::Forward), |element| {
            all.push(named(element));
            Ok(())
        })?;
        if all.len() <= ORDERED_MAX {
            self.order(&mut all);
        }
        Ok(all)
    }

    /// Sorts by name, and the members of a sorted set first by score.
    fn order(&self, elements: &mut [Named]) {
        match self.kind() {
            RedisType::SortedSet => {
                elements.sort_unstable_by(|a, b| (&a.1, &a.0).cmp(&(&b.1, &b.0)))
            }
            _ => elements.sort_unstable(),
        }
    }

    /// Visits each name with its value.
    pub fn for_each_named(
        &mut self,
        data: &mut Data,
        mut visit: impl FnMut(&[u8], &[u8]) -> CommandResult,
    ) -> CommandResult {
        match self.len() {
            ..=ORDERED_MAX => {
                self.all_named(data)?.iter().try_for_each(|one| visit(&one.0, &one.1))
            }
            length => self.read(data, NAMES, (0..length, Direction::Forward), |element| {
                visit(&element.key[HASH_BYTES..], element.value)
            }),
        }
    }

    /// Picks up to `count` different elements, or exactly as many if they may repeat.
    pub fn pick(
        &mut self,
        call: &mut Call,
        count: usize,
        may_repeat: bool,
    ) -> CommandResult<Vec<Named>> {
        let (mut rng, length) = (SmallRng::seed_from_u64(call.next_seed()), self.len());
        if length == 0 || (count >= length && !may_repeat) {
            return self.all_named(&mut call.data);
        }
        call.data.charge(count)?;
        let ranks = match may_repeat {
            true => Vec::from_iter((0..count).map(|_| rng.random_range(0..length))),
            false => index::sample(&mut rng, length, count).into_vec(),
        };
        if count > 1 && count * ELEMENTS_PER_PICK > length {
            let all = self.all_named(&mut call.data)?;
            return Ok(ranks.into_iter().filter_map(|rank| all.get(rank).cloned()).collect());
        }
        let mut picked = Vec::with_capacity(count);
        for rank in ranks {
            self.read(&mut call.data, NAMES, (rank..rank + 1, Direction::Forward), |element| {
                picked.push(named(element));
                Ok(())
            })?;
        }
        Ok(picked)
    }

    /// Returns the elements of one step of a scan, and the next cursor.
    fn scan(
        &mut self,
        data: &mut Data,
        cursor: u64,
        count: usize,
    ) -> CommandResult<(Vec<Named>, u64)> {
        let length = self.len();
        let is_small = cursor == 0 && length <= ORDERED_MAX;
        let start = match cursor.to_be_bytes().split_at(size_of::<u64>() - HASH_BYTES) {
            _ if cursor == 0 => 0,
            ([0, 0], hash) => self.rank(data, NAMES, hash)?,
            _ => length,
        };
        let (mut found, mut bytes, mut last, mut next) = (Vec::new(), 0, None, 0);
        self.search(data, NAMES, (start..length, Direction::Forward), |_, element| {
            let hash = cursor_of(element.key);
            let ignores_count = is_small && bytes <= found.len() * SHORT_ELEMENT_BYTES;
            let is_full = bytes >= SCAN_BYTES || (found.len() >= count && !ignores_count);
            // Names with equal hashes share a step.
            if last.replace(hash) != Some(hash) && is_full {
                next = hash;
                return ControlFlow::Break(());
            }
            bytes += element.key.len() + element.value.len();
            found.push(named(element));
            ControlFlow::Continue(())
        })?;
        if is_small {
            self.order(&mut found);
        }
        Ok((found, next))
    }
}

/// Replies with the length of a collection.
pub(crate) fn length(call: &mut Call, key: &Bytes, kind: RedisType) -> CommandResult {
    let length = Collection::view(call, key, kind)?.len();
    call.reply.count(length)
}

/// Runs `HDEL` or `SREM`.
pub(crate) fn remove(call: &mut Call, args: &[Bytes], kind: RedisType) -> CommandResult {
    let mut collection = Collection::open(call, &args[1], kind)?;
    let removed = collection.remove_names(&mut call.data, &args[2..])?;
    collection.save(call)?;
    call.reply.count(removed)
}

/// Runs `HRANDFIELD`, `SRANDMEMBER` or `ZRANDMEMBER`.
pub(crate) fn random(call: &mut Call, args: &[Bytes], kind: RedisType) -> CommandResult {
    if kind == RedisType::Set && args.len() > 3 {
        return Err(CommandError::SYNTAX);
    }
    let count = args.get(2).map(|count| integer(count)).transpose()?;
    if count.is_some_and(|count| count < 0 && count.unsigned_abs() > PICKS_MAX) {
        return Err(CommandError::new("ERR value is out of range"));
    }
    let option: &[u8] = if kind == RedisType::Hash { b"withvalues" } else { b"withscores" };
    let with_values = match args.get(3..).unwrap_or_default() {
        [] => false,
        [word] if word.eq_ignore_ascii_case(option) => true,
        _ => return Err(CommandError::SYNTAX),
    };
    let mut collection = Collection::view(call, &args[1], kind)?;
    let Some(count) = count else {
        let picked = collection.pick(call, 1, true)?;
        return call.reply.bulk_or_null(picked.first().map(|(name, _)| &name[..]));
    };
    let picked = collection.pick(call, count.unsigned_abs() as usize, count < 0)?;
    call.reply.names(picked.len(), with_values)?;
    picked.iter().try_for_each(|(name, value)| {
        reply_named(&mut call.reply, kind, name, with_values.then_some(value))
    })
}

/// Writes an element of [`ReplyWriter::names`].
pub(crate) fn reply_named(
    reply: &mut ReplyWriter,
    kind: RedisType,
    name: &[u8],
    value: Option<&[u8]>,
) -> CommandResult {
    let Some(value) = value else { return reply.bulk(name) };
    reply.pair()?;
    reply.bulk(name)?;
    if kind == RedisType::Hash { reply.bulk(value) } else { reply.score(Some(decode_score(value))) }
}

struct ScanOptions<'a> {
    pattern: Option<&'a [u8]>,
    count: usize,
    with_values: bool,
}

impl<'a> ScanOptions<'a> {
    fn parse(mut args: &'a [Bytes], kind: RedisType) -> CommandResult<Self> {
        let mut options =
            Self { pattern: None, count: SCAN_COUNT_DEFAULT, with_values: kind != RedisType::Set };
        while let Some(word) = args.split_off_first() {
            if kind == RedisType::Hash && word.eq_ignore_ascii_case(b"novalues") {
                options.with_values = false;
                continue;
            }
            match keyword(word, &[("match", true), ("count", false)]).zip(args.split_off_first()) {
                Some((true, pattern)) => options.pattern = Some(pattern),
                Some((false, count)) if integer(count)? > 0 => {
                    options.count = integer(count)? as usize
                }
                _ => return Err(CommandError::SYNTAX),
            }
        }
        Ok(options)
    }
}

/// Runs `HSCAN`, `SSCAN` or `ZSCAN`.
pub(crate) fn scan(call: &mut Call, args: &[Bytes], kind: RedisType) -> CommandResult {
    let cursor = std::str::from_utf8(&args[2]).ok().and_then(|text| text.parse().ok());
    let cursor = cursor.ok_or(CommandError::new("ERR invalid cursor"))?;
    let mut collection = Collection::view(call, &args[1], kind)?;
    // As in Redis, an absent key takes precedence over invalid options.
    let options = ScanOptions::parse(if collection.is_empty() { &[] } else { &args[3..] }, kind)?;
    let (mut found, next) = collection.scan(&mut call.data, cursor, options.count)?;
    if let Some(pattern) = options.pattern {
        retain_matches(&mut call.data, &mut found, pattern)?;
    }
    call.reply.array(2)?;
    call.reply.bulk(next.to_string().as_bytes())?;
    call.reply.array(found.len() * if options.with_values { 2 } else { 1 })?;
    found.iter().try_for_each(|(name, value)| {
        call.reply.bulk(name)?;
        match kind {
            _ if !options.with_values => Ok(()),
            RedisType::Hash => call.reply.bulk(value),
            _ => call.reply.bulk(format_double(decode_score(value).into()).as_bytes()),
        }
    })
}
