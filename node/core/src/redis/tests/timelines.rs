//! Tests timelines: their layout, records written without one, and replicas that miss writes.

use super::commands::command;
use super::*;

/// A single node. The flag selects whether its writes have a timeline.
struct Writer(DotAllocator, Record, bool);

impl Writer {
    fn new(tag: u64, is_timed: bool) -> Self {
        Self(DotAllocator::new(tag), Record::default(), is_timed)
    }

    /// Runs `op`, and returns the delta for the other replicas.
    fn write(&mut self, now_ms: u64, op: KeyOp) -> SiblingSet {
        let mut key = RedisKey::from_set(&self.1.set, now_ms);
        assert!(key.apply(&command(op, Condition::Always)).is_applied());
        let KeyChange { covers, entries, increments, timestamp_floor, timing } =
            key.into_change(&self.1.set).unwrap();
        let timestamp = Timestamp::from_millis(now_ms).max(timestamp_floor.next());
        let siblings = entries.into_iter().map(|entry| entry.into_sibling(timestamp));
        let written =
            self.0.write_exact(Some(self.1.clone()), (&covers, &[]), siblings, &increments);
        let written = if self.2 {
            written.unwrap().with_timeline(timing, timestamp)
        } else {
            written.unwrap()
        };
        self.1 = written.record;
        written.delta
    }
}

fn value(set: &SiblingSet, now_ms: u64) -> Option<Bytes> {
    RedisKey::from_set(set, now_ms).value()
}

#[test]
fn timeline_layout_is_frozen() {
    let mut writer = Writer::new(1, true);
    writer.write(10, KeyOp::IncrBy(None, 1));
    writer.write(20, KeyOp::SetExpiry(Expiry::At(30)));
    writer.write(40, KeyOp::IncrBy(None, 1));
    writer.write(50, KeyOp::SetExpiry(Expiry::At(60)));
    let hex = hex::encode(writer.1.set.encode());
    assert_eq!(
        hex,
        [
            "05 1e 0000000000140000 00",
            "02 0000000000000001 00 00 03 00 0000000000000001 01 00 02 00",
            "02 00 02 0000000000140000 00 00 03 0000000000320000 14 3c 01 01 02 00 00",
            "01 01 28 01 01 00 03 33 02 00 02 01 02",
        ]
        .concat()
        .replace(' ', "")
    );
}

#[test]
fn timeline_hides_expired_increments_on_a_replica_that_missed_their_removal() {
    let mut writer = Writer::new(1, true);
    writer.write(20, KeyOp::IncrBy(None, 100));
    writer.write(21, KeyOp::SetExpiry(Expiry::At(30)));
    writer.write(22, KeyOp::IncrBy(None, 10));
    let stale = writer.1.set.clone();
    writer.write(40, KeyOp::IncrBy(None, 1));
    let second = writer.write(50, KeyOp::IncrBy(None, 1));
    assert_eq!(value(&stale.merge(&second), 50), Some("2".into()));
}

#[test]
fn untimed_records_read_as_when_they_were_written() {
    // The TTL was extended twice, the second time after the value's own deadline.
    let mut writer = Writer::new(1, false);
    writer.write(10, KeyOp::Set("5".into(), Expiry::At(30)));
    writer.write(20, KeyOp::SetExpiry(Expiry::At(50)));
    writer.write(40, KeyOp::SetExpiry(Expiry::At(90)));
    writer.write(45, KeyOp::IncrBy(None, 1));
    assert_eq!([89, 90].map(|now| value(&writer.1.set, now)), [Some("6".into()), None]);
    // An APPEND ran just before the deadline, and got its timestamp after it.
    let mut key = RedisKey::from_set(&writer.1.set, 89);
    key.apply(&command(KeyOp::WriteRange(None, "x".into()), Condition::Always));
    let change = key.into_change(&writer.1.set).unwrap();
    let siblings =
        change.entries.into_iter().map(|entry| entry.into_sibling(Timestamp::from_millis(91)));
    let late = writer.0.write_exact(Some(writer.1), (&change.covers, &[]), siblings, &[]).unwrap();
    assert_eq!([89, 90].map(|now| value(&late.record.set, now)), [Some("6x".into()), None]);
}

#[test]
fn untimed_increments_stay_expired_beside_a_new_ttl_once_they_are_dated() {
    let mut old = Writer::new(1, false);
    old.write(10, KeyOp::IncrBy(None, 100));
    old.write(20, KeyOp::SetExpiry(Expiry::At(30)));
    let mut dated = old.1.set.clone();
    assert!(!dated.date_expired(29) && dated.date_expired(30) && !dated.date_expired(30));
    // Another owner has erased the record.
    let mut new = Writer::new(2, true);
    new.write(50, KeyOp::IncrBy(None, 1));
    new.write(60, KeyOp::SetExpiry(Expiry::At(900)));
    let read = [&old.1.set, &dated].map(|lingering| value(&lingering.merge(&new.1.set), 70));
    assert_eq!(read, [Some("101".into()), Some("1".into())]);
}
