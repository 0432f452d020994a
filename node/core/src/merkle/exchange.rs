//! The initiator of an anti-entropy exchange, as a state machine. It returns the next step, and the
//! caller performs the I/O and reports the result.
//!
//! The exchange first compares each partition's *sum*, the XOR of its Merkle leaves. Where sums
//! differ, it descends [`DESCENT_BITS`] bits at a time, down to the leaves of the shallower tree or
//! until one side is empty. It then compares the digests of single keys in those *spans* and
//! transfers the differing records, the peer's first. A record that equals the peer's after merging
//! is not sent back.
//!
//! Memory is bounded for any replies: deeper tree nodes are processed first, and the descent stops
//! while [`SPANS_MAX`] spans are queued. Every reply either makes progress or ends the exchange.

use super::digest::KeyDigest;
use super::message::{
    DIGESTS_MAX, KeyRecord, Malformed, MerkleReply, MerkleRequest, PAGE_BYTES, RANGES_MAX,
    RangeDigests, SUMS_MAX, SumVerdict, unpack,
};
use super::position::Subtree;
use super::tree::MerkleTree;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Bits descended per request. A larger step would save round trips, but send more bytes.
const DESCENT_BITS: u8 = 2;
/// The descent stops at this many queued spans, though a single reply may add more.
const SPANS_MAX: usize = 4_096;
const READS_MAX: usize = 64;

#[derive(Clone, Debug)]
pub struct ExchangeLimits {
    /// If set, only keys of this bucket are repaired.
    pub bucket: Option<Bytes>,
    /// The maximum number of key digests per listing, capped at `DIGESTS_MAX`.
    pub digests: usize,
}

impl Default for ExchangeLimits {
    fn default() -> Self {
        Self { bucket: None, digests: 2_048 }
    }
}

/// A key range in which the replicas differ.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeySpan {
    pub node: Subtree,
    /// The first sort key, inclusive. Empty for the start of the subtree.
    pub from: Bytes,
    /// The end sort key, exclusive. Empty for the end of the subtree.
    pub to: Bytes,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SpanListing {
    /// Sort keys and digests, in ascending order.
    pub entries: Vec<(Bytes, KeyDigest)>,
    /// The first sort key that was not listed, if the limit was reached.
    pub next: Option<Bytes>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExchangeStep {
    /// Send the request to the peer, then call [`Exchange::on_reply`].
    Request {
        /// Set if the request concerns a single partition.
        partition: Option<u32>,
        request: MerkleRequest,
    },
    /// List the local keys in the spans, at most [`ExchangeLimits::digests`] in total, then call
    /// [`Exchange::on_listed`].
    List { partition: u32, spans: Vec<KeySpan> },
    /// Merge the peer's records durably into the local replica, then call [`Exchange::on_merged`].
    Merge { partition: u32, sets: Vec<KeyRecord> },
    /// Read the local records with these sort keys, then call [`Exchange::on_read`].
    Read { partition: u32, sort_keys: Vec<Bytes> },
    /// Everything was compared, and repaired where both sides could.
    Done,
}

/// The result of merging one of the peer's records locally.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MergeOutcome {
    pub sort_key: Bytes,
    /// The local record changed.
    pub changed: bool,
    /// The local record equals the peer's after the merge.
    pub matches_peer: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExchangeStats {
    pub requests: u64,
    /// Key ranges whose keys were compared.
    pub ranges: u64,
    /// Records received from the peer.
    pub received: u64,
    /// Records sent to the peer.
    pub sent: u64,
    /// Keys that changed on either side.
    pub repaired: u64,
}

/// The result of comparing a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartitionComparison {
    /// The replicas were equal or have been repaired.
    Equal,
    /// The replicas differ and have not been repaired yet.
    Differs,
    /// One side's tree is unverified there, or it does not own the partition.
    Unknown,
}

#[derive(Debug)]
enum PendingStep {
    Nothing,
    Sums(Vec<(Subtree, u64)>),
    Listing(Vec<KeySpan>),
    Keys { spans: Vec<KeySpan>, listed: Vec<SpanListing> },
    Merging,
    Reading,
    Storing(Vec<Bytes>),
}

#[derive(Debug)]
pub struct Exchange {
    k: u8,
    limits: ExchangeLimits,
    /// Depth of the shallower tree.
    bits: u8,
    roots: VecDeque<u32>,
    frontier: BTreeMap<u8, Vec<u32>>,
    spans: BTreeMap<u32, Vec<KeySpan>>,
    span_count: usize,
    /// The partition whose keys are being compared.
    current_partition: u32,
    received: Vec<KeyRecord>,
    wanted: BTreeSet<Bytes>,
    counted_as_repaired: BTreeSet<Bytes>,
    outbox: VecDeque<(Bytes, KeyRecord)>,
    pending: PendingStep,
    compared: BTreeMap<u32, PartitionComparison>,
    stats: ExchangeStats,
}

impl Exchange {
    /// Starts comparing `partitions` of a ring with 2^k partitions. Both sides must own them.
    pub fn new(
        tree: &MerkleTree,
        k: u8,
        partitions: impl IntoIterator<Item = u32>,
        limits: ExchangeLimits,
    ) -> Self {
        let mut compared = BTreeMap::new();
        let mut roots = VecDeque::new();
        for index in partitions {
            if tree.is_verified(Subtree { depth: k, index }) {
                roots.push_back(index);
            } else {
                compared.insert(index, PartitionComparison::Unknown);
            }
        }
        Self {
            k,
            limits: ExchangeLimits { digests: limits.digests.clamp(1, DIGESTS_MAX), ..limits },
            bits: tree.bits(),
            roots,
            frontier: BTreeMap::new(),
            spans: BTreeMap::new(),
            span_count: 0,
            current_partition: 0,
            received: Vec::new(),
            wanted: BTreeSet::new(),
            counted_as_repaired: BTreeSet::new(),
            outbox: VecDeque::new(),
            pending: PendingStep::Nothing,
            compared,
            stats: ExchangeStats::default(),
        }
    }

    pub fn stats(&self) -> ExchangeStats {
        self.stats
    }

    pub fn bucket(&self) -> Option<&Bytes> {
        self.limits.bucket.as_ref()
    }

    pub fn digests(&self) -> usize {
        self.limits.digests
    }

    /// Returns each partition's result so far.
    pub fn compared(&self) -> impl Iterator<Item = (u32, PartitionComparison)> {
        let repaired = matches!(self.pending, PendingStep::Nothing) && self.is_idle();
        self.compared.iter().map(move |(index, compared)| match compared {
            PartitionComparison::Differs if repaired => (*index, PartitionComparison::Equal),
            other => (*index, *other),
        })
    }

    fn is_idle(&self) -> bool {
        self.roots.is_empty()
            && self.frontier.is_empty()
            && self.span_count == 0
            && self.received.is_empty()
            && self.wanted.is_empty()
            && self.outbox.is_empty()
    }

    /// Returns the next step. Report its result before calling this again.
    pub fn next(&mut self, tree: &MerkleTree) -> ExchangeStep {
        if !self.outbox.is_empty() {
            return self.store();
        }
        if !self.received.is_empty() {
            self.pending = PendingStep::Merging;
            return ExchangeStep::Merge {
                partition: self.current_partition,
                sets: std::mem::take(&mut self.received),
            };
        }
        if !self.wanted.is_empty() {
            let mut sort_keys = Vec::new();
            while sort_keys.len() < READS_MAX
                && let Some(sort_key) = self.wanted.pop_first()
            {
                sort_keys.push(sort_key);
            }
            self.pending = PendingStep::Reading;
            return ExchangeStep::Read { partition: self.current_partition, sort_keys };
        }
        self.counted_as_repaired.clear();
        if self.span_count < SPANS_MAX {
            if let Some((depth, nodes)) = self.frontier.pop_last() {
                return self.descend(tree, depth, nodes);
            }
            if !self.roots.is_empty() {
                let count = self.roots.len().min(SUMS_MAX);
                let parents = self.roots.drain(..count).collect();
                return self.request_sums(tree, self.k, 0, parents);
            }
        }
        self.list().unwrap_or_else(|| {
            self.pending = PendingStep::Nothing;
            ExchangeStep::Done
        })
    }

    fn descend(&mut self, tree: &MerkleTree, depth: u8, mut nodes: Vec<u32>) -> ExchangeStep {
        let step = DESCENT_BITS.min(self.bits.saturating_sub(depth));
        let count = nodes.len().min(SUMS_MAX >> step);
        let parents = nodes.split_off(nodes.len() - count);
        if !nodes.is_empty() {
            self.frontier.insert(depth, nodes);
        }
        self.request_sums(tree, depth, step, parents)
    }

    fn request_sums(
        &mut self,
        tree: &MerkleTree,
        depth: u8,
        step: u8,
        parents: Vec<u32>,
    ) -> ExchangeStep {
        let nodes =
            parents.iter().flat_map(|index| Subtree { depth, index: *index }.descendants(step));
        let sums: Vec<(Subtree, u64)> = nodes.map(|node| (node, tree.sum(node))).collect();
        let bytes = sums.iter().map(|(_, sum)| sum.to_le_bytes()).collect();
        self.pending = PendingStep::Sums(sums);
        let request = MerkleRequest::Sums { bits: tree.bits(), depth, step, parents, sums: bytes };
        self.request(None, request)
    }

    fn request(&mut self, partition: Option<u32>, request: MerkleRequest) -> ExchangeStep {
        self.stats.requests += 1;
        ExchangeStep::Request { partition, request }
    }

    fn list(&mut self) -> Option<ExchangeStep> {
        let mut entry = self.spans.first_entry()?;
        let partition = *entry.key();
        let queued = entry.get_mut();
        let spans = queued.split_off(queued.len().saturating_sub(RANGES_MAX));
        if queued.is_empty() {
            entry.remove();
        }
        self.span_count -= spans.len();
        self.current_partition = partition;
        self.pending = PendingStep::Listing(spans.clone());
        Some(ExchangeStep::List { partition, spans })
    }

    fn push_span(&mut self, span: KeySpan) {
        self.span_count += 1;
        self.spans.entry(span.node.ancestor(self.k).index).or_default().push(span);
    }

    /// Takes the listings of the requested spans, in order, and returns the request that compares
    /// them. There may be fewer listings than spans if the limit was reached.
    pub fn on_listed(&mut self, mut listed: Vec<SpanListing>) -> ExchangeStep {
        let PendingStep::Listing(mut spans) =
            std::mem::replace(&mut self.pending, PendingStep::Nothing)
        else {
            return ExchangeStep::Done;
        };
        listed.truncate(spans.len());
        for rest in spans.split_off(listed.len()) {
            self.push_span(rest);
        }
        for (span, listed) in spans.iter_mut().zip(&listed) {
            if let Some(next) = &listed.next {
                let rest = KeySpan { from: next.clone(), ..span.clone() };
                span.to = next.clone();
                self.push_span(rest);
            }
        }
        self.stats.ranges += spans.len() as u64;
        let to_range = |(span, listed): (&KeySpan, &SpanListing)| RangeDigests {
            node: span.node,
            from: span.from.clone(),
            to: span.to.clone(),
            digests: listed.entries.iter().map(|(_, digest)| *digest).collect(),
        };
        let ranges = spans.iter().zip(&listed).map(to_range).collect();
        self.pending = PendingStep::Keys { spans, listed };
        self.request(
            Some(self.current_partition),
            MerkleRequest::Keys { bucket: self.limits.bucket.clone(), ranges },
        )
    }

    /// Handles the peer's reply. If it does not match the request, the exchange must be abandoned.
    pub fn on_reply(&mut self, reply: MerkleReply) -> Result<(), Malformed> {
        match (std::mem::replace(&mut self.pending, PendingStep::Nothing), reply) {
            (PendingStep::Sums(sent_sums), MerkleReply::Sums { bits, verdicts }) => {
                self.apply_verdicts(&sent_sums, bits, &unpack(&verdicts, sent_sums.len())?);
                Ok(())
            }
            (
                PendingStep::Keys { spans, listed },
                MerkleReply::Keys { sets, wanted, resume_at },
            ) => {
                let resume_at = self.requeue_remainder(&spans, resume_at)?;
                self.received = sets;
                self.stats.received += self.received.len() as u64;
                for (range_index, position) in wanted {
                    let entries = listed.get(range_index as usize).map(|listed| &listed.entries);
                    let entry = entries.and_then(|entries| entries.get(position as usize));
                    let (sort_key, _) = entry.ok_or(Malformed("a key that was not listed"))?;
                    if resume_at.as_ref().is_none_or(|(p, at)| (range_index, sort_key) < (*p, at)) {
                        self.wanted.insert(sort_key.clone());
                    }
                }
                Ok(())
            }
            (PendingStep::Storing(sort_keys), MerkleReply::Stored { changed, .. }) => {
                for at in changed {
                    let sort_key = sort_keys
                        .get(at as usize)
                        .ok_or(Malformed("acknowledgement of a record that was not sent"))?;
                    self.stats.repaired +=
                        u64::from(self.counted_as_repaired.insert(sort_key.clone()));
                }
                Ok(())
            }
            _ => Err(Malformed("the response does not match the request")),
        }
    }

    fn apply_verdicts(&mut self, sent_sums: &[(Subtree, u64)], bits: u8, verdicts: &[SumVerdict]) {
        self.bits = self.bits.min(bits.max(self.k));
        for ((node, mine), verdict) in sent_sums.iter().zip(verdicts) {
            let partition = node.ancestor(self.k).index;
            match verdict {
                SumVerdict::Equal => {
                    self.compared.entry(partition).or_insert(PartitionComparison::Equal);
                }
                SumVerdict::Unknown => {
                    self.compared.insert(partition, PartitionComparison::Unknown);
                }
                SumVerdict::Differs | SumVerdict::Empty => {
                    let known =
                        self.compared.entry(partition).or_insert(PartitionComparison::Differs);
                    if *known == PartitionComparison::Equal {
                        *known = PartitionComparison::Differs;
                    }
                    let one_side_empty = *mine == 0 || *verdict == SumVerdict::Empty;
                    if one_side_empty || node.depth >= self.bits {
                        let (from, to) = (Bytes::new(), Bytes::new());
                        self.push_span(KeySpan { node: *node, from, to });
                    } else {
                        self.frontier.entry(node.depth).or_default().push(node.index);
                    }
                }
            }
        }
    }

    /// Requeues the spans that the peer's reply did not cover because it was cut short.
    fn requeue_remainder(
        &mut self,
        spans: &[KeySpan],
        resume_at: Option<(u32, Bytes)>,
    ) -> Result<Option<(u32, Bytes)>, Malformed> {
        let Some((range_index, sort_key)) = resume_at else { return Ok(None) };
        let span = spans
            .get(range_index as usize)
            .ok_or(Malformed("a key range that was not requested"))?;
        let inside = span.node.contains(&sort_key) && (span.to.is_empty() || sort_key < span.to);
        let made_progress = inside && sort_key > span.from;
        if !made_progress && range_index == 0 {
            return Err(Malformed("the response makes no progress"));
        }
        let from = if made_progress { sort_key.clone() } else { span.from.clone() };
        self.push_span(KeySpan { from, ..span.clone() });
        for rest in &spans[range_index as usize + 1..] {
            self.push_span(rest.clone());
        }
        Ok(Some((range_index, sort_key)))
    }

    pub fn on_merged(&mut self, merged: Vec<MergeOutcome>) {
        self.pending = PendingStep::Nothing;
        for MergeOutcome { sort_key, changed, matches_peer } in merged {
            if changed && self.counted_as_repaired.insert(sort_key.clone()) {
                self.stats.repaired += 1;
            }
            if matches_peer {
                self.wanted.remove(&sort_key);
            } else {
                self.wanted.insert(sort_key);
            }
        }
    }

    /// Takes the records of a read step. Missing keys are omitted.
    pub fn on_read(&mut self, records: Vec<(Bytes, KeyRecord)>) {
        self.pending = PendingStep::Nothing;
        self.outbox.extend(records);
    }

    /// Takes back the keys that a read step had no room for. A later one asks for them again.
    pub fn defer_reads(&mut self, sort_keys: &[Bytes]) {
        self.wanted.extend(sort_keys.iter().cloned());
    }

    fn store(&mut self) -> ExchangeStep {
        let (mut sort_keys, mut sets, mut bytes) = (Vec::new(), Vec::new(), 0);
        while let Some((_, record)) = self.outbox.front() {
            if !sets.is_empty() && bytes + record.bytes() > PAGE_BYTES {
                break;
            }
            bytes += record.bytes();
            if let Some((sort_key, record)) = self.outbox.pop_front() {
                sort_keys.push(sort_key);
                sets.push(record);
            }
        }
        self.stats.sent += sets.len() as u64;
        self.pending = PendingStep::Storing(sort_keys);
        self.request(Some(self.current_partition), MerkleRequest::Store { sets })
    }
}
