//! Forwarding at feature level 8, whose owners know only absolute deadlines. Relative times are
//! then converted here, by the forwarding node's clock.

use kvasir_core::redis::sorted_set::{MemberFilter, Selection, SortedSetOp};
use kvasir_core::redis::{KeyCommand, KeyOp, OpResult, Output, RedisType};

use crate::coordinator::request::KeyRequest;

pub(super) fn convert_request(mut request: KeyRequest, now_ms: u64) -> KeyRequest {
    if let KeyRequest::Update(update) = &mut request {
        for command in &mut update.commands {
            match &mut command.op {
                op @ (KeyOp::GetTtl | KeyOp::GetSize) => *op = KeyOp::Get,
                // A page with all elements ends a scan at any cursor.
                KeyOp::Scan { kind: RedisType::SortedSet, .. } => {
                    let all = SortedSetOp::Range(Selection::matching(MemberFilter::All));
                    command.op = KeyOp::SortedSet(all.into());
                }
                KeyOp::Scan { kind, .. } | KeyOp::Sample { kind, .. } => {
                    command.op = KeyOp::GetElements(*kind, None)
                }
                op => op.fix_deadline(now_ms),
            }
        }
    }
    request
}

/// Turns the results of a converted request into those of the `original`.
pub(super) fn convert_results(original: &KeyRequest, results: &mut [OpResult], now_ms: u64) {
    for (command, result) in original.commands().iter().zip(results) {
        if command.op == KeyOp::GetTtl && result.is_applied() {
            result.output = Output::TtlMs(result.expires_ms.unwrap_or(0).saturating_sub(now_ms));
        } else if matches!(command.op, KeyOp::Scan { .. }) && result.is_applied() {
            result.output = Output::Page(0, std::mem::take(&mut result.output).into());
        }
    }
}

/// Makes scans end with their first page, since an older node could not continue them.
pub(super) fn scan_everything(commands: &mut [KeyCommand]) {
    for command in commands {
        if let KeyOp::Scan { count, .. } = &mut command.op {
            *count = u64::MAX;
        }
    }
}
