//! Parsing private keys: PKCS#8, and the older SEC1 and PKCS#1 formats that openssl and
//! cert-manager write.

use pkcs8::der::Encode;
use pkcs8::der::asn1::{AnyRef, OctetStringRef};
use pkcs8::{AlgorithmIdentifierRef, ObjectIdentifier, PrivateKeyInfoRef};
use rcgen::KeyPair;
use rustls_pki_types::PrivateKeyDer;
use rustls_pki_types::pem::PemObject;
use sec1::EcPrivateKey;

use crate::error::CertificateError;

const RSA_ENCRYPTION: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.1");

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
    to_pkcs8(&key).and_then(|der| KeyPair::try_from(der).ok()).ok_or_else(|| {
        CertificateError::new(
            "the private key type is not supported (for example P-521, or RSA below 2048 bits)",
            remedy,
        )
    })
}

fn to_pkcs8(key: &PrivateKeyDer) -> Option<Vec<u8>> {
    let der = key.secret_der();
    let curve;
    let (oid, parameters) = match key {
        PrivateKeyDer::Sec1(_) => {
            curve = EcPrivateKey::try_from(der).ok()?.parameters?.named_curve()?;
            (sec1::ALGORITHM_OID, AnyRef::from(&curve))
        }
        PrivateKeyDer::Pkcs1(_) => (RSA_ENCRYPTION, AnyRef::NULL),
        _ => return Some(der.to_vec()),
    };
    let algorithm = AlgorithmIdentifierRef { oid, parameters: Some(parameters) };
    PrivateKeyInfoRef::new(algorithm, OctetStringRef::new(der).ok()?).to_der().ok()
}
