//! `COPY`, `RENAME` and `RENAMENX`: their arguments and replies. The coordinator runs them.

use bytes::Bytes;
use kvasir_core::version::Wrong;

use super::codec::Answer;
use super::command::{bad_key, database, error, is_key, number, refused, syntax, value_too_long};
use super::run::{Port, bucket};
use crate::coordinator::{Coordinator, TransferError, TransferOutcome, TransferRequest};
use crate::edge::admission::several;

/// A key with its database.
pub(super) type Place = (u8, Bytes);

/// One of the three commands.
pub(super) struct Transfer {
    pub from: Place,
    pub to: Place,
    /// Whether an existing destination is overwritten.
    replaces: bool,
    pub deletes_source: bool,
}

impl Transfer {
    pub fn parse(own: u8, args: &[Bytes]) -> Result<Self, Answer> {
        let is = |name: &[u8]| args[0].eq_ignore_ascii_case(name);
        let mut transfer = Self {
            from: (own, args[1].clone()),
            to: (own, args[2].clone()),
            replaces: is(b"rename"),
            deletes_source: !is(b"copy"),
        };
        let mut options = args[3..].iter();
        while let Some(option) = options.next() {
            match &option.to_ascii_uppercase()[..] {
                b"REPLACE" => transfer.replaces = true,
                b"DB" => transfer.to.0 = options.next().map_or_else(syntax, |n| database(n))?,
                _ => return syntax(),
            }
        }
        match transfer.from == transfer.to && !transfer.deletes_source {
            true => error("ERR source and destination objects are the same"),
            false => Ok(transfer),
        }
    }

    fn answer(&self, outcome: TransferOutcome) -> Answer {
        match outcome {
            TransferOutcome::NoSource if self.deletes_source => {
                Answer::Error("ERR no such key".to_string())
            }
            _ if self.deletes_source && self.replaces => Answer::OK,
            _ => number(outcome == TransferOutcome::Done),
        }
    }
}

impl<C: Coordinator + 'static> Port<C> {
    pub(super) async fn transfer(&self, transfer: &Transfer) -> Result<Answer, Answer> {
        let Transfer { from, to, replaces, deletes_source } = transfer;
        for (database, _) in [from, to] {
            self.prepare(*database).await?;
            self.needs_atomic(&bucket(*database))?;
        }
        if !is_key(&from.1) {
            return Ok(transfer.answer(TransferOutcome::NoSource));
        } else if !is_key(&to.1) {
            return Err(bad_key());
        }
        let _permit = self.gate.enter(several(2))?;
        let request = TransferRequest {
            source: (bucket(from.0), from.1.clone()),
            destination: (bucket(to.0), to.1.clone()),
            replaces: *replaces,
            deletes_source: *deletes_source,
            value_max_bytes: self.value_max_bytes,
            timeout: self.timeout,
        };
        match self.coordinator.transfer(request).await {
            Ok(outcome) => Ok(transfer.answer(outcome)),
            Err(TransferError::Request(failure)) => Err(failure.into()),
            Err(TransferError::TooLarge(Wrong::Length)) => {
                Err(value_too_long(self.value_max_bytes))
            }
            Err(TransferError::TooLarge(wrong)) => Err(refused(wrong)),
            Err(failure @ TransferError::Contended) => {
                error(&format!("TRYAGAIN nothing was stored: {failure}"))
            }
            Err(failure @ (TransferError::SourceDeleted | TransferError::Unfinished(_))) => {
                error(&format!("UNKNOWN {failure}"))
            }
        }
    }
}
