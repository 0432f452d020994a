//! Tests of issuing and parsing certificates, and of the errors for invalid input.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::*;

/// The first second of 2026.
fn now() -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(1_767_225_600)
}

fn authority() -> Authority {
    Authority::create(&"demo".parse().unwrap(), now(), 3_650 * DAYS).unwrap()
}

fn parse_single(pem: &str) -> Certificate {
    let mut all = Certificate::all_from_pem(pem).unwrap();
    assert_eq!(all.len(), 1);
    all.remove(0)
}

fn is_signed_by(certificate: &Certificate, issuer: &Certificate) -> bool {
    use x509_parser::prelude::{FromDer, X509Certificate};
    let (_, certificate) = X509Certificate::from_der(&certificate.der).unwrap();
    let (_, issuer) = X509Certificate::from_der(&issuer.der).unwrap();
    certificate.verify_signature(Some(issuer.public_key())).is_ok()
}

#[test]
fn node_certificate_has_host_names_and_cluster_uri() {
    let created = authority();
    let loaded = Authority::from_pem(&created.pem().certificate, &created.pem().key).unwrap();
    let cluster = loaded.certificate().cluster().expect("the CA names its cluster");
    assert_eq!(cluster.to_string(), "default/demo");
    let names = ["*.demo-peers.shop.svc", "Node1.example.org.", "10.0.0.7", "[fd00::0:7]"];
    let issued = loaded
        .issue(&CertificateSubject::node(&cluster, names).unwrap(), now(), 90 * DAYS)
        .unwrap();
    let node = parse_single(&issued.certificate);
    let expected = ["*.demo-peers.shop.svc", "node1.example.org", "10.0.0.7", "fd00::7"];
    assert_eq!(node.names[..4], expected);
    assert_eq!(node.names[4..], ["localhost", "127.0.0.1", "::1"]);
    assert_eq!(node.uris, ["kvasir:peer:default/demo"]);
    assert_eq!((node.not_before, node.not_after), (now() - DAYS, now() + 90 * DAYS));
    assert!(!node.is_ca && created.certificate().is_ca);
    assert!(
        is_signed_by(&node, created.certificate())
            && !is_signed_by(&node, authority().certificate())
    );
    assert!(node.matches_key(&issued.key).unwrap());
    assert!(!node.matches_key(&created.pem().key).unwrap());
}

#[test]
fn dates_are_formatted_as_rfc3339() {
    assert_eq!(format_rfc3339(now() + Duration::from_secs(86_399)), "2026-01-01T23:59:59Z");
    assert_eq!(
        format_rfc3339(UNIX_EPOCH + Duration::from_secs(951_782_400)),
        "2000-02-29T00:00:00Z"
    );
}

#[test]
fn user_certificate_allows_only_client_auth() {
    let issued =
        authority().issue(&CertificateSubject::user("shop").unwrap(), now(), DAYS).unwrap();
    let user = parse_single(&issued.certificate);
    assert_eq!(
        (user.uris.as_slice(), user.names.len()),
        (["kvasir:user:shop".to_owned()].as_slice(), 0)
    );
    use x509_parser::prelude::{FromDer, X509Certificate};
    let (_, parsed) = X509Certificate::from_der(&user.der).unwrap();
    let usage = parsed.extended_key_usage().unwrap().unwrap().value;
    assert!(usage.client_auth && !usage.server_auth);
}

#[test]
fn certificate_lifetime_is_capped_by_its_ca() {
    let short = Authority::create(&"demo".parse().unwrap(), now(), 10 * DAYS).unwrap();
    let user = CertificateSubject::user("shop").unwrap();
    let issued = parse_single(&short.issue(&user, now(), 90 * DAYS).unwrap().certificate);
    assert_eq!(issued.not_after, short.certificate().not_after);
    let late = short.issue(&user, now() + 11 * DAYS, DAYS).err().expect("the CA is expired");
    assert!(late.to_string().contains("expired") && late.remedy.contains("kvasir cert ca"));
}

#[test]
fn ca_is_selected_from_bundle_by_key() {
    let (old, new) = (authority(), authority());
    let bundle = format!("{}{}", old.pem().certificate, new.pem().certificate);
    let found = Authority::from_pem(&bundle, &new.pem().key).unwrap();
    assert_eq!(found.certificate(), new.certificate());
    let foreign = Authority::from_pem(&old.pem().certificate, &new.pem().key).err().unwrap();
    assert!(foreign.cause.contains("does not match"), "{foreign}");
    let user = old.issue(&CertificateSubject::user("shop").unwrap(), now(), DAYS).unwrap();
    let no_ca = Authority::from_pem(&user.certificate, &user.key).err().unwrap();
    assert!(no_ca.cause.contains("is not a CA certificate"), "{no_ca}");
}

#[test]
fn keys_in_older_forms_are_read() {
    // The SEC1 keys are from `openssl ecparam -genkey`, the PKCS#1 key from `openssl genrsa
    // -traditional`, and the certificates from `openssl req -x509`.
    let (p256, p384) = (include_str!("tests/sec1.pem"), include_str!("tests/sec1-p384.pem"));
    let rsa = include_str!("tests/pkcs1.pem");
    for bundle_pem in [p256, p384, rsa] {
        let authority = Authority::from_pem(bundle_pem, bundle_pem).unwrap();
        let issued =
            authority.issue(&CertificateSubject::user("shop").unwrap(), now(), DAYS).unwrap();
        assert!(is_signed_by(&parse_single(&issued.certificate), authority.certificate()));
        assert_eq!(authority.certificate().cluster(), None);
    }
}

#[test]
fn invalid_names_lifetimes_and_pem_are_rejected() {
    let cluster: Cluster = "demo".parse().unwrap();
    for name in ["", "https://a", "a:1", "a b", "-a", "a..b", "a.*.b", "10.0.0", "300.1.1.1", "ä"]
    {
        assert!(CertificateSubject::node(&cluster, [name]).is_err(), "{name}");
    }
    for name in ["", "a b", "a/b/c", "/a", "a/", "ä"] {
        assert!(
            name.parse::<Cluster>().is_err() && CertificateSubject::user(name).is_err(),
            "{name}"
        );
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
fn intermediate_ca_is_appended_to_issued_certificates() {
    let (root, key) = (authority(), rcgen::KeyPair::generate().unwrap());
    let issuer = rcgen::Issuer::from_ca_cert_pem(
        &root.pem().certificate,
        key::parse(&root.pem().key).unwrap(),
    )
    .unwrap();
    let mut params = rcgen::CertificateParams::default();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let bundle_pem =
        root.pem().certificate.clone() + &params.signed_by(&key, &issuer).unwrap().pem();
    let intermediate = Authority::from_pem(&bundle_pem, &key.serialize_pem()).unwrap();
    let issued =
        intermediate.issue(&CertificateSubject::user("shop").unwrap(), now(), DAYS).unwrap();
    let [leaf, intermediate_certificate] =
        &Certificate::all_from_pem(&issued.certificate).unwrap()[..]
    else {
        panic!("expected two certificates")
    };
    assert!(
        is_signed_by(leaf, intermediate_certificate)
            && is_signed_by(intermediate_certificate, root.certificate())
    );
}

#[test]
fn file_encodings_are_decoded_or_reported() {
    let ca = authority();
    let IssuedCertificate { certificate, key } = ca.pem();
    let with_bom = format!("\u{feff}{certificate}");
    let utf16: Vec<u8> = with_bom.encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_eq!(pem_text(with_bom.repeat(2).as_bytes()), Ok(certificate.repeat(2)));
    let from_windows =
        pem_text(format!("{with_bom}{key}").replace('\n', "\r\n").as_bytes()).unwrap();
    assert_eq!(
        Authority::from_pem(&from_windows, &from_windows).unwrap().certificate(),
        ca.certificate()
    );
    assert!(pem_text(&utf16).unwrap_err().cause.contains("UTF-16"));
    for der in [&ca.certificate().der, &key::parse(key).unwrap().serialize_der()] {
        assert!(pem_text(der).unwrap_err().cause.contains("DER"));
    }
    assert!(
        check_key(&key.replace("PRIVATE", "ENCRYPTED PRIVATE"))
            .unwrap_err()
            .cause
            .contains("password")
    );
    assert_eq!(check_key(key), Ok(()));
}
