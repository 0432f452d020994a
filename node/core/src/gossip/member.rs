//! A node's record of one member: its last heartbeat and its status.

use std::sync::Arc;

use crate::gossip::config::GossipConfig;
use crate::gossip::message::{HeartbeatState, MemberEntry};
use crate::gossip::pending_probes::PROBE_TIMEOUT_INTERVALS;
use crate::gossip::phi_accrual::ArrivalWindow;
use crate::gossip::profile::{Profile, ProfileTag};
use crate::gossip::view::MemberStatus;

/// Superseded profile tags remembered per member, so that their profiles are not requested again.
pub(super) const RETIRED_TAGS_MAX: usize = 4;

/// A process that claims an older boot number of a node: either a late message or a cloned volume.
#[derive(Debug, Clone, Copy)]
pub(super) struct StaleProcess {
    pub process: (u64, u64),
    pub counter: u64,
    pub first_ms: u64,
}

#[derive(Debug)]
pub(super) struct Member {
    pub profile: Arc<Profile>,
    pub tag: ProfileTag,
    pub heartbeat: HeartbeatState,
    pub arrivals: ArrivalWindow,
    pub status: MemberStatus,
    pub since_ms: u64,
    /// When the member joined or its profile or status last changed, on the failure detector's
    /// clock.
    pub changed_ms: u64,
    /// When probing began, on the detector clock. `None` while heartbeats arrive.
    pub probed_ms: Option<u64>,
    pub retired_tags: Vec<ProfileTag>,
    pub stale_process: Option<StaleProcess>,
    /// The member's highest known rollback mark, cached for comparison with every heartbeat.
    pub remembered_mark: u64,
    /// Ensures that a cloned volume is reported once per boot of the member.
    pub clone_reported: bool,
    /// When a second process with this ID was last heard, on the detector clock, and the peer
    /// addresses of both.
    pub clone_heard: Option<(u64, [String; 2])>,
    /// Ensures that a mark below the remembered one is reported once per boot of the member.
    pub rollback_reported: bool,
}

impl Member {
    /// `detector_ms` is the failure detector's clock, and `now_ms` the caller's.
    pub fn new(
        entry: MemberEntry,
        tag: ProfileTag,
        detector_ms: u64,
        now_ms: u64,
        interval_ms: u64,
    ) -> Self {
        let status = if entry.heartbeat.leaving { MemberStatus::Down } else { MemberStatus::Alive };
        Self {
            profile: entry.profile,
            tag,
            heartbeat: entry.heartbeat,
            arrivals: ArrivalWindow::new(detector_ms, interval_ms),
            status,
            since_ms: now_ms,
            changed_ms: detector_ms,
            probed_ms: None,
            retired_tags: Vec::new(),
            stale_process: None,
            remembered_mark: 0,
            clone_reported: false,
            clone_heard: None,
            rollback_reported: false,
        }
    }

    /// Returns the member's status. Silence makes it a suspect; it is marked down only after probes
    /// also go unanswered.
    pub fn assess(&self, detector_ms: u64, config: &GossipConfig, pause_ms: u64) -> MemberStatus {
        // Only a heartbeat revives a member that is down, even if `pause_ms` has grown since.
        if self.heartbeat.leaving || self.status == MemberStatus::Down {
            return MemberStatus::Down;
        }
        let phi = self.arrivals.phi(detector_ms, config, pause_ms);
        let timeout_ms = PROBE_TIMEOUT_INTERVALS * config.interval_ms;
        let timed_out = |since: u64| detector_ms.saturating_sub(since) >= timeout_ms;
        if phi >= config.phi_down && self.probed_ms.is_some_and(timed_out) {
            MemberStatus::Down
        } else if phi >= config.phi_suspect {
            MemberStatus::Suspect
        } else {
            MemberStatus::Alive
        }
    }

    /// Records a heartbeat of the same process. The caller has checked that it is newer.
    pub fn advance(&mut self, heartbeat: HeartbeatState, detector_ms: u64) {
        self.arrivals.record(detector_ms, self.status.is_up());
        self.probed_ms = None;
        self.heartbeat = heartbeat;
    }

    /// Returns the (boot, nonce) pair that identifies the member's process.
    pub fn process(&self) -> (u64, u64) {
        (self.profile.boot, self.profile.nonce)
    }
}
