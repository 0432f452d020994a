//! The commands on pending entries: acknowledging, listing and claiming them.

use bytes::Bytes;
use kvasir_core::redis::stream::{Delivery, StreamId};
use kvasir_pages::Direction::{Backward, Forward};

use super::arguments::{amount, check_name, id, ids, interval, named_integer, start};
use super::consumers::{Group, Pending, no_key_or_group};
use super::{PENDING, Stream, StreamEntry};
use crate::call::{Call, at_least};
use crate::collection::take;
use crate::error::{CommandError, CommandResult};

const AUTOCLAIM_COUNT: usize = 100;
/// `XAUTOCLAIM` looks at this many pending entries for each that it may claim.
const LOOKS_PER_CLAIM: usize = 10;

/// Opens the key and the group that a command begins with.
fn open(call: &mut Call, args: &[Bytes]) -> CommandResult<(Stream, Group)> {
    let mut stream = Stream::view(call, &args[1])?;
    let group = stream.group(&mut call.data, &args[2])?;
    Ok((stream, group.ok_or_else(|| no_key_or_group(&args[1], &args[2], ""))?))
}

pub(crate) fn xack(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let (mut stream, mut count) = (Stream::view(call, &args[1])?, 0);
    if let Some(group) = stream.group(&mut call.data, &args[2])? {
        stream.update_pending(&mut call.data, (&group, &ids(&args[3..])?), |_, pending| {
            count += usize::from(pending.take().is_some());
        })?;
        stream.save_quietly(call)?;
    }
    call.reply.count(count)
}

fn summarize(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let (mut stream, group) = open(call, args)?;
    let (data, reply, mut counts) = (&mut call.data, &mut call.reply, Vec::new());
    let ranks = stream.pending_ranks(data, (&group, None))?;
    reply.array(4)?;
    reply.count(ranks.len())?;
    for end in [Forward, Backward] {
        match stream.pending(data, (&group, None), take(&mut ranks.clone(), 1, end))?.pop() {
            Some(pending) => reply.id(pending.delivery.id)?,
            None => reply.null()?,
        }
    }
    if ranks.is_empty() {
        return reply.null_array();
    }
    for (name, _) in stream.consumers(data, &group)? {
        let count = stream.pending_ranks(data, (&group, Some(&name)))?.len();
        counts.extend((count > 0).then_some((name, count)));
    }
    reply.array(counts.len())?;
    counts.iter().try_for_each(|(name, count)| {
        reply.array(2)?;
        reply.bulk(name)?;
        reply.bulk(count.to_string().as_bytes())
    })
}

pub(crate) fn xpending(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let (least_idle_ms, rest) = match &args[3..] {
        [] => return summarize(call, args),
        rest if !(3..=6).contains(&rest.len()) => return Err(CommandError::SYNTAX),
        [word, ms, rest @ ..] if word.eq_ignore_ascii_case(b"idle") => (amount(ms)? as u64, rest),
        rest => (0, rest),
    };
    let [first, last, count, rest @ ..] = rest else { return Err(CommandError::SYNTAX) };
    let (count, ids) = (amount(count)?, interval(first, last)?);
    let ((mut stream, group), now_ms) = (open(call, args)?, call.context.now_ms);
    let whose = (&group, rest.first().map(|consumer| &consumer[..]));
    let (index, prefix) = group.pending_place(whose.1);
    let mut ranks = stream.ranks(&mut call.data, (index, &prefix), ids)?;
    let (mut found, mut step) = (Vec::new(), count);
    while found.len() < count && !ranks.is_empty() && stream.tree.is_complete() {
        let part = stream.pending(&mut call.data, whose, take(&mut ranks, step, Forward))?;
        found.extend(part.into_iter().filter(|one| one.idle_ms(now_ms) >= least_idle_ms));
        step = step.saturating_mul(2);
    }
    found.truncate(count);
    call.reply.array(found.len())?;
    found.iter().try_for_each(|one| call.reply.pending(one, one.idle_ms(now_ms), true))
}

/// How a consumer takes pending entries over.
struct Claim<'a> {
    consumer: &'a Bytes,
    least_idle_ms: u64,
    delivered_ms: u64,
    /// Replaces the number of deliveries.
    deliveries: Option<u64>,
    /// Whether an entry need not be pending.
    is_forced: bool,
    wants_fields: bool,
}

#[derive(Default)]
struct Claimed {
    entries: Vec<StreamEntry>,
    /// Those that were pending, but are no longer in the stream.
    deleted: Vec<StreamId>,
}

impl<'a> Claim<'a> {
    fn parse(call: &Call, args: &'a [Bytes], command: &str) -> CommandResult<Self> {
        check_name(&args[3])?;
        Ok(Self {
            consumer: &args[3],
            least_idle_ms: named_integer(&args[4], "min-idle-time", command)?.max(0) as u64,
            delivered_ms: call.context.now_ms,
            deliveries: None,
            is_forced: false,
            wants_fields: true,
        })
    }

    /// Parses the options of `XCLAIM`, and returns its `LASTID`.
    fn parse_options(&mut self, mut options: &[Bytes], now_ms: u64) -> CommandResult<StreamId> {
        let mut last_id = StreamId::ZERO;
        let past = |ms: i64| u64::try_from(ms).map_or(now_ms, |ms| ms.min(now_ms));
        while let Some(word) = options.split_off_first() {
            let name = String::from_utf8_lossy(word).to_ascii_uppercase();
            let number = |text| named_integer(text, &format!("{name} option"), "XCLAIM");
            let takes_value = ["IDLE", "TIME", "RETRYCOUNT", "LASTID"].contains(&&*name);
            match (&*name, takes_value.then(|| options.split_off_first()).flatten()) {
                ("FORCE", _) => self.is_forced = true,
                ("JUSTID", _) => self.wants_fields = false,
                ("IDLE", Some(ms)) => {
                    self.delivered_ms = past(now_ms.cast_signed().saturating_sub(number(ms)?));
                }
                ("TIME", Some(ms)) => self.delivered_ms = past(number(ms)?),
                ("RETRYCOUNT", Some(count)) => self.deliveries = number(count)?.try_into().ok(),
                ("LASTID", Some(text)) => last_id = id(text)?,
                _ => {
                    return Err(CommandError::quoting(
                        "ERR Unrecognized XCLAIM option '",
                        word,
                        "'",
                    ));
                }
            }
        }
        Ok(last_id)
    }

    /// Claims those of the IDs that it may, and forgets those whose entries are gone.
    fn run(
        &self,
        call: &mut Call,
        (stream, group): (&mut Stream, &Group),
        (ids, claimed): (&[StreamId], &mut Claimed),
    ) -> CommandResult {
        let (fields, now_ms) = (stream.fields_of(&mut call.data, ids)?, call.context.now_ms);
        let mut is_changed = vec![false; ids.len()];
        stream.update_pending(&mut call.data, (group, ids), |at, pending| {
            let deliveries = match &pending {
                _ if fields[at].is_none() => return is_changed[at] = pending.take().is_some(),
                Some(old) if old.idle_ms(now_ms) >= self.least_idle_ms => old.delivery.deliveries,
                None if self.is_forced => 1,
                _ => return,
            };
            let deliveries =
                self.deliveries.unwrap_or(deliveries.saturating_add(self.wants_fields.into()));
            let delivery = Delivery { id: ids[at], delivered_ms: self.delivered_ms, deliveries };
            *pending = Some(Pending { consumer: self.consumer.clone(), delivery });
            is_changed[at] = true;
        })?;
        for ((id, fields), _) in ids.iter().zip(fields).zip(is_changed).filter(|(_, is)| *is) {
            match fields {
                Some(fields) => claimed.entries.push((*id, fields)),
                None => claimed.deleted.push(*id),
            }
        }
        Ok(())
    }

    /// Saves the stream, and writes the claimed entries.
    fn finish(
        &self,
        call: &mut Call,
        (mut stream, group): (Stream, &Group),
        entries: &[StreamEntry],
    ) -> CommandResult {
        let visit = (call.context.now_ms, !entries.is_empty());
        stream.note_consumer(&mut call.data, (group, self.consumer), visit)?;
        stream.save_quietly(call)?;
        if self.wants_fields {
            return call.reply.entries(entries);
        }
        call.reply.array(entries.len())?;
        entries.iter().try_for_each(|(id, _)| call.reply.id(*id))
    }
}

pub(crate) fn xclaim(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let (mut stream, mut group) = open(call, args)?;
    let (mut claim, mut claimed) = (Claim::parse(call, args, "XCLAIM")?, Claimed::default());
    let ids = Vec::from_iter(args[5..].iter().map_while(|text| StreamId::parse(text, 0)));
    let last_id = claim.parse_options(&args[5 + ids.len()..], call.context.now_ms)?;
    if last_id > group.last_id {
        group.last_id = last_id;
        stream.put_group(&mut call.data, &group)?;
    }
    claim.run(call, (&mut stream, &group), (&ids, &mut claimed))?;
    claim.finish(call, (stream, &group), &claimed.entries)
}

pub(crate) fn xautoclaim(call: &mut Call, args: &[Bytes]) -> CommandResult {
    let (mut claim, mut claimed) = (Claim::parse(call, args, "XAUTOCLAIM")?, Claimed::default());
    let (first, mut options, mut count) = (start(&args[5])?, &args[6..], AUTOCLAIM_COUNT);
    while let Some(word) = options.split_off_first() {
        if word.eq_ignore_ascii_case(b"justid") {
            claim.wants_fields = false;
        } else if word.eq_ignore_ascii_case(b"count")
            && let Some(text) = options.split_off_first()
        {
            const BAD_COUNT: &str = "ERR COUNT must be > 0";
            count = Some(at_least(1, text, BAD_COUNT)?)
                .filter(|count| *count <= i64::MAX as usize / size_of::<StreamId>())
                .ok_or(CommandError::new(BAD_COUNT))?;
        } else {
            return Err(CommandError::SYNTAX);
        }
    }
    let ((mut stream, group), now_ms) = (open(call, args)?, call.context.now_ms);
    let mut ranks =
        stream.ranks(&mut call.data, (PENDING, &group.prefix), first..=StreamId::MAX)?;
    let looks = count * LOOKS_PER_CLAIM;
    let seen =
        stream.pending(&mut call.data, (&group, None), take(&mut ranks, looks + 1, Forward))?;
    // Entries may be large, so one that is neither idle nor possibly deleted is not loaded.
    let first_id = stream.first_entry(&mut call.data)?.map_or(StreamId::MAX, |(id, _)| id);
    let deleted_up_to = stream.state.max_deleted_id.max(first_id);
    let is_candidate = |one: &&Pending| {
        one.idle_ms(now_ms) >= claim.least_idle_ms || one.delivery.id <= deleted_up_to
    };
    let mut candidates = seen.iter().take(looks).filter(is_candidate).map(|one| one.delivery.id);
    let mut next = seen.get(looks);
    while let left @ 1.. = count - claimed.entries.len() - claimed.deleted.len()
        && let ids @ [.., last] = &Vec::from_iter(candidates.by_ref().take(left))[..]
    {
        claim.run(call, (&mut stream, &group), (ids, &mut claimed))?;
        if claimed.entries.len() + claimed.deleted.len() == count {
            next = seen.iter().find(|one| one.delivery.id > *last);
        }
    }
    call.reply.array(3)?;
    call.reply.id(next.map_or(StreamId::ZERO, |one| one.delivery.id))?;
    claim.finish(call, (stream, &group), &claimed.entries)?;
    call.reply.array(claimed.deleted.len())?;
    claimed.deleted.iter().try_for_each(|id| call.reply.id(*id))
}
