//! Size limits for the value of a put.
//!
//! The JSON form of a Redis collection can be six times as long as its content. It may therefore
//! exceed the value limit, provided that the content is within the limits of Redis commands.
//!
//! A restore is exempt from client limits, because merged values can exceed them and the backed-up
//! cluster may have had higher ones.

use kvasir_core::limits::VALUE_HARD_MAX_BYTES;
use kvasir_core::redis::ELEMENT_OVERHEAD_BYTES;
use kvasir_core::redis::json;
use kvasir_core::redis::number::parse_integer;
use kvasir_core::ring::RestoreLock;
use kvasir_core::version::Payload;

use super::json::Complexity;
use super::limits::HttpLimits;
use super::problem::{Code, Problem};

/// Worst-case JSON expansion of one byte, which is escaped as `\u0000`.
const JSON_GROWTH: usize = 6;
const ELEMENTS_MAX: usize = VALUE_HARD_MAX_BYTES / ELEMENT_OVERHEAD_BYTES;
/// The JSON values that a restore accepts: as many as in the largest collection at the highest limit.
const RESTORED_JSON_VALUES_MAX: usize = 5 * ELEMENTS_MAX + 8;

const SPLIT_HINT: &str = "Split it across keys: see redis.collection_max_bytes. A key that grew \
     past the limit by merging can be copied with `kvasir backup create` and `kvasir backup restore`.";

/// The limit for one bucket and one caller.
#[derive(Debug, Clone, Copy)]
pub(super) struct ValueLimit {
    /// Applies to a plain value, or to one field or member.
    max_bytes: usize,
    collection_max_bytes: usize,
    is_restore: bool,
}

impl ValueLimit {
    /// A request that holds `restore_lock` is exempt only in the buckets that the lock covers.
    pub fn new(limits: &HttpLimits, bucket: &[u8], restore_lock: Option<&RestoreLock>) -> Self {
        let is_restore = restore_lock.is_some_and(|lock| lock.locks(bucket));
        let max_bytes =
            if is_restore { VALUE_HARD_MAX_BYTES } else { limits.value_max_bytes_for(bucket) };
        Self { max_bytes, collection_max_bytes: limits.collection_max_bytes, is_restore }
    }

    /// Returns the most JSON values in a collection within the limit. One field takes up to five.
    fn json_values_max(self) -> usize {
        5 * (self.collection_max_bytes / ELEMENT_OVERHEAD_BYTES) + 8
    }

    pub fn body_max_bytes(self, content_type: Option<&str>) -> usize {
        match (content_type == Some(json::MEDIA_TYPE), self.is_restore) {
            (false, _) => self.max_bytes,
            (true, false) => self.max_bytes.max(JSON_GROWTH * self.collection_max_bytes),
            (true, true) => JSON_GROWTH * VALUE_HARD_MAX_BYTES,
        }
    }

    pub fn check(self, value: &[u8], content_type: Option<&str>) -> Result<(), Problem> {
        let max_bytes = self.body_max_bytes(content_type);
        if value.len() > max_bytes {
            let problem = too_large("the value", max_bytes);
            let is_collection = content_type == Some(json::MEDIA_TYPE);
            return Err(if is_collection { problem.hint(SPLIT_HINT) } else { problem });
        }
        // Skip parsing if the JSON is too short to exceed the collection limit. No element counts
        // as more than six times its JSON size, not even the shortest, `"",`.
        let surely_fits = value.len() <= self.max_bytes.min(self.collection_max_bytes / 6);
        if surely_fits || content_type != Some(json::MEDIA_TYPE) {
            return Ok(());
        }
        let Complexity { values, second_level, .. } = Complexity::measure(value);
        if self.is_restore {
            let detail = "the collection has too many elements to be restored";
            let hint = "Split the key in the source cluster, and take a new backup.";
            let error = || Problem::new(Code::ValueTooLarge, detail).hint(hint);
            return (values <= RESTORED_JSON_VALUES_MAX).then_some(()).ok_or_else(error);
        }
        let collection_too_large =
            || too_large("the collection", self.collection_max_bytes).hint(SPLIT_HINT);
        if values > self.json_values_max() || second_level > ELEMENTS_MAX {
            return Err(collection_too_large());
        } else if value.len() <= self.max_bytes {
            return Ok(());
        }
        // Leave it to the coordinator to reject a value that does not parse.
        let leaves = match json::decode(value, None) {
            Ok(json::Decoded::Elements(leaves)) => leaves,
            Ok(json::Decoded::Stream(stream))
                if stream.counted_bytes() > self.collection_max_bytes =>
            {
                return Err(collection_too_large());
            }
            Ok(json::Decoded::Stream(stream))
                if stream.words().any(|one| one.len() > self.max_bytes) =>
            {
                return Err(too_large("an element", self.max_bytes));
            }
            _ => return Ok(()),
        };
        let elements = || leaves.iter().map(|leaf| &leaf.payload);
        if elements().map(element_bytes).sum::<usize>() > self.collection_max_bytes {
            return Err(collection_too_large());
        }
        let is_too_long = |payload: &Payload| match payload {
            Payload::List { items, .. } => {
                items.to_tree().values().any(|one| one.len() > self.max_bytes)
            }
            _ => payload.value().is_some_and(|value| value.len() > self.max_bytes),
        };
        match elements().any(is_too_long) {
            true => Err(too_large("an element", self.max_bytes)),
            false => Ok(()),
        }
    }
}

/// Returns how much an entry counts towards the size limit. Integer values and scores count as
/// zero, as after increments, so that any key that was read can be written back.
fn element_bytes(payload: &Payload) -> usize {
    match payload {
        Payload::Field { name, value } if parse_integer(value).is_some() => {
            ELEMENT_OVERHEAD_BYTES + name.len()
        }
        Payload::Field { name, value } => ELEMENT_OVERHEAD_BYTES + name.len() + value.len(),
        Payload::Member(name) | Payload::Scored { name, .. } => ELEMENT_OVERHEAD_BYTES + name.len(),
        Payload::List { items, .. } => {
            items.to_tree().values().map(|item| ELEMENT_OVERHEAD_BYTES + item.len()).sum()
        }
        _ => 0,
    }
}

fn too_large(subject: &str, max_bytes: usize) -> Problem {
    Problem::new(Code::ValueTooLarge, format!("{subject} exceeds {max_bytes} bytes"))
        .with("limit_bytes", max_bytes as u64)
}
