//! How large the value of a put may be.
//!
//! A hash or set whose JSON exceeds the limit on values is still accepted if Redis commands could
//! have written it: its JSON can be six times as long. A restore is exempt from the limits for clients, since merges exceed them and the
//! cluster that was backed up may have had higher ones.

use kvasir_core::limits::{PARTS_MAX_BYTES, VALUE_HARD_MAX_BYTES};
use kvasir_core::ring::RestoreLock;
use kvasir_core::version::number::integer;
use kvasir_core::version::redis_commands::PART_BYTES;
use kvasir_core::version::{Payload, collection};

use super::json::Complexity;
use super::limits::HttpLimits;
use super::problem::{Code, Problem};

/// JSON takes at most so many bytes for one byte of a hash or set: `\u0000`.
const JSON_GROWTH: usize = 6;
/// The most JSON values of a hash or set within its limit: a field can be a pair of objects.
const JSON_VALUES_MAX: usize = 5 * (PARTS_MAX_BYTES / PART_BYTES) + 8;
/// The same in a restore: thirty times the largest set that clients can make.
const RESTORED_JSON_VALUES_MAX: usize = 2 << 20;

const SPLIT: &str = "Split it across keys. A key that grew past the limit by merging can be \
                     copied with `kvasir backup create` and `kvasir backup restore`.";

/// The limit for one bucket and one caller.
#[derive(Debug, Clone, Copy)]
pub(super) struct ValueLimit {
    /// Of a plain value, or of one field or member.
    max_bytes: usize,
    is_restore: bool,
}

impl ValueLimit {
    /// `held` is the restore lock of the request. It exempts only the buckets that it locks.
    pub fn new(limits: &HttpLimits, bucket: &[u8], held: Option<&RestoreLock>) -> Self {
        match held.is_some_and(|lock| lock.locks(bucket)) {
            true => Self { max_bytes: VALUE_HARD_MAX_BYTES, is_restore: true },
            false => Self { max_bytes: limits.value_max_bytes_of(bucket), is_restore: false },
        }
    }

    /// The longest body that may hold such a value.
    pub fn body_max_bytes(self, content_type: Option<&str>) -> usize {
        match (content_type == Some(collection::MEDIA_TYPE), self.is_restore) {
            (false, _) => self.max_bytes,
            (true, false) => self.max_bytes.max(JSON_GROWTH * PARTS_MAX_BYTES),
            (true, true) => JSON_GROWTH * VALUE_HARD_MAX_BYTES,
        }
    }

    /// # Errors
    /// [`Code::ValueTooLarge`].
    pub fn check(self, value: &[u8], content_type: Option<&str>) -> Result<(), Problem> {
        let max_bytes = self.body_max_bytes(content_type);
        if value.len() > max_bytes {
            return Err(too_large("the value", max_bytes));
        }
        // The shortest member, `"",`, counts less than six times its JSON.
        let surely_fits = value.len() <= self.max_bytes.min(PARTS_MAX_BYTES / 6);
        if surely_fits || content_type != Some(collection::MEDIA_TYPE) {
            return Ok(());
        }
        let values = Complexity::of(value).values;
        if self.is_restore {
            let detail = "the hash or set has too many fields or members to be restored";
            let refusal =
                || Problem::new(Code::ValueTooLarge, detail).next("Split it across keys.");
            return (values <= RESTORED_JSON_VALUES_MAX).then_some(()).ok_or_else(refusal);
        }
        let collection_too_large = || too_large("the hash or set", PARTS_MAX_BYTES).next(SPLIT);
        if values > JSON_VALUES_MAX {
            return Err(collection_too_large());
        } else if value.len() <= self.max_bytes {
            return Ok(());
        }
        // The coordinator says what is wrong with a value that does not parse.
        let Ok(leaves) = collection::read(value, None) else { return Ok(()) };
        let parts = || leaves.iter().map(|leaf| &leaf.payload);
        if parts().map(part_bytes).sum::<usize>() > PARTS_MAX_BYTES {
            return Err(collection_too_large());
        }
        match parts().filter_map(Payload::value).any(|part| part.len() > self.max_bytes) {
            true => Err(too_large("a field or member", self.max_bytes)),
            false => Ok(()),
        }
    }
}

/// The digits of a counter are free, as with `HINCRBY`: a hash that was read can be written back.
fn part_bytes(payload: &Payload) -> usize {
    match payload {
        Payload::Field { name, value } if integer(value).is_some() => PART_BYTES + name.len(),
        Payload::Field { name, value } => PART_BYTES + name.len() + value.len(),
        Payload::Member(name) => PART_BYTES + name.len(),
        _ => 0,
    }
}

fn too_large(what: &str, max_bytes: usize) -> Problem {
    Problem::new(Code::ValueTooLarge, format!("{what} exceeds {max_bytes} bytes"))
        .with("limit_bytes", max_bytes as u64)
}
