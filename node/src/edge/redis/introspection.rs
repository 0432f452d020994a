//! Key introspection: `OBJECT` and `MEMORY`.

use bytes::Bytes;
use kvasir_core::version::{Kind, Only, Step, Told, What};

use super::codec::Answer;
use super::command::{Planned, error, integer, look, number, one, planned};

/// What a key takes beside its name and what it holds, and a part of it.
const KEY_BYTES: usize = 64;
const PART_BYTES: usize = 16;

/// Looks at all that a key holds, whatever it is.
fn whole(key: &Bytes, answer: impl FnOnce(Told) -> Answer + 'static) -> Result<Planned, Answer> {
    let parts = |kind| What::Parts(kind, None);
    let steps = [What::Look, parts(Kind::Hash), parts(Kind::Set)];
    let steps = steps.map(|what| (key.clone(), Step { what, only: Only::Always, shows: true }));
    planned(steps.into_iter().collect(), |told| {
        let held =
            told.into_iter().reduce(|one, other| if other.parts.is_empty() { one } else { other });
        held.filter(|told| told.present).map_or(Answer::Nothing, answer)
    })
}

/// OBJECT.
pub fn object(args: &[Bytes], _: u64) -> Result<Planned, Answer> {
    match (&args[1].to_ascii_uppercase()[..], args.get(2)) {
        (b"ENCODING", Some(key)) => whole(key, |told| Answer::text(encoding(&told))),
        (b"REFCOUNT", Some(key)) => {
            one(key, look(false), |told| if told.present { number(1) } else { Answer::Nothing })
        }
        (b"FREQ" | b"IDLETIME", Some(_)) => {
            error("ERR key access time and frequency are not tracked")
        }
        _ => error("ERR unknown subcommand. Try OBJECT ENCODING key"),
    }
}

/// How Redis would keep it.
fn encoding(told: &Told) -> &'static str {
    let short = |bytes: &Bytes| bytes.len() <= 64;
    let (count, all_short) = (
        told.parts.len(),
        told.parts.iter().all(|(name, value)| short(name) && value.as_ref().is_none_or(short)),
    );
    match told.kind {
        Some(Kind::Set)
            if count <= 512 && told.parts.iter().all(|(name, _)| integer(name).is_ok()) =>
        {
            "intset"
        }
        Some(Kind::Set) if count <= 128 && all_short => "listpack",
        Some(Kind::Hash) if count <= 512 && all_short => "listpack",
        Some(Kind::Set | Kind::Hash) => "hashtable",
        _ => match told.value.as_deref().unwrap_or_default() {
            value if integer(value).is_ok() => "int",
            value if value.len() <= 44 => "embstr",
            _ => "raw",
        },
    }
}

/// MEMORY: how many bytes a key takes on each copy, about.
pub fn memory(args: &[Bytes], _: u64) -> Result<Planned, Answer> {
    match (&args[1].to_ascii_uppercase()[..], args.get(2)) {
        (b"USAGE", Some(key)) => {
            let about = key.len() + KEY_BYTES;
            whole(key, move |told| {
                let contents = told.bytes() - Told::PART_BYTES * told.parts.len();
                number((about + contents + PART_BYTES * told.parts.len()) as i64)
            })
        }
        _ => error("ERR unknown subcommand. Try MEMORY USAGE key"),
    }
}
