//! Network fault injection for local clusters.
//!
//! `kvasir dev` cuts and slows the links between its nodes by sending each node rules for its
//! outgoing frames. The rules arrive only on the node's standard input, never through a port, so a
//! standalone node cannot receive any. Without rules, a frame costs one atomic load.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use kvasir_core::id::NodeId;

use crate::config::fault_injection::{DELAY_MAX_MS, FaultRules};
use crate::world::FrameAction;

/// The current fault rules, shared by the threads of a node.
#[derive(Debug, Clone, Default)]
pub struct Faults(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    active: AtomicBool,
    rules: RwLock<FaultRules>,
}

impl Faults {
    /// Replaces the rules with those in one line of JSON. An invalid line leaves them unchanged.
    pub fn set_rules(&self, line: &str) -> Result<(), String> {
        let rules: FaultRules = serde_json::from_str(line).map_err(|error| error.to_string())?;
        if rules.delay_ms > DELAY_MAX_MS {
            return Err(format!(
                "a delay of {} ms exceeds the limit of {DELAY_MAX_MS}",
                rules.delay_ms
            ));
        }
        let active = rules != FaultRules::default();
        *self.0.rules.write().unwrap_or_else(PoisonError::into_inner) = rules;
        self.0.active.store(active, Ordering::Release);
        Ok(())
    }

    pub fn frame_action(&self, to: NodeId) -> FrameAction {
        if !self.0.active.load(Ordering::Acquire) {
            return FrameAction::Deliver;
        }
        let rules = self.0.rules.read().unwrap_or_else(PoisonError::into_inner);
        match rules.delay_ms {
            _ if rules.cut.contains(&to) => FrameAction::Drop,
            0 => FrameAction::Deliver,
            delay_ms => FrameAction::Delay(Duration::from_millis(delay_ms)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn node(byte: u8) -> NodeId {
        NodeId::from_bytes([byte; 16])
    }

    #[test]
    fn fault_rules_are_replaced_only_by_valid_input() {
        let faults = Faults::default();
        assert_eq!(faults.frame_action(node(1)), FrameAction::Deliver);
        let rules = FaultRules { cut: BTreeSet::from([node(1)]), delay_ms: 20 };
        faults.set_rules(&serde_json::to_string(&rules).unwrap()).unwrap();
        let delayed = FrameAction::Delay(Duration::from_millis(20));
        let expect_both = || {
            assert_eq!(
                (faults.frame_action(node(1)), faults.frame_action(node(2))),
                (FrameAction::Drop, delayed)
            );
        };
        expect_both();
        for invalid in ["", "x", "7", "{\"cut\":[1]}", "{\"lose\":1}", "{\"delayMs\":10001}"] {
            assert!(faults.set_rules(invalid).is_err(), "{invalid}");
            expect_both();
        }
        faults.set_rules("{}").unwrap();
        assert_eq!(faults.frame_action(node(1)), FrameAction::Deliver);
    }
}
