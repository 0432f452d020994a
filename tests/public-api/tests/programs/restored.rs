//! Uses items of earlier versions that 0.8 lacked. Never edit this file.

use kvasir_client::Broken::{NotSent, Sent, Untrusted};
use kvasir_client::Distrust::{
    CertificateRefused, CertificateWanted, Expired, NotYetValid, PlainOnly, TlsOnly, UnknownCa,
    WrongName,
};
use kvasir_client::Unusable::{Authorities, Certificate, Key, Mismatch, Name, Other};
use kvasir_core::quorum::level::Level::{
    All, EachQuorum, Exactly, LocalOne, LocalQuorum, One, Quorum,
};
use kvasir_core::quorum::{Level, LevelError};
use kvasir_operator::crd;

fn levels(it: &crd::Replication) -> [Result<Level, LevelError>; 2] {
    [it.read_level(), it.write_level()]
}

const _: bool = Quorum.adds_up();
const _: u64 = kvasir_storage::compaction::pace::PIECE_BYTES;

fn bytes_between(
    it: &kvasir_storage::table::Table,
) -> Result<u64, kvasir_storage::table::TableError> {
    it.bytes_between(b"a", b"z")
}

fn definition() -> (Option<String>, Result<String, serde_yaml::ser::Error>) {
    (crd::crd().metadata.name, crd::crd_yaml())
}
