//! Tests of cursors.

use super::commands::T;
use super::*;

#[test]
fn scan_returns_each_lasting_member_once_while_others_come_and_go() {
    let names = |numbers: std::ops::Range<u64>| {
        Vec::from_iter(numbers.map(|one| Bytes::from(one.to_string())))
    };
    let mut key = RedisKey::from_set(&SiblingSet::new(), T);
    key.apply(&KeyOp::AddMembers(names(0..2_000)).into());
    let (mut seen, mut cursor) = (BTreeMap::<Bytes, u32>::new(), 0);
    for step in 0.. {
        let scan = KeyOp::Scan { kind: RedisType::Set, cursor, count: 7 };
        let Output::Page(next, page) = key.apply(&scan.into()).output else { panic!("no page") };
        let Output::Members(page) = *page else { panic!("no members") };
        assert!(page.len() == 7 || next == 0);
        page.into_iter().for_each(|name| *seen.entry(name).or_default() += 1);
        cursor = next;
        if cursor == 0 {
            break;
        }
        // The set shrinks to a length at which a new scan would take a single page.
        let removed = names(300 + 50 * step..350 + 50 * step);
        key.apply(&KeyOp::RemoveElements(RedisType::Set, removed).into());
        key.apply(&KeyOp::AddMembers(names(90_000 + step..90_001 + step)).into());
    }
    assert!(names(0..300).iter().all(|name| seen.contains_key(name)));
    assert!(seen.values().all(|times| *times == 1));
}
