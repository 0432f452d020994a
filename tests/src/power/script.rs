//! The writes of the power cut test, and the check of the data that survives.
//!
//! Operations have ever-increasing numbers. The number determines the key, the value and whether
//! the operation erases, so a value that is read back identifies its operation. Each writer has its
//! own keys and runs one operation at a time. After a cut, a key must hold its last acknowledged
//! operation or a later one that had begun.
//!
//! Only acknowledgements received before the cut count. A sync that is in flight during the file
//! system's shutdown may report success although its transaction was discarded. The writer survives
//! this simulated cut, which no process does after a real one, so its later reports mean nothing.

use std::collections::BTreeMap;

use kvasir_storage::TableKey;

/// Writers, each with its own keys.
pub const WRITERS: u64 = 4;
/// Keys of one writer.
const KEYS: u64 = 40;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Operation(pub u64);

impl Operation {
    /// Returns the `step`-th operation of a writer in a cycle (the time between two power cuts).
    pub fn new(cycle: u64, writer: u64, step: u64) -> Self {
        Self((cycle << 32) | (step * WRITERS + writer))
    }

    fn step(self) -> u64 {
        self.0 & 0xffff_ffff
    }

    pub fn key_number(self) -> u64 {
        let (step, writer) = (self.step() / WRITERS, self.step() % WRITERS);
        (step * 7 % KEYS) * WRITERS + writer
    }

    pub fn key(self) -> TableKey {
        let number = self.key_number();
        TableKey::new(number.wrapping_mul(0x9e37_79b9_7f4a_7c15), b"cut", &number.to_be_bytes())
    }

    /// Returns the value to store, or `None` for an erase.
    pub fn value(self) -> Option<Vec<u8>> {
        if self.0 % 6 == 5 {
            return None;
        }
        let mut value = self.0.to_be_bytes().to_vec();
        value.resize(8 + (self.0 * 37 % 700) as usize, (self.0 % 251) as u8);
        Some(value)
    }
}

/// Tracks each key's last acknowledged operation, and the operations begun after it.
#[derive(Debug, Default)]
pub struct Ledger {
    acknowledged: BTreeMap<u64, Operation>,
    begun: BTreeMap<u64, Vec<Operation>>,
    is_cut: bool,
    /// The number of acknowledgements received before a cut.
    pub count: u64,
}

/// One line of the writer's output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProgressLine {
    /// The operation is about to be written.
    Begun(Operation),
    Acknowledged(Operation),
}

impl ProgressLine {
    pub fn text(self) -> String {
        match self {
            ProgressLine::Begun(Operation(number)) => format!("begun {number}\n"),
            ProgressLine::Acknowledged(Operation(number)) => format!("acknowledged {number}\n"),
        }
    }

    /// Parses a line. Returns `None` for any other text, including a truncated line.
    pub fn parse(text: &str) -> Option<Self> {
        let (event, number) = text.strip_suffix('\n')?.split_once(' ')?;
        let operation = Operation(number.parse().ok()?);
        match event {
            "begun" => Some(ProgressLine::Begun(operation)),
            "acknowledged" => Some(ProgressLine::Acknowledged(operation)),
            _ => None,
        }
    }
}

impl Ledger {
    pub fn record(&mut self, line: ProgressLine) {
        match line {
            ProgressLine::Begun(operation) => {
                self.begun.entry(operation.key_number()).or_default().push(operation);
            }
            ProgressLine::Acknowledged(_) if self.is_cut => {}
            ProgressLine::Acknowledged(operation) => {
                self.count += 1;
                let later = self.begun.entry(operation.key_number()).or_default();
                later.retain(|begun| *begun > operation);
                self.acknowledged.insert(operation.key_number(), operation);
            }
        }
    }

    /// Call just before cutting the power. Later acknowledgements are ignored.
    pub fn cut(&mut self) {
        self.is_cut = true;
    }

    /// Compares the data stored after the cut with the ledger, and returns every difference. The
    /// data found counts as acknowledged from then on, so it must not vanish later.
    pub fn check(&mut self, stored: &BTreeMap<TableKey, Vec<u8>>) -> Vec<String> {
        let (mut violations, mut known) = (Vec::new(), 0);
        for (number, begun) in &mut self.begun {
            let last_acknowledged = self.acknowledged.get(number).copied();
            let Some(sample) = last_acknowledged.or(begun.first().copied()) else { continue };
            let found = stored.get(&sample.key());
            known += usize::from(found.is_some());
            let is_stored = |operation: &&Operation| operation.value().as_ref() == found;
            // Search newest first. If two operations leave the same value, assume the later one.
            match begun.iter().rev().find(is_stored) {
                Some(newer) => _ = self.acknowledged.insert(*number, *newer),
                None if last_acknowledged.and_then(Operation::value).as_ref() == found => {}
                None => {
                    let found = found.map(|value| (value.len(), value.get(..8)));
                    violations.push(format!(
                        "key {number}: {found:?} is stored; acknowledged {last_acknowledged:?}, then begun {begun:?}"
                    ));
                }
            }
            begun.clear();
        }
        if known != stored.len() {
            violations.push(format!("{} keys that were never written", stored.len() - known));
        }
        self.is_cut = false;
        violations
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writers_never_share_a_key_and_numbers_rise() {
        let mut owner = BTreeMap::new();
        for (writer, step) in (0..WRITERS).flat_map(|w| (0..500).map(move |s| (w, s))) {
            let operation = Operation::new(3, writer, step);
            assert_eq!(*owner.entry(operation.key_number()).or_insert(writer), writer);
            assert!(operation > Operation::new(2, writer, step + 1_000));
        }
        assert_eq!(owner.len() as u64, WRITERS * KEYS);
    }

    #[test]
    fn check_accepts_only_last_acknowledged_or_in_flight() {
        let (old, new) = (Operation::new(0, 1, 0), Operation::new(0, 1, 2 * KEYS));
        assert_eq!(old.key_number(), new.key_number());
        let store_with = |operation: Operation| {
            BTreeMap::from([(operation.key(), operation.value().expect("it stores"))])
        };
        let ledger = || {
            let mut ledger = Ledger::default();
            let lines = [
                ProgressLine::Begun(old),
                ProgressLine::Acknowledged(old),
                ProgressLine::Begun(new),
            ];
            lines
                .iter()
                .for_each(|line| ledger.record(ProgressLine::parse(&line.text()).expect("a line")));
            ledger
        };
        assert!(ledger().check(&store_with(old)).is_empty());
        assert!(ledger().check(&store_with(new)).is_empty());
        assert_eq!(ledger().check(&BTreeMap::new()).len(), 1, "it was acknowledged");
        assert_eq!(
            ledger().check(&store_with(Operation::new(2, 1, 0))).len(),
            1,
            "it was never begun"
        );
        let mut seen = ledger();
        assert!(seen.check(&store_with(new)).is_empty());
        assert_eq!(seen.check(&store_with(old)).len(), 1, "a value that was read must not vanish");
        assert_eq!(ledger().check(&store_with(Operation::new(0, 2, 0))).len(), 2, "a stray key");
        let mut late = ledger();
        late.cut();
        late.record(ProgressLine::Acknowledged(new));
        assert!(late.check(&store_with(old)).is_empty(), "it was acknowledged after the cut");
        assert_eq!(ProgressLine::parse("acknowledged 12"), None, "cut short");
    }
}
