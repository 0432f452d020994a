//! `COPY`, `RENAME` and `RENAMENX`: a sequence of atomic operations on two keys.
//!
//! The source is read, the destination is written, and then the source is deleted if it is still what was read. So a failure
//! may leave both keys but never neither, also when two renames cross, and a write to the source is never deleted uncopied.

use std::cell::Cell;
use std::rc::Rc;

use bytes::Bytes;
use kvasir_core::version::{Key, Kind, Only, SiblingSet, Step, Told, Until, What};
use tokio::time::Instant;

use super::codec::Answer;
use super::command::{Planned, database, error, is_key, number, refused, syntax};
use super::run::{Port, Sent, bucket};
use crate::coordinator::{Coordinator, Few};

/// How often a key is copied again because another client changed it.
const ATTEMPTS_MAX: usize = 16;

/// A key with its database.
pub(super) type Place = (u8, Bytes);

/// One of the three commands.
pub(super) struct Transfer {
    pub from: Place,
    pub to: Place,
    /// Whether an existing destination is overwritten.
    replaces: bool,
    pub deletes_source: bool,
}

/// What a key holds.
#[derive(PartialEq)]
struct Content {
    what: What,
    ends_ms: Option<u64>,
}

impl Transfer {
    pub fn parse(own: u8, args: &[Bytes]) -> Result<Self, Answer> {
        let is = |name: &[u8]| args[0].eq_ignore_ascii_case(name);
        let mut transfer = Self {
            from: (own, args[1].clone()),
            to: (own, args[2].clone()),
            replaces: is(b"rename"),
            deletes_source: !is(b"copy"),
        };
        let mut options = args[3..].iter();
        while let Some(option) = options.next() {
            match &option.to_ascii_uppercase()[..] {
                b"REPLACE" => transfer.replaces = true,
                b"DB" => transfer.to.0 = options.next().map_or_else(syntax, |n| database(n))?,
                _ => return syntax(),
            }
        }
        match transfer.from == transfer.to && !transfer.deletes_source {
            true => error("ERR source and destination objects are the same"),
            false => Ok(transfer),
        }
    }

    fn answer(&self, done: bool) -> Answer {
        if self.deletes_source && self.replaces { Answer::OK } else { number(done) }
    }
}

fn step(what: What, shows: bool) -> Step {
    Step { what, only: Only::Always, shows }
}

impl Content {
    /// The steps that put it in the place of whatever a key holds.
    fn steps(&self) -> [Step; 3] {
        let until = self.ends_ms.map_or(Until::Ever, Until::Time);
        // Without a TTL of its own, the key keeps the default of its bucket.
        let ttl = if self.ends_ms.is_some() { What::Live(until) } else { What::Look };
        [What::Delete, self.what.clone(), ttl].map(|what| step(what, false))
    }

    /// Merges can make a hash or a set larger than a client may write it.
    fn check_size(&self) -> Result<(), Answer> {
        let told = Key::of(&SiblingSet::new(), 0).take(&step(self.what.clone(), false));
        told.wrong.map_or(Ok(()), |wrong| Err(refused(wrong)))
    }
}

impl<C: Coordinator + 'static> Port<C> {
    pub(super) async fn transfer(&self, transfer: &Transfer) -> Result<Answer, Answer> {
        for (database, _) in [&transfer.from, &transfer.to] {
            self.prepare(*database).await?;
            self.needs_atomic(&bucket(*database))?;
        }
        let mut copied = None;
        let outcome = self.try_transfer(transfer, &mut copied).await;
        outcome.map_err(|failure| match failure {
            Answer::Error(why) if copied.is_some() && !why.starts_with("UNKNOWN") => {
                Answer::Error(format!(
                    "UNKNOWN the destination was written, but the source was not deleted: {why}"
                ))
            }
            failure => failure,
        })
    }

    /// `copied` is what has been written to the destination.
    async fn try_transfer(
        &self,
        transfer: &Transfer,
        copied: &mut Option<Content>,
    ) -> Result<Answer, Answer> {
        let Transfer { from, to, replaces, deletes_source } = transfer;
        let deadline = self.deadline();
        for _ in (0..ATTEMPTS_MAX).take_while(|_| Instant::now() < deadline) {
            let (content, fingerprint) = self.snapshot(from).await?;
            let Some(content) = content else {
                let ends_ms = copied.as_ref().map(|copied| copied.ends_ms);
                return match ends_ms {
                    // The copy has expired with it.
                    Some(Some(at_ms)) if at_ms <= (self.wall_ms)() => Ok(transfer.answer(true)),
                    Some(_) => error("another client has deleted or renamed it"),
                    None if *deletes_source => error("ERR no such key"),
                    None => Ok(number(0)),
                };
            };
            if from == to {
                return Ok(transfer.answer(false));
            }
            content.check_size()?;
            let mut guard = What::Watch;
            if !replaces {
                let (there, fingerprint) = self.snapshot(to).await?;
                let is_ours =
                    |there: &Content| copied.as_ref().is_some_and(|own| own.what == there.what);
                match there {
                    Some(_) if copied.is_none() => return Ok(number(0)),
                    Some(there) if !is_ours(&there) => break,
                    _ => guard = What::Unchanged(fingerprint),
                }
            }
            if !self.write_if(to, guard, &content.steps()).await? {
                continue;
            }
            *copied = Some(content);
            let delete = [step(What::Delete, false)];
            if !deletes_source || self.write_if(from, What::Unchanged(fingerprint), &delete).await?
            {
                return Ok(transfer.answer(true));
            }
        }
        match copied {
            Some(_) => error("other clients keep changing one of the keys"),
            None => {
                error("TRYAGAIN nothing was stored: other clients keep changing the destination")
            }
        }
    }

    /// Reads a key atomically, with its fingerprint.
    async fn snapshot(&self, place: &Place) -> Result<(Option<Content>, Bytes), Answer> {
        if !is_key(&place.1) {
            return Ok((None, Bytes::new()));
        }
        let parts = |kind| What::Parts(kind, None);
        let reads = [What::Watch, What::Look, parts(Kind::Hash), parts(Kind::Set)];
        let told = self.steps(place, reads.map(|what| step(what, true)).into()).await?;
        let mut told = told.into_iter();
        let mut next = || told.next().unwrap_or_default();
        let (watch, look, hash, set) = (next(), next(), next(), next());
        let what = look.kind.map(|kind| match kind {
            Kind::Text => What::Set(look.value.unwrap_or_default(), Until::Ever),
            Kind::Hash => What::Fields(
                hash.parts
                    .into_iter()
                    .map(|(name, value)| (name, value.unwrap_or_default()))
                    .collect(),
            ),
            Kind::Set => What::Members(set.parts.into_iter().map(|(name, _)| name).collect()),
        });
        let content = what.map(|what| Content { what, ends_ms: look.ends_ms });
        Ok((content, watch.value.unwrap_or_default()))
    }

    /// Takes steps as one atomic write; false if the guard prevented it.
    async fn write_if(&self, place: &Place, guard: What, steps: &[Step]) -> Result<bool, Answer> {
        let told = self.steps(place, [&[step(guard, false)], steps].concat()).await?;
        Ok(told.first().is_some_and(|guard| guard.done))
    }

    async fn steps(&self, (database, key): &Place, steps: Vec<Step>) -> Result<Few<Told>, Answer> {
        let result = Rc::new(Cell::new(None));
        let slot = result.clone();
        let planned = Planned {
            steps: steps.into_iter().map(|step| (key.clone(), step)).collect(),
            answer: Box::new(move |told| {
                slot.set(Some(told));
                Answer::OK
            }),
        };
        let answer =
            self.run(*database, (vec![planned], Sent::Transaction), &self.shown()).await.pop();
        result.take().ok_or_else(|| answer.unwrap_or(Answer::Nothing))
    }
}
