//! Decides when a node's subscribers may have missed messages that were published on one peer: when
//! the peer says so, and when it can no longer say. Each function returns whether they may have.

use std::time::Duration;

use tokio::time::Instant;

use crate::peer::pubsub::LossReport;

/// How long after a first failed check a peer counts as unreachable.
const FAILING_MAX: Duration = Duration::from_secs(2);
/// An unreachable peer may still be publishing, so subscribers are told again at this interval.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Process {
    #[default]
    Unknown,
    /// It may lose messages.
    Running,
    /// Nothing listens at its address, and the subscribers know.
    Crashed,
    /// It has made its final report.
    Finished,
}

/// What is known about a peer that did not answer a check.
#[derive(Debug, Clone, Copy)]
pub(super) struct FailedCheck {
    /// Its address refuses connections.
    pub is_refused: bool,
    /// Its boot nonce, if gossip says that it is up.
    pub up_as: Option<u64>,
}

#[derive(Debug, Default)]
pub(super) struct Continuity {
    process: Process,
    last: Option<LossReport>,
    /// From when a failed check counts as a loss.
    due: Option<Instant>,
}

impl Continuity {
    /// Reports of one boot may arrive in any order.
    pub fn on_report(&mut self, mut report: LossReport) -> bool {
        let is_lost = match self.last.filter(|last| last.boot_nonce == report.boot_nonce) {
            Some(last) => {
                report.last_loss = report.last_loss.max(last.last_loss);
                report.is_final |= last.is_final;
                report.last_loss > last.last_loss
            }
            None => match self.process {
                Process::Unknown => report.last_loss > 0,
                Process::Running => true,
                // A process in between may have published while it was cut off.
                Process::Crashed | Process::Finished => {
                    report.last_loss > 0 || report.boot > self.last.map_or(0, |last| last.boot) + 1
                }
            },
        };
        self.process = if report.is_final { Process::Finished } else { Process::Running };
        (self.last, self.due) = (Some(report), None);
        is_lost
    }

    pub fn on_failure(&mut self, check: FailedCheck, now: Instant) -> bool {
        let last_boot = self.last.map(|last| last.boot_nonce);
        let has_ended = match self.process {
            Process::Finished => check.up_as.is_none() || check.up_as == last_boot,
            Process::Crashed => check.up_as.is_none(),
            Process::Unknown | Process::Running => false,
        };
        if has_ended {
            self.due = None;
            return false;
        }
        if check.is_refused && self.process != Process::Crashed {
            self.due = Some(now + REPEAT_INTERVAL);
            return std::mem::replace(&mut self.process, Process::Crashed) == Process::Running;
        }
        let wait = if check.up_as.is_some() { FAILING_MAX } else { REPEAT_INTERVAL };
        let is_due = now >= *self.due.get_or_insert(now + wait);
        if is_due {
            self.due = Some(now + REPEAT_INTERVAL);
        }
        if self.process == Process::Unknown || (is_due && !check.is_refused) {
            self.process = Process::Running;
        }
        is_due
    }

    /// The peer is down and no member, so it will not be checked again. One that has crashed may have
    /// run again while it was cut off.
    pub fn on_departure(&mut self) -> bool {
        matches!(std::mem::take(self).process, Process::Running | Process::Crashed)
    }

    /// Whether the peer has ever been able to publish, as far as this node knows.
    pub fn is_tracked(&self) -> bool {
        self.process != Process::Unknown
    }

    /// Nothing is checked while there are no subscribers, so only gossip tells that a peer runs
    /// again. `up_as` is as in [`FailedCheck`].
    pub fn on_idle(&mut self, up_as: Option<u64>) {
        if up_as.is_some_and(|boot| Some(boot) != self.last.map(|last| last.boot_nonce)) {
            self.process = Process::Unknown;
        }
        self.due = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SILENT: FailedCheck = FailedCheck { is_refused: false, up_as: Some(1) };
    const DOWN: FailedCheck = FailedCheck { is_refused: false, up_as: None };
    const REFUSED: FailedCheck = FailedCheck { is_refused: true, up_as: Some(1) };

    fn report(boot_nonce: u64, last_loss: u64) -> LossReport {
        LossReport { boot: boot_nonce, boot_nonce, last_loss, is_final: false }
    }

    fn running() -> Continuity {
        let mut continuity = Continuity::default();
        assert!(!continuity.on_report(report(1, 0)));
        continuity
    }

    #[test]
    fn each_loss_and_each_unannounced_restart_counts_once() {
        let mut peer = running();
        let reports = [(1, 0), (1, 7), (1, 0), (1, 7), (2, 0), (2, 0)];
        let lost = reports.map(|(boot, loss)| peer.on_report(report(boot, loss)));
        assert_eq!(lost, [false, true, false, false, true, false]);
    }

    #[test]
    fn silence_counts_after_a_while_and_then_at_intervals() {
        let (mut peer, now) = (running(), Instant::now());
        let checks = [(SILENT, 0), (SILENT, 1), (SILENT, 2), (DOWN, 61), (DOWN, 62)];
        let lost = checks.map(|(check, at)| peer.on_failure(check, now + Duration::from_secs(at)));
        assert_eq!(lost, [false, false, true, false, true]);
    }

    #[test]
    fn crash_counts_once_but_a_firewall_repeatedly() {
        let (mut peer, now) = (running(), Instant::now());
        assert!(peer.on_failure(REFUSED, now));
        assert!(!peer.on_failure(REFUSED, now + FAILING_MAX));
        assert!(peer.on_failure(REFUSED, now + REPEAT_INTERVAL), "others still reach it");
        assert!(!peer.on_failure(DOWN, now + 9 * REPEAT_INTERVAL));
        assert!(!peer.on_report(report(2, 0)));
    }

    #[test]
    fn orderly_restart_is_no_loss_unless_the_new_process_is_unreachable() {
        let (mut peer, now) = (running(), Instant::now());
        assert!(!peer.on_report(LossReport { is_final: true, ..report(1, 0) }));
        assert!(!peer.on_report(report(1, 0)), "a late reply");
        assert!([SILENT, REFUSED, DOWN].iter().all(|check| !peer.on_failure(*check, now)));
        let restarted = FailedCheck { up_as: Some(2), ..SILENT };
        assert!(!peer.on_failure(restarted, now));
        assert!(peer.on_failure(restarted, now + FAILING_MAX));
    }
}
