//! Size limits for the value of a put.
//!
//! The JSON form of a Redis hash or set can be six times as long as its content. It may therefore
//! exceed the value limit, provided that the content is within the limits of Redis commands.
//!
//! A restore is exempt from client limits, because merged values can exceed them and the backed-up
//! cluster may have had higher ones.

use kvasir_core::limits::{COLLECTION_MAX_BYTES, VALUE_HARD_MAX_BYTES};
use kvasir_core::ring::RestoreLock;
use kvasir_core::version::number::parse_integer;
use kvasir_core::version::redis_commands::ELEMENT_OVERHEAD_BYTES;
use kvasir_core::version::{Payload, collection};

use super::json::Complexity;
use super::limits::HttpLimits;
use super::problem::{Code, Problem};

/// Worst-case JSON expansion of one byte, which is escaped as `\u0000`.
const JSON_GROWTH: usize = 6;
/// The most JSON values in a hash or set that fits the size limit. One field takes up to five.
const JSON_VALUES_MAX: usize = 5 * (COLLECTION_MAX_BYTES / ELEMENT_OVERHEAD_BYTES) + 8;
/// Maximum JSON values during a restore: thirty times the largest set that clients can create.
const RESTORED_JSON_VALUES_MAX: usize = 2 << 20;

const SPLIT_HINT: &str = "Split it across keys. A key that grew past the limit by merging can be \
                     copied with `kvasir backup create` and `kvasir backup restore`.";

/// The limit for one bucket and one caller.
#[derive(Debug, Clone, Copy)]
pub(super) struct ValueLimit {
    /// Applies to a plain value, or to one field or member.
    max_bytes: usize,
    is_restore: bool,
}

impl ValueLimit {
    /// A request that holds `restore_lock` is exempt only in the buckets that the lock covers.
    pub fn new(limits: &HttpLimits, bucket: &[u8], restore_lock: Option<&RestoreLock>) -> Self {
        match restore_lock.is_some_and(|lock| lock.locks(bucket)) {
            true => Self { max_bytes: VALUE_HARD_MAX_BYTES, is_restore: true },
            false => Self { max_bytes: limits.value_max_bytes_for(bucket), is_restore: false },
        }
    }

    pub fn body_max_bytes(self, content_type: Option<&str>) -> usize {
        match (content_type == Some(collection::MEDIA_TYPE), self.is_restore) {
            (false, _) => self.max_bytes,
            (true, false) => self.max_bytes.max(JSON_GROWTH * COLLECTION_MAX_BYTES),
            (true, true) => JSON_GROWTH * VALUE_HARD_MAX_BYTES,
        }
    }

    pub fn check(self, value: &[u8], content_type: Option<&str>) -> Result<(), Problem> {
        let max_bytes = self.body_max_bytes(content_type);
        if value.len() > max_bytes {
            return Err(too_large("the value", max_bytes));
        }
        // Skip parsing if the JSON is too short to exceed the collection limit. No element counts
        // as more than six times its JSON size, not even the shortest, `"",`.
        let surely_fits = value.len() <= self.max_bytes.min(COLLECTION_MAX_BYTES / 6);
        if surely_fits || content_type != Some(collection::MEDIA_TYPE) {
            return Ok(());
        }
        let values = Complexity::measure(value).values;
        if self.is_restore {
            let detail = "the hash or set has too many fields or members to be restored";
            let error = || Problem::new(Code::ValueTooLarge, detail).hint("Split it across keys.");
            return (values <= RESTORED_JSON_VALUES_MAX).then_some(()).ok_or_else(error);
        }
        let collection_too_large =
            || too_large("the hash or set", COLLECTION_MAX_BYTES).hint(SPLIT_HINT);
        if values > JSON_VALUES_MAX {
            return Err(collection_too_large());
        } else if value.len() <= self.max_bytes {
            return Ok(());
        }
        // Leave it to the coordinator to reject a value that does not parse.
        let Ok(leaves) = collection::decode(value, None) else { return Ok(()) };
        let elements = || leaves.iter().map(|leaf| &leaf.payload);
        if elements().map(element_bytes).sum::<usize>() > COLLECTION_MAX_BYTES {
            return Err(collection_too_large());
        }
        match elements().filter_map(Payload::value).any(|element| element.len() > self.max_bytes) {
            true => Err(too_large("a field or member", self.max_bytes)),
            false => Ok(()),
        }
    }
}

/// Returns how much a field or member counts towards the size limit. Integer values count as zero,
/// as with `HINCRBY`, so that any hash that was read can be written back.
fn element_bytes(payload: &Payload) -> usize {
    match payload {
        Payload::Field { name, value } if parse_integer(value).is_some() => {
            ELEMENT_OVERHEAD_BYTES + name.len()
        }
        Payload::Field { name, value } => ELEMENT_OVERHEAD_BYTES + name.len() + value.len(),
        Payload::Member(name) => ELEMENT_OVERHEAD_BYTES + name.len(),
        _ => 0,
    }
}

fn too_large(subject: &str, max_bytes: usize) -> Problem {
    Problem::new(Code::ValueTooLarge, format!("{subject} exceeds {max_bytes} bytes"))
        .with("limit_bytes", max_bytes as u64)
}
