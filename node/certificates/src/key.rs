//! Parsing private keys: PKCS#8, and the older SEC1 and PKCS#1 formats that openssl and
//! cert-manager write.

use rcgen::KeyPair;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};

use crate::error::CertificateError;

/// DER-encoded PKCS#8 algorithm identifiers: elliptic curve keys by curve, and RSA.
const P256: &[u8] = &[
    0x30, 0x13, 0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01, 0x06, 0x08, 0x2a, 0x86, 0x48,
    0xce, 0x3d, 0x03, 0x01, 0x07,
];
const P384: &[u8] = &[
    0x30, 0x10, 0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01, 0x06, 0x05, 0x2b, 0x81, 0x04,
    0x00, 0x22,
];
const RSA: &[u8] =
    &[0x30, 0x0d, 0x06, 0x09, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01, 0x01, 0x05, 0x00];

/// Checks that a PEM text contains an unencrypted private key with a supported algorithm.
pub fn check_key(pem: &str) -> Result<(), CertificateError> {
    parse(pem).map(drop)
}

/// Parses the first private key in a PEM text.
pub fn parse(pem: &str) -> Result<KeyPair, CertificateError> {
    let remedy = "use a PEM file with a P-256, P-384, Ed25519 or RSA key and no password";
    if pem.contains("BEGIN ENCRYPTED PRIVATE KEY") || pem.contains("Proc-Type: 4,ENCRYPTED") {
        let remedy = "decrypt it with `openssl pkey -in FILE -out NEW_FILE`";
        return Err(CertificateError::new("the private key is encrypted with a password", remedy));
    }
    let key = PrivateKeyDer::from_pem_slice(pem.as_bytes())
        .map_err(|_| CertificateError::new("the file contains no private key", remedy))?;
    let candidates = match &key {
        PrivateKeyDer::Sec1(old) => [P256, P384]
            .iter()
            .map(|algorithm| wrap_pkcs8(algorithm, old.secret_sec1_der()))
            .collect(),
        PrivateKeyDer::Pkcs1(old) => vec![wrap_pkcs8(RSA, old.secret_pkcs1_der())],
        new => vec![new.secret_der().to_vec()],
    };
    let parse_der = |der: Vec<u8>| KeyPair::try_from(&PrivatePkcs8KeyDer::from(der)).ok();
    let pair = candidates.into_iter().find_map(parse_der);
    pair.ok_or_else(|| {
        CertificateError::new(
            "the private key type is not supported (for example P-521, or RSA below 2048 bits)",
            remedy,
        )
    })
}

/// Wraps a SEC1 or PKCS#1 key in PKCS#8: version, algorithm identifier, key.
fn wrap_pkcs8(algorithm: &[u8], key: &[u8]) -> Vec<u8> {
    let inside = [&[0x02, 0x01, 0x00], algorithm, &der_element(0x04, key)].concat();
    der_element(0x30, &inside)
}

/// Encodes a DER element: tag, length, content.
fn der_element(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = content.len().to_be_bytes();
    let digits = &length[length.iter().take_while(|byte| **byte == 0).count()..];
    let mut encoded = vec![tag];
    if content.len() >= 0x80 {
        encoded.push(0x80 | digits.len() as u8);
    }
    // A length of zero still takes one byte.
    encoded.extend(if digits.is_empty() { &[0] } else { digits });
    encoded.extend(content);
    encoded
}
