//! Private keys as people have them: PKCS#8 as well as the older forms that openssl and cert-manager write.

use rcgen::KeyPair;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};

use crate::error::Refusal;

/// How PKCS#8 says what kind of key it holds: elliptic with a curve, or RSA.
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

/// Says why a PEM text holds no private key that can be used.
///
/// # Errors
/// There is none, it is encrypted, or its algorithm is not supported.
pub fn check_key(pem: &str) -> Result<(), Refusal> {
    read(pem).map(drop)
}

/// The first private key of a PEM text.
pub fn read(pem: &str) -> Result<KeyPair, Refusal> {
    let remedy = "use a PEM file with a P-256, P-384, Ed25519 or RSA key and no password";
    if pem.contains("BEGIN ENCRYPTED PRIVATE KEY") || pem.contains("Proc-Type: 4,ENCRYPTED") {
        let remedy = "decrypt it with `openssl pkey -in FILE -out NEW_FILE`";
        return Err(Refusal::new("the private key is encrypted with a password", remedy));
    }
    let key = PrivateKeyDer::from_pem_slice(pem.as_bytes())
        .map_err(|_| Refusal::new("the file contains no private key", remedy))?;
    let tries = match &key {
        PrivateKeyDer::Sec1(old) => {
            [P256, P384].iter().map(|kind| wrap(kind, old.secret_sec1_der())).collect()
        }
        PrivateKeyDer::Pkcs1(old) => vec![wrap(RSA, old.secret_pkcs1_der())],
        new => vec![new.secret_der().to_vec()],
    };
    let read = |der: Vec<u8>| KeyPair::try_from(&PrivatePkcs8KeyDer::from(der)).ok();
    let pair = tries.into_iter().find_map(read);
    pair.ok_or_else(|| {
        Refusal::new(
            "the private key type is not supported (for example P-521, or RSA below 2048 bits)",
            remedy,
        )
    })
}

/// An old key in the cover of PKCS#8: a version, the kind, the key.
fn wrap(kind: &[u8], key: &[u8]) -> Vec<u8> {
    let inside = [&[0x02, 0x01, 0x00], kind, &element(0x04, key)].concat();
    element(0x30, &inside)
}

/// One element of DER: tag, length, content.
fn element(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = content.len().to_be_bytes();
    let digits = &length[length.iter().take_while(|byte| **byte == 0).count()..];
    let mut whole = vec![tag];
    if content.len() >= 0x80 {
        whole.push(0x80 | digits.len() as u8);
    }
    // An empty content has the length 0, which takes a byte as well.
    whole.extend(if digits.is_empty() { &[0] } else { digits });
    whole.extend(content);
    whole
}
