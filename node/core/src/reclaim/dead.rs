//! Identifies dead records, and fingerprints them so that owners can compare them.

use crate::version::{Form, SiblingSet};

/// Whether a record has no visible value from `cutoff_ms` on, no later timestamp or TTL deadline,
/// and no uncommitted Paxos proposal. The age matters because an owner may miss the erasure. Every
/// later write is newer than anything in that leftover record, and so is unaffected by it.
pub fn is_dead(set: &SiblingSet, keeps_siblings: bool, cutoff_ms: u64) -> bool {
    // Only its leader decides that a versioned value has expired.
    if set.form() != Form::Merging && set.siblings().values().any(|one| one.has_value()) {
        return false;
    }
    // After an erasure, the next fencing number is a reading of the time.
    let clock_us = set.register().and_then(|register| register.clock_us).unwrap_or(0);
    let is_old = set.siblings().values().all(|sibling| sibling.timestamp.millis() <= cutoff_ms)
        && set.timeline().latest_ms().max(clock_us / 1_000) <= cutoff_ms;
    is_old
        && !set.is_empty()
        && !set.has_open_proposal()
        && if keeps_siblings { set.is_invisible(cutoff_ms) } else { set.is_dead(cutoff_ms) }
}

/// Returns the fingerprint of a record that is dead by `cutoff_ms`. It ignores whether the bytes of
/// expired values were already freed, so an owner that was down need not be repaired first.
pub fn fingerprint(mut set: SiblingSet, cutoff_ms: u64) -> u64 {
    set.free_expired(cutoff_ms);
    u128::from_be_bytes(set.digest().0) as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::version::{Actor, Context, Sibling, Timestamp};

    const SIBLINGS: bool = true;

    fn write(tag: u64, timestamp_ms: u64, expires_ms: Option<u64>) -> SiblingSet {
        let value =
            Sibling { expires_ms, ..Sibling::value(Timestamp::from_millis(timestamp_ms), "v") };
        SiblingSet::delta(Context::new(), Actor { tag, serial: 0 }.dot(1), value)
    }

    #[test]
    fn record_is_dead_once_invisible_and_older_than_cutoff() {
        let dead_from = |set: &SiblingSet, mode| (0..100).find(|at| is_dead(set, mode, *at));
        let (lasting, expiring) = (write(1, 10, None), write(2, 20, Some(30)));
        assert_eq!(dead_from(&expiring, SIBLINGS), Some(30));
        assert_eq!(dead_from(&write(2, 50, Some(30)), !SIBLINGS), Some(50), "a fast clock");
        assert_eq!(dead_from(&lasting.merge(&expiring), SIBLINGS), None);
        assert_eq!(dead_from(&lasting.merge(&expiring), !SIBLINGS), Some(30));
        let shortened = write(1, 10, Some(90)).merge(&expiring);
        assert_eq!(
            [!SIBLINGS, SIBLINGS].map(|mode| dead_from(&shortened, mode)),
            [Some(30), Some(90)]
        );
        assert_eq!(dead_from(&SiblingSet::new(), !SIBLINGS), None);
    }

    #[test]
    fn fingerprint_ignores_freeing_and_nothing_else() {
        let (set, mut freed) = (write(1, 10, Some(30)), write(1, 10, Some(30)));
        assert!(freed.free_expired(30));
        assert_eq!(fingerprint(freed, 40), fingerprint(set.clone(), 40));
        assert_ne!(fingerprint(write(2, 10, Some(30)), 40), fingerprint(set, 40));
    }
}
