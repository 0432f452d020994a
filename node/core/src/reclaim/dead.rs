//! Which records are garbage, and how owners tell that theirs are the same.

use crate::ring::Mode;
use crate::version::SiblingSet;

/// Whether a record of a bucket in this mode shows nothing from `cutoff_ms` on, and names no later
/// time. An owner may miss its erasure. Every later write is then dated after all that it holds, so
/// it has no effect on them.
pub fn is_dead(set: &SiblingSet, mode: Mode, cutoff_ms: u64) -> bool {
    let shows_nothing = || match mode {
        Mode::Siblings => set.shows_nothing(cutoff_ms),
        Mode::LastWriteWins | Mode::Redis => set.shows_no_latest(cutoff_ms),
    };
    let times = set.siblings().values().map(|one| one.expires_ms.max(Some(one.stamp.millis())));
    !set.is_empty()
        && !set.has_open_proposal()
        && times.max().flatten().unwrap_or(0).max(set.timeline().latest_ms()) <= cutoff_ms
        && shows_nothing()
}

/// Of a record that is dead by `cutoff_ms`. It is the same whether or not an owner has freed the
/// values, so one that was down meanwhile need not be repaired first.
pub fn fingerprint(mut set: SiblingSet, cutoff_ms: u64) -> u64 {
    set.free_expired(cutoff_ms);
    u128::from_be_bytes(set.digest().0) as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::version::{Actor, Context, Sibling, Stamp};

    fn write(tag: u64, stamp_ms: u64, expires_ms: Option<u64>) -> SiblingSet {
        let value = Sibling { expires_ms, ..Sibling::value(Stamp::from_millis(stamp_ms), "v") };
        SiblingSet::delta(Context::new(), Actor { tag, serial: 0 }.dot(1), value)
    }

    #[test]
    fn dead_record_shows_nothing_in_its_mode_and_names_no_later_time() {
        let dead_from = |set: &SiblingSet, mode| (0..100).find(|at| is_dead(set, mode, *at));
        let (lasting, expiring) = (write(1, 10, None), write(2, 20, Some(30)));
        assert_eq!(dead_from(&expiring, Mode::Siblings), Some(30));
        assert_eq!(dead_from(&write(2, 50, Some(30)), Mode::Redis), Some(50), "a fast clock");
        assert_eq!(dead_from(&lasting.merge(&expiring), Mode::Siblings), None);
        assert_eq!(dead_from(&lasting.merge(&expiring), Mode::LastWriteWins), Some(30));
        assert_eq!(dead_from(&SiblingSet::new(), Mode::Redis), None);
    }

    #[test]
    fn fingerprint_ignores_freeing_and_nothing_else() {
        let (set, mut freed) = (write(1, 10, Some(30)), write(1, 10, Some(30)));
        assert!(freed.free_expired(30));
        assert_eq!(fingerprint(freed, 40), fingerprint(set.clone(), 40));
        assert_ne!(fingerprint(write(2, 10, Some(30)), 40), fingerprint(set, 40));
    }
}
