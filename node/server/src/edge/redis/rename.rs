//! `COPY`, `RENAME` and `RENAMENX`: their arguments and replies. The coordinator runs them.

use bytes::Bytes;
use kvasir_core::redis::CommandError;
use tokio::time::Instant;

use super::codec::RedisReply;
use super::command::{
    bad_key, database, error, is_valid_key, number, syntax_error, value_too_long,
};
use super::output::error_reply;
use super::run::{RedisPort, bucket};
use crate::coordinator::{TransferError, TransferOutcome, TransferRequest};
use crate::edge::admission::weight_of_keys;

/// A database index and a key.
pub(super) type KeyLocation = (u8, Bytes);

/// A parsed `COPY`, `RENAME` or `RENAMENX`.
#[derive(Clone)]
pub(super) struct Transfer {
    pub from: KeyLocation,
    pub to: KeyLocation,
    /// Whether an existing destination is overwritten.
    replaces: bool,
    pub deletes_source: bool,
}

impl Transfer {
    pub fn parse(current_database: u8, args: &[Bytes]) -> Result<Self, RedisReply> {
        let is_command = |name: &[u8]| args[0].eq_ignore_ascii_case(name);
        let mut transfer = Self {
            from: (current_database, args[1].clone()),
            to: (current_database, args[2].clone()),
            replaces: is_command(b"rename"),
            deletes_source: !is_command(b"copy"),
        };
        let mut options = args[3..].iter();
        while let Some(option) = options.next() {
            match &option.to_ascii_uppercase()[..] {
                b"REPLACE" => transfer.replaces = true,
                b"DB" => {
                    transfer.to.0 = options.next().map_or_else(syntax_error, |n| database(n))?
                }
                _ => return syntax_error(),
            }
        }
        match transfer.from == transfer.to && !transfer.deletes_source {
            true => error("ERR source and destination objects are the same"),
            false => Ok(transfer),
        }
    }

    fn reply(&self, outcome: TransferOutcome) -> RedisReply {
        match outcome {
            TransferOutcome::NoSource if self.deletes_source => {
                RedisReply::Error("ERR no such key".to_string())
            }
            _ if self.deletes_source && self.replaces => RedisReply::OK,
            _ => number(outcome == TransferOutcome::Done),
        }
    }
}

impl RedisPort {
    pub(super) async fn transfer(
        &self,
        transfer: &Transfer,
        arrived: Instant,
    ) -> Result<RedisReply, RedisReply> {
        self.check_transfer(transfer).await?;
        self.check_timely(arrived)?;
        let _permit = self.gate.enter(weight_of_keys(2))?;
        let outcome = self.coordinator.transfer(self.transfer_request(transfer)).await;
        Ok(self.transfer_reply(transfer, outcome))
    }

    /// Returns the reply as `Err` if the transfer cannot or need not run.
    pub(super) async fn check_transfer(&self, transfer: &Transfer) -> Result<(), RedisReply> {
        let Transfer { from, to, .. } = transfer;
        for (database, _) in [from, to] {
            self.require_atomic(&self.prepare(*database).await?)?;
        }
        match (is_valid_key(&from.1), is_valid_key(&to.1)) {
            (false, _) => Err(transfer.reply(TransferOutcome::NoSource)),
            (_, false) => Err(bad_key()),
            _ => Ok(()),
        }
    }

    pub(super) fn transfer_request(&self, transfer: &Transfer) -> TransferRequest {
        let Transfer { from, to, replaces, deletes_source } = transfer.clone();
        let (source, destination) = ((bucket(from.0), from.1), (bucket(to.0), to.1));
        TransferRequest { source, destination, replaces, deletes_source, timeout: self.timeout }
    }

    pub(super) fn transfer_reply(
        &self,
        transfer: &Transfer,
        outcome: Result<TransferOutcome, TransferError>,
    ) -> RedisReply {
        match outcome {
            Ok(outcome) => transfer.reply(outcome),
            Err(TransferError::Request(failure)) => failure.into(),
            Err(TransferError::TooLarge(CommandError::ValueTooLarge)) => {
                value_too_long(self.value_max_bytes)
            }
            Err(TransferError::TooLarge(kind)) => error_reply(kind),
            Err(failure @ TransferError::Contended) => {
                RedisReply::Error(format!("TRYAGAIN nothing was stored: {failure}"))
            }
            Err(failure @ (TransferError::SourceDeleted | TransferError::Unfinished(_))) => {
                RedisReply::Error(format!("UNKNOWN {failure}"))
            }
        }
    }
}
