//! Tests of issuing certificates into directories, and of the protection against overwriting files.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use clap::Parser;

use super::*;

#[derive(Parser)]
struct CommandLine {
    #[command(subcommand)]
    command: CertCommand,
}

/// Runs a `kvasir cert` command line, with DIR replaced by `dir`.
fn cert(dir: &Path, line: &str) -> Result<Exit, Failure> {
    let line = format!("cert {line}").replace("DIR", dir.to_str().unwrap());
    let command = CommandLine::try_parse_from(line.split(' ')).unwrap().command;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(run(&command))
}

fn read(dir: &Path, file: &str) -> kvasir_certificates::Certificate {
    let text = std::fs::read_to_string(dir.join(file)).unwrap();
    kvasir_certificates::Certificate::all_from_pem(&text).unwrap().remove(0)
}

#[test]
fn ca_issues_certificates_for_nodes_and_users() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path();
    assert_eq!(cert(dir, "ca --out DIR/ca --cluster shop/demo"), Ok(Exit::Ok));
    let mode = |file: &str| dir.join(file).metadata().unwrap().permissions().mode() & 0o777;
    assert_eq!((mode("ca/ca.key"), mode("ca/ca.crt")), (0o600, 0o644));
    let node = "node --ca-dir DIR/ca --out DIR/node --name n1.example.org --name 10.0.0.7";
    assert_eq!(cert(dir, node), Ok(Exit::Ok));
    assert_eq!(mode("node/tls.key"), 0o600);
    let issued = read(dir, "node/tls.crt");
    assert_eq!(issued.uris, ["kvasir:peer:shop/demo"]);
    assert_eq!(issued.names[..2], ["n1.example.org", "10.0.0.7"]);
    assert_eq!(read(dir, "node/ca.crt"), read(dir, "ca/ca.crt"));
    // Running the command again renews the certificate.
    assert_eq!(cert(dir, node), Ok(Exit::Ok));
    assert_ne!(read(dir, "node/tls.crt"), issued);
    assert_eq!(cert(dir, "client --ca-dir DIR/ca --out DIR/shop --user shop"), Ok(Exit::Ok));
    assert_eq!(read(dir, "shop/tls.crt").uris, ["kvasir:user:shop"]);
    for folder in ["ca", "node", "shop/tls.crt"] {
        assert_eq!(cert(dir, &format!("show DIR/{folder}")), Ok(Exit::Ok), "{folder}");
    }
    std::fs::copy(dir.join("shop/tls.key"), dir.join("node/tls.key")).unwrap();
    assert_eq!(
        cert(dir, "show DIR/node"),
        Ok(Exit::Error),
        "the key belongs to another certificate"
    );
}

#[test]
fn cert_never_overwrites_a_ca_or_another_subject() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path();
    let ca = "ca --out DIR/ca";
    assert_eq!(cert(dir, ca), Ok(Exit::Ok));
    let original = read(dir, "ca/ca.crt");
    let shop = "client --ca-dir DIR/ca --out DIR/shop --user shop";
    assert_eq!(cert(dir, shop), Ok(Exit::Ok));
    for (line, reason) in [
        (ca, "never overwritten"),
        (&shop.replace("user shop", "user other"), "another subject"),
        (&shop.replace("DIR/shop", "DIR/ca"), "the CA key"),
    ] {
        let failure = cert(dir, line).unwrap_err();
        assert!(failure.message.contains(reason) && failure.hint.contains("--out"), "{failure}");
    }
    assert_eq!(read(dir, "ca/ca.crt"), original);
    assert_eq!(read(dir, "shop/tls.crt").uris, ["kvasir:user:shop"]);
    let missing_ca = cert(dir, "node --ca-dir DIR/none --out DIR/n --name a").unwrap_err();
    assert!(missing_ca.hint.contains("kvasir cert ca"), "{missing_ca}");
    assert!(!dir.join("n").exists());
    let not_found = cert(dir, "show word").unwrap_err();
    assert!(not_found.message.contains("not a file, directory or server address"), "{not_found}");
}

#[test]
fn cert_never_overwrites_lone_key_or_added_cas() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path();
    let text = |file: &str| std::fs::read_to_string(dir.join(file)).unwrap();
    for line in ["ca --out DIR/ca", "ca --out DIR/other"] {
        cert(dir, line).unwrap();
    }
    let node = "node --ca-dir DIR/ca --out DIR --name a";
    for (file, from) in [("tls.key", "other/ca.key"), ("ca.crt", "other/ca.crt")] {
        std::fs::write(dir.join(file), text(from)).unwrap();
        assert!(cert(dir, node).unwrap_err().message.contains(file));
        assert_eq!(text(file), text(from));
        std::fs::remove_file(dir.join(file)).unwrap();
    }
    cert(dir, node).unwrap();
    let both = text("ca.crt") + &text("other/ca.crt");
    std::fs::write(dir.join("ca.crt"), &both).unwrap();
    cert(dir, &node.replace("DIR/ca", "DIR/other")).unwrap();
    assert_eq!(text("ca.crt"), both, "issuing from the new CA must keep the old CA trusted");
}
