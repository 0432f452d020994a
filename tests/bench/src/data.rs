//! Deterministic keys, values and key distributions, identical for every engine.
//!
//! Key `i` has 16 bytes: a hash of `i`, a zero, and the low seven bytes of `i`. Kvasir reads this
//! as a table key (hash, empty bucket, name), and the other engines as opaque bytes. Ascending
//! numbers therefore give keys in random order. A value is half random bytes and half zeros, as in
//! RocksDB's benchmark.

pub const KEY_BYTES: usize = 16;

pub type Key = [u8; KEY_BYTES];

/// A seeded generator (SplitMix64).
pub struct Rng(u64);

fn mixed(number: u64) -> u64 {
    let mut mixed = number;
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

impl Rng {
    pub fn new(seed: u64) -> Self {
        Self(mixed(seed.wrapping_add(0x9e37_79b9_7f4a_7c15)))
    }

    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        mixed(self.0)
    }

    pub fn below(&mut self, bound: u64) -> u64 {
        ((u128::from(self.next()) * u128::from(bound)) >> 64) as u64
    }

    /// Returns a number in `[0, 1)`.
    pub fn unit(&mut self) -> f64 {
        (self.next() >> 11) as f64 / (1u64 << 53) as f64
    }
}

pub fn key(number: u64) -> Key {
    let mut key = [0; KEY_BYTES];
    key[..8].copy_from_slice(&mixed(number.wrapping_add(0x9e37_79b9_7f4a_7c15)).to_be_bytes());
    key[8..].copy_from_slice(&(number & 0x00ff_ffff_ffff_ffff).to_be_bytes());
    key
}

/// Fixed-length values, sliced from a pregenerated buffer.
pub struct Values {
    bytes: Vec<u8>,
    length: usize,
}

/// The number of offsets at which a value can start.
const OFFSETS: u64 = 4_096;

impl Values {
    pub fn new(length: usize) -> Self {
        let mut rng = Rng::new(7);
        let mut bytes = Vec::new();
        while bytes.len() < length + OFFSETS as usize {
            let random = rng.next().to_be_bytes();
            bytes.extend_from_slice(&random);
            bytes.extend_from_slice(&[0; 8]);
        }
        Self { bytes, length }
    }

    /// Writes the value for `number` into `out`. It starts with that number.
    pub fn fill(&self, number: u64, out: &mut [u8]) {
        let at = (number % OFFSETS) as usize;
        out.copy_from_slice(&self.bytes[at..at + self.length]);
        out[..8].copy_from_slice(&number.to_be_bytes());
    }

    /// Whether `found` is a value written for `number`.
    pub fn is_value_of(&self, number: u64, found: &[u8]) -> bool {
        found.len() == self.length && found[..8] == number.to_be_bytes()
    }

    pub fn bytes(&self) -> usize {
        self.length
    }
}

/// Returns the key number at the start of a value.
pub fn number_of(value: &[u8]) -> u64 {
    value.first_chunk().map_or(u64::MAX, |head| u64::from_be_bytes(*head))
}

#[derive(Debug, Clone, Copy)]
pub enum KeyDistribution {
    Uniform,
    /// A few keys get most of the requests: Zipf with exponent 0.99, as in YCSB (Gray et al. 1994).
    Zipf(Zipf),
}

/// Constants of a Zipf distribution over ranks below `count`.
#[derive(Debug, Clone, Copy)]
pub struct Zipf {
    count: u64,
    alpha: f64,
    zeta: f64,
    eta: f64,
}

const THETA: f64 = 0.99;

impl Zipf {
    /// Sums `count` terms, which takes about 0.1 s for ten million.
    pub fn new(count: u64) -> Self {
        let zeta: f64 = (1..=count).map(|rank| 1.0 / (rank as f64).powf(THETA)).sum();
        let zeta_2 = 1.0 + 0.5f64.powf(THETA);
        let eta = (1.0 - (2.0 / count as f64).powf(1.0 - THETA)) / (1.0 - zeta_2 / zeta);
        Self { count, alpha: 1.0 / (1.0 - THETA), zeta, eta }
    }

    fn rank(&self, rng: &mut Rng) -> u64 {
        let unit = rng.unit();
        let scaled = unit * self.zeta;
        if scaled < 1.0 {
            return 0;
        }
        if scaled < 1.0 + 0.5f64.powf(THETA) {
            return 1;
        }
        let rank = self.count as f64 * (self.eta * unit - self.eta + 1.0).powf(self.alpha);
        (rank as u64).min(self.count - 1)
    }
}

impl KeyDistribution {
    /// Draws a key number below `count`.
    pub fn next(&self, rng: &mut Rng, count: u64) -> u64 {
        match self {
            KeyDistribution::Uniform => rng.below(count),
            // Scatter the ranks, so that hot keys are not adjacent.
            KeyDistribution::Zipf(zipf) => mixed(zipf.rank(rng).wrapping_add(99)) % count,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_distinct_and_values_are_recognized() {
        let mut keys: Vec<Key> = (0..10_000).map(key).collect();
        keys.sort_unstable();
        keys.dedup();
        assert_eq!(keys.len(), 10_000);
        let values = Values::new(200);
        let mut value = vec![0; 200];
        values.fill(77, &mut value);
        assert!(values.is_value_of(77, &value) && !values.is_value_of(78, &value));
        assert!(!values.is_value_of(77, &value[..199]));
    }

    #[test]
    fn zipf_prefers_few_keys_and_uniform_none() {
        let draw = |distribution: KeyDistribution| {
            let (mut rng, mut hits) = (Rng::new(1), vec![0u32; 1_000]);
            for _ in 0..100_000 {
                hits[distribution.next(&mut rng, 1_000) as usize] += 1;
            }
            hits.sort_unstable_by(|a, b| b.cmp(a));
            hits[0]
        };
        assert!(draw(KeyDistribution::Uniform) < 200);
        // The hottest key's probability is 1/zeta(1000, 0.99), about 13 %.
        assert!((11_000..16_000).contains(&draw(KeyDistribution::Zipf(Zipf::new(1_000)))));
    }
}
