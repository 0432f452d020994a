//! Which records are garbage, and how owners tell that theirs are the same.

use crate::version::SiblingSet;

/// Whether a record shows nothing from `cutoff_ms` on, and has no later timestamp or pending
/// deadline. An owner may miss its erasure. Every later write is then dated after all that it holds,
/// so it has no effect on them.
pub fn is_dead(set: &SiblingSet, keeps_siblings: bool, cutoff_ms: u64) -> bool {
    let is_old = set.siblings().values().all(|sibling| sibling.stamp.millis() <= cutoff_ms)
        && set.timeline().latest_ms() <= cutoff_ms;
    is_old
        && !set.is_empty()
        && !set.has_open_proposal()
        && if keeps_siblings { set.shows_nothing(cutoff_ms) } else { set.is_over(cutoff_ms) }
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

    const SIBLINGS: bool = true;

    fn write(tag: u64, stamp_ms: u64, expires_ms: Option<u64>) -> SiblingSet {
        let value = Sibling { expires_ms, ..Sibling::value(Stamp::from_millis(stamp_ms), "v") };
        SiblingSet::delta(Context::new(), Actor { tag, serial: 0 }.dot(1), value)
    }

    #[test]
    fn dead_record_shows_nothing_in_its_mode_and_names_no_later_time() {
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
