//! What is issued is what was asked for, and what cannot be issued is refused with a way out.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::*;

/// The first second of 2026.
fn now() -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(1_767_225_600)
}

fn authority() -> Authority {
    Authority::create(&"demo".parse().unwrap(), now(), 3_650 * DAYS).unwrap()
}

fn only(pem: &str) -> Certificate {
    let mut all = Certificate::all_from_pem(pem).unwrap();
    assert_eq!(all.len(), 1);
    all.remove(0)
}

/// Verifies the signature of the one by the key of the other.
fn signed_by(certificate: &Certificate, issuer: &Certificate) -> bool {
    use x509_parser::prelude::{FromDer, X509Certificate};
    let (_, certificate) = X509Certificate::from_der(&certificate.der).unwrap();
    let (_, issuer) = X509Certificate::from_der(&issuer.der).unwrap();
    certificate.verify_signature(Some(issuer.public_key())).is_ok()
}

#[test]
fn a_node_bears_its_names_and_those_of_its_cluster() {
    let made = authority();
    let loaded = Authority::from_pem(&made.pem().certificate, &made.pem().key).unwrap();
    let cluster = loaded.certificate().cluster().expect("the CA names its cluster");
    assert_eq!(cluster.to_string(), "default/demo");
    let names = ["*.demo-peers.shop.svc", "Node1.example.org.", "10.0.0.7", "[fd00::0:7]"];
    let issued = loaded.issue(&Holder::node(&cluster, names).unwrap(), now(), 90 * DAYS).unwrap();
    let node = only(&issued.certificate);
    let expected = ["*.demo-peers.shop.svc", "node1.example.org", "10.0.0.7", "fd00::7"];
    assert_eq!(node.names[..4], expected);
    assert_eq!(node.names[4..], ["localhost", "127.0.0.1", "::1"]);
    assert_eq!(node.uris, ["kvasir:peer:default/demo"]);
    assert_eq!((node.not_before, node.not_after), (now() - DAYS, now() + 90 * DAYS));
    assert!(!node.is_ca && made.certificate().is_ca);
    assert!(signed_by(&node, made.certificate()) && !signed_by(&node, authority().certificate()));
    assert!(node.matches_key(&issued.key).unwrap());
    assert!(!node.matches_key(&made.pem().key).unwrap());
}

#[test]
fn a_moment_is_written_as_programs_read_it() {
    assert_eq!(date(now() + Duration::from_secs(86_399)), "2026-01-01T23:59:59Z");
    assert_eq!(date(UNIX_EPOCH + Duration::from_secs(951_782_400)), "2000-02-29T00:00:00Z");
}

#[test]
fn a_user_is_no_server() {
    let issued = authority().issue(&Holder::user("shop").unwrap(), now(), DAYS).unwrap();
    let user = only(&issued.certificate);
    assert_eq!(
        (user.uris.as_slice(), user.names.len()),
        (["kvasir:user:shop".to_owned()].as_slice(), 0)
    );
    use x509_parser::prelude::{FromDer, X509Certificate};
    let (_, read) = X509Certificate::from_der(&user.der).unwrap();
    let usage = read.extended_key_usage().unwrap().unwrap().value;
    assert!(usage.client_auth && !usage.server_auth);
}

#[test]
fn nothing_outlives_its_ca() {
    let short = Authority::create(&"demo".parse().unwrap(), now(), 10 * DAYS).unwrap();
    let user = Holder::user("shop").unwrap();
    let issued = only(&short.issue(&user, now(), 90 * DAYS).unwrap().certificate);
    assert_eq!(issued.not_after, short.certificate().not_after);
    let late = short.issue(&user, now() + 11 * DAYS, DAYS).err().expect("the CA is expired");
    assert!(late.to_string().contains("expired") && late.remedy.contains("kvasir cert ca"));
}

#[test]
fn a_ca_is_found_by_its_key_among_those_that_are_trusted() {
    let (old, new) = (authority(), authority());
    let bundle = format!("{}{}", old.pem().certificate, new.pem().certificate);
    let found = Authority::from_pem(&bundle, &new.pem().key).unwrap();
    assert_eq!(found.certificate(), new.certificate());
    let foreign = Authority::from_pem(&old.pem().certificate, &new.pem().key).err().unwrap();
    assert!(foreign.cause.contains("does not match"), "{foreign}");
    let user = old.issue(&Holder::user("shop").unwrap(), now(), DAYS).unwrap();
    let no_ca = Authority::from_pem(&user.certificate, &user.key).err().unwrap();
    assert!(no_ca.cause.contains("is not a CA certificate"), "{no_ca}");
}

#[test]
fn keys_in_older_forms_are_read() {
    // Made by `openssl ecparam -name prime256v1 -genkey` and `openssl req -x509`, `openssl genrsa -traditional`.
    let elliptic = include_str!("tests/sec1.pem");
    let rsa = include_str!("tests/pkcs1.pem");
    for both in [elliptic, rsa] {
        let authority = Authority::from_pem(both, both).unwrap();
        let issued = authority.issue(&Holder::user("shop").unwrap(), now(), DAYS).unwrap();
        assert!(signed_by(&only(&issued.certificate), authority.certificate()));
        assert_eq!(authority.certificate().cluster(), None);
    }
}

#[test]
fn what_makes_no_sense_is_refused() {
    let cluster: Cluster = "demo".parse().unwrap();
    for name in ["", "https://a", "a:1", "a b", "-a", "a..b", "a.*.b", "10.0.0", "300.1.1.1", "ä"]
    {
        assert!(Holder::node(&cluster, [name]).is_err(), "{name}");
    }
    for name in ["", "a b", "a/b/c", "/a", "a/", "ä"] {
        assert!(name.parse::<Cluster>().is_err() && Holder::user(name).is_err(), "{name}");
    }
    for days in [0, 100_000] {
        assert!(Authority::create(&cluster, now(), days * DAYS).is_err(), "{days}");
    }
    for text in ["", "hello", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"] {
        assert!(Certificate::all_from_pem(text).is_err(), "{text}");
        assert!(authority().certificate().matches_key(text).is_err(), "{text}");
    }
}

#[test]
fn an_intermediate_ca_is_written_behind_what_it_issues() {
    let (root, key) = (authority(), rcgen::KeyPair::generate().unwrap());
    let issuer = rcgen::Issuer::from_ca_cert_pem(
        &root.pem().certificate,
        key::read(&root.pem().key).unwrap(),
    )
    .unwrap();
    let mut wanted = rcgen::CertificateParams::default();
    wanted.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let both = root.pem().certificate.clone() + &wanted.signed_by(&key, &issuer).unwrap().pem();
    let intermediate = Authority::from_pem(&both, &key.serialize_pem()).unwrap();
    let issued = intermediate.issue(&Holder::user("shop").unwrap(), now(), DAYS).unwrap();
    let [leaf, between] = &Certificate::all_from_pem(&issued.certificate).unwrap()[..] else {
        panic!("not two")
    };
    assert!(signed_by(leaf, between) && signed_by(between, root.certificate()));
}

#[test]
fn other_forms_of_files_are_read_or_named() {
    let ca = authority();
    let Issued { certificate, key } = ca.pem();
    let marked = format!("\u{feff}{certificate}");
    let wide: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_eq!(pem_text(marked.repeat(2).as_bytes()), Ok(certificate.repeat(2)));
    assert_eq!(pem_text(&wide).as_ref(), Ok(certificate));
    assert!(pem_text(&ca.certificate().der).unwrap_err().cause.contains("DER"));
    assert!(
        check_key(&key.replace("PRIVATE", "ENCRYPTED PRIVATE"))
            .unwrap_err()
            .cause
            .contains("password")
    );
    assert_eq!(check_key(key), Ok(()));
}
