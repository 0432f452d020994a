//! Decides a client's next step, as a pure function of a seed and the causal context tokens
//! received so far.

use std::collections::BTreeMap;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

/// The shape of a load. All bounds are counts, so that the load always ends.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Seed of every choice.
    pub seed: u64,
    /// Client sessions, at most 10,000.
    pub clients: u32,
    /// Operations per session.
    pub operations: u32,
    /// Distinct keys.
    pub keys: u32,
    /// Share of reads in percent.
    pub read_percent: u32,
    /// Share of deletes in percent.
    pub delete_percent: u32,
    /// The percentage of writes that carry the client's last token for the key.
    pub token_percent: u32,
    /// Bytes added to each value.
    pub padding: usize,
}

/// The next operation of a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Get(String),
    /// Write the key, with a token or blind.
    Put(String, Option<String>),
    /// Delete the key, with a token or blind.
    Delete(String, Option<String>),
}

/// One client's random generator and the last token that it received for each key.
#[derive(Debug)]
pub struct Session {
    plan: Plan,
    rng: SmallRng,
    remaining: u32,
    tokens: BTreeMap<String, String>,
}

impl Session {
    pub fn new(plan: &Plan, client: u32) -> Self {
        let seed = plan.seed ^ (u64::from(client) + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        Self {
            plan: plan.clone(),
            rng: SmallRng::seed_from_u64(seed),
            remaining: plan.operations,
            tokens: BTreeMap::new(),
        }
    }

    /// Returns the next operation, or `None` when the session is finished.
    pub fn next_step(&mut self) -> Option<Step> {
        self.remaining = self.remaining.checked_sub(1)?;
        let key = format!("key-{}", self.rng.random_range(0..self.plan.keys.max(1)));
        let roll = self.rng.random_range(0..100);
        let with_token = self.rng.random_range(0..100) < self.plan.token_percent;
        if roll < self.plan.read_percent {
            return Some(Step::Get(key));
        }
        let token = if with_token { self.tokens.get(&key).cloned() } else { None };
        if roll < self.plan.read_percent + self.plan.delete_percent {
            return Some(Step::Delete(key, token));
        }
        Some(Step::Put(key, token))
    }

    /// Draws a number below `bound`, to pick a server or a think time.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.rng.random_range(0..bound.max(1))
    }

    pub fn remember_token(&mut self, key: &str, token: Option<&str>) {
        if let Some(token) = token {
            self.tokens.insert(key.to_string(), token.to_string());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn session_is_deterministic_and_finite() {
        let plan = Plan {
            seed: 1,
            clients: 1,
            operations: 50,
            keys: 3,
            read_percent: 40,
            delete_percent: 10,
            token_percent: 50,
            padding: 0,
        };
        let steps = |client| {
            let mut session = Session::new(&plan, client);
            session.remember_token("key-1", Some("t"));
            std::iter::from_fn(|| session.next_step()).collect::<Vec<_>>()
        };
        assert_eq!(steps(0), steps(0));
        assert_ne!(steps(0), steps(1));
        assert_eq!(steps(0).len(), 50);
        assert!(steps(0).iter().any(|s| matches!(s, Step::Put(_, Some(_)))));
    }
}
