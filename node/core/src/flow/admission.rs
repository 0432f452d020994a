//! Limits the in-flight work of one worker, per kind of work.
//!
//! Each kind has its own quota of items and bytes, so a flood of clients leaves capacity for other
//! nodes' requests, and repair never saturates a worker. A lagging worker admits only a few client
//! requests and one item of each background kind at a time. It still admits replica requests,
//! because their coordinators have already admitted the client and a rejection would waste that
//! work. A kind with nothing in flight always admits one item of any size, so no kind starves.

/// Kinds of work, from highest to lowest priority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum WorkKind {
    /// Requests from this node's clients.
    Client,
    /// Requests from other coordinators on behalf of their clients.
    Replica,
    Handoff,
    /// Anti-entropy, repair and reclaim.
    Repair,
    /// Streaming of partitions that are moving.
    Stream,
}

impl WorkKind {
    pub const ALL: [Self; 5] =
        [Self::Client, Self::Replica, Self::Handoff, Self::Repair, Self::Stream];

    /// Returns the metric label.
    pub fn name(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::Replica => "replica",
            Self::Handoff => "hand_back",
            Self::Repair => "repair",
            Self::Stream => "stream",
        }
    }
}

/// An amount of work: a limit, the current usage, or the cost of one item.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Quota {
    /// The number of items. A heavy item counts as several.
    pub count: usize,
    pub bytes: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Quotas([Quota; WorkKind::ALL.len()]);

/// Each background kind's quota is the replica quota divided by this.
const BACKGROUND_DIVISOR: usize = 8;

/// How many client requests a lagging worker keeps in flight. So few are not the cause of its lag,
/// as when other processes take its CPU, and rejecting them would shorten no wait.
pub const LAGGING_CLIENTS: usize = 16;

impl Quotas {
    pub fn new(clients: Quota, replicas: Quota) -> Self {
        let fraction = |total: usize| (total / BACKGROUND_DIVISOR).max(1);
        let background = Quota { count: fraction(replicas.count), bytes: fraction(replicas.bytes) };
        Self(WorkKind::ALL.map(|work| match work {
            WorkKind::Client => clients,
            WorkKind::Replica => replicas,
            WorkKind::Handoff | WorkKind::Repair | WorkKind::Stream => background,
        }))
    }

    pub fn get(&self, work: WorkKind) -> Quota {
        self.0[work as usize]
    }
}

/// The reason why work was rejected. None of the work was done.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ShedReason {
    Count,
    Bytes,
    /// The worker is lagging.
    Behind,
}

impl ShedReason {
    pub const ALL: [Self; 3] = [Self::Count, Self::Bytes, Self::Behind];

    /// Returns the metric label.
    pub fn name(self) -> &'static str {
        match self {
            Self::Count => "count",
            Self::Bytes => "bytes",
            Self::Behind => "behind",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Admission {
    quotas: Quotas,
    in_flight: [Quota; WorkKind::ALL.len()],
    rejected: u64,
}

impl Admission {
    pub fn new(quotas: Quotas) -> Self {
        Self { quotas, in_flight: Default::default(), rejected: 0 }
    }

    pub fn in_flight(&self, work: WorkKind) -> Quota {
        self.in_flight[work as usize]
    }

    pub fn is_idle(&self) -> bool {
        self.in_flight.iter().all(|in_flight| in_flight.count == 0)
    }

    /// Checks whether an item would be admitted, without reserving quota. Counts a rejection.
    pub fn check(&mut self, work: WorkKind, cost: Quota, lagging: bool) -> Result<(), ShedReason> {
        self.evaluate(work, cost, lagging).inspect_err(|_| self.count_rejection())
    }

    /// Counts a rejection, including one for a reason other than quota.
    pub fn count_rejection(&mut self) {
        self.rejected += 1;
    }

    fn evaluate(&self, work: WorkKind, cost: Quota, lagging: bool) -> Result<(), ShedReason> {
        let (in_flight, quota) = (self.in_flight(work), self.quotas.get(work));
        if in_flight.count == 0 {
            return Ok(());
        }
        let count = in_flight.count.saturating_add(cost.count);
        let lagging_max = match work {
            WorkKind::Client => LAGGING_CLIENTS,
            WorkKind::Replica => usize::MAX,
            WorkKind::Handoff | WorkKind::Repair | WorkKind::Stream => 1,
        };
        if lagging && count > lagging_max {
            return Err(ShedReason::Behind);
        }
        if count > quota.count {
            return Err(ShedReason::Count);
        }
        if in_flight.bytes.saturating_add(cost.bytes) > quota.bytes {
            return Err(ShedReason::Bytes);
        }
        Ok(())
    }

    /// Admits an item if [`Self::check`] allows it. It must later be released with the same cost.
    pub fn admit(&mut self, work: WorkKind, cost: Quota, lagging: bool) -> Result<(), ShedReason> {
        self.check(work, cost, lagging)?;
        let in_flight = &mut self.in_flight[work as usize];
        in_flight.count += cost.count;
        in_flight.bytes += cost.bytes;
        Ok(())
    }

    /// Releases the quota of an item that finished or was cancelled.
    pub fn release(&mut self, work: WorkKind, cost: Quota) {
        let in_flight = &mut self.in_flight[work as usize];
        in_flight.count = in_flight.count.saturating_sub(cost.count);
        in_flight.bytes = in_flight.bytes.saturating_sub(cost.bytes);
    }

    /// Cycles through 1, 2 and 3 s, so that rejected clients do not all retry at once.
    pub fn retry_after_ms(&self) -> u64 {
        1_000 * (1 + self.rejected % 3)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const ONE: Quota = Quota { count: 1, bytes: 10 };

    fn small_admission() -> Admission {
        let clients = Quota { count: 4, bytes: usize::MAX };
        Admission::new(Quotas::new(clients, Quota { count: 16, bytes: 800 }))
    }

    #[test]
    fn admission_quotas_are_independent_per_kind() {
        let mut admission = small_admission();
        for work in WorkKind::ALL {
            let mut admitted_count = 0;
            let reason = loop {
                match admission.admit(work, ONE, false) {
                    Ok(()) => admitted_count += 1,
                    Err(reason) => break reason,
                }
            };
            let expected = match work {
                WorkKind::Client => 4,
                WorkKind::Replica => 16,
                WorkKind::Handoff | WorkKind::Repair | WorkKind::Stream => 2,
            };
            assert_eq!((admitted_count, reason), (expected, ShedReason::Count), "{}", work.name());
        }
        admission.release(WorkKind::Repair, ONE);
        assert_eq!(admission.admit(WorkKind::Stream, ONE, false), Err(ShedReason::Count));
        assert_eq!(admission.admit(WorkKind::Repair, ONE, false), Ok(()));
    }

    #[test]
    fn admission_limits_bytes_but_admits_first_item() {
        let mut admission = small_admission();
        let large = Quota { count: 1, bytes: 10_000 };
        assert_eq!(admission.admit(WorkKind::Replica, large, false), Ok(()));
        assert_eq!(admission.admit(WorkKind::Replica, ONE, false), Err(ShedReason::Bytes));
        admission.release(WorkKind::Replica, large);
        assert_eq!(admission.admit(WorkKind::Replica, ONE, false), Ok(()));
        let heavy = Quota { count: 16, bytes: 0 };
        assert_eq!(admission.admit(WorkKind::Client, heavy, false), Ok(()));
        assert_eq!(admission.admit(WorkKind::Client, ONE, false), Err(ShedReason::Count));
    }

    #[test]
    fn lagging_worker_admits_few_items_except_replica_work() {
        let quota = Quota { count: 64, bytes: usize::MAX };
        let mut admission = Admission::new(Quotas::new(quota, quota));
        for work in WorkKind::ALL {
            let admitted = (0..100).filter(|_| admission.admit(work, ONE, true).is_ok()).count();
            let expected = match work {
                WorkKind::Client => (16, Err(ShedReason::Behind)),
                WorkKind::Replica => (64, Err(ShedReason::Count)),
                _ => (1, Err(ShedReason::Behind)),
            };
            assert_eq!((admitted, admission.check(work, ONE, true)), expected, "{}", work.name());
        }
    }

    #[test]
    fn retry_after_is_spread_evenly() {
        let mut admission = small_admission();
        admission.admit(WorkKind::Client, Quota { count: 4, bytes: 0 }, true).unwrap();
        let mut pauses: Vec<u64> = (0..6)
            .map(|_| {
                admission.admit(WorkKind::Client, ONE, true).unwrap_err();
                admission.retry_after_ms()
            })
            .collect();
        pauses.sort_unstable();
        assert_eq!(pauses, [1_000, 1_000, 2_000, 2_000, 3_000, 3_000]);
    }

    proptest! {
        /// No kind ever exceeds the larger of its quota and its largest item.
        #[test]
        fn admission_never_exceeds_quotas(
            steps in prop::collection::vec(
                (0_usize..5, 1_usize..6, 0_usize..300, any::<bool>(), any::<bool>()), 0..300),
        ) {
            let mut admission = small_admission();
            let mut admitted: Vec<(WorkKind, Quota)> = Vec::new();
            for (kind_index, count, bytes, lagging, releases) in steps {
                if releases && let Some((work, cost)) = admitted.pop() {
                    admission.release(work, cost);
                    continue;
                }
                let (work, cost) = (WorkKind::ALL[kind_index], Quota { count, bytes });
                if admission.admit(work, cost, lagging).is_ok() {
                    admitted.push((work, cost));
                }
                let (in_flight, quota) = (admission.in_flight(work), admission.quotas.get(work));
                prop_assert!(in_flight.count <= quota.count.max(5) && in_flight.bytes <= quota.bytes.max(300));
            }
            for (work, cost) in admitted.drain(..) {
                admission.release(work, cost);
            }
            prop_assert!(admission.is_idle());
        }
    }
}
