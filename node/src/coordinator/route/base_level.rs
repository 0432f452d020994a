//! Forwarding at feature level 8, whose owners know only absolute deadlines. Relative times are
//! then converted here, by the forwarding node's clock.

use kvasir_core::redis::{KeyOp, OpResult, Output};

use crate::coordinator::request::KeyRequest;

pub(super) fn convert_request(mut request: KeyRequest, now_ms: u64) -> KeyRequest {
    if let KeyRequest::Update(update) = &mut request {
        for command in &mut update.commands {
            match &mut command.op {
                op @ (KeyOp::GetTtl | KeyOp::GetSize) => *op = KeyOp::Get,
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
        }
    }
}
