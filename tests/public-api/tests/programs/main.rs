//! Programs that use the public items of the client, the storage engine and the CRD types, as
//! earlier versions had them. They are only type-checked.
//!
//! If one stops compiling, so do the programs of users: change the library, never the program. To
//! guard the items of a later version, add files.

use std::fs;
use std::path::Path;
use std::process::Command;

use sha2::{Digest, Sha256};

#[rustfmt::skip]
#[allow(warnings, unused, clippy::all, clippy::pedantic, clippy::restriction)]
mod v0_8 {
    mod client;
    mod crd;
    mod storage;
}

#[rustfmt::skip]
#[allow(warnings, unused, clippy::all, clippy::pedantic, clippy::restriction)]
mod restored;

/// Each program, with the start of its SHA-256.
const CHECKSUMS: &[(&str, &str)] = &[
    ("v0_8/client.rs", "28736acd9848d303"),
    ("v0_8/crd.rs", "b95e28d42b95bbef"),
    ("v0_8/storage.rs", "38f01dcc44359dda"),
    ("restored.rs", "fa077bfcec3073a1"),
];

#[test]
fn programs_are_never_edited() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/programs");
    for (file, expected) in CHECKSUMS {
        let digest = Sha256::digest(fs::read(folder.join(file)).unwrap());
        let found = String::from_iter(digest.iter().take(8).map(|byte| format!("{byte:02x}")));
        assert_eq!(found, *expected, "{file} was edited: revert it, and change the library");
    }
}

/// The operator depends on the client by its current path, so both paths must fit in one program.
#[test]
fn client_resolves_at_its_former_path() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap();
    let (client, operator) = (root.join("node/client"), root.join("operator"));
    let manifest = format!(
        "[workspace]\n[package]\nname = 'program'\nedition = '2024'\n[lib]\npath = 'lib.rs'\n\
         [dependencies]\nkvasir-client.path = {client:?}\nkvasir-operator.path = {operator:?}\n"
    );
    let program = tempfile::tempdir().unwrap();
    fs::write(program.path().join("Cargo.toml"), manifest).unwrap();
    fs::write(program.path().join("lib.rs"), "").unwrap();
    fs::copy(root.join("Cargo.lock"), program.path().join("Cargo.lock")).unwrap();
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--offline", "--manifest-path"])
        .arg(program.path().join("Cargo.toml"))
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
