//! Decoding PEM files in the encodings that editors and other tools produce.

use crate::error::CertificateError;

/// Decodes a UTF-8 or UTF-16 PEM file, and fails if the file is binary. Removes all byte order
/// marks, because concatenated files may have several.
pub fn pem_text(bytes: &[u8]) -> Result<String, CertificateError> {
    let decode_utf16 = |unit: fn([u8; 2]) -> u16| {
        let units: Vec<u16> = bytes.as_chunks().0.iter().copied().map(unit).collect();
        String::from_utf16_lossy(&units)
    };
    let text = match bytes {
        [0xff, 0xfe, ..] => decode_utf16(u16::from_le_bytes),
        [0xfe, 0xff, ..] => decode_utf16(u16::from_be_bytes),
        _ => String::from_utf8_lossy(bytes).into_owned(),
    };
    // Every DER file begins with the tag of a sequence.
    if bytes.first() == Some(&0x30) && !text.contains("-----BEGIN") {
        return Err(CertificateError::new(
            "the file is binary (DER or PKCS#12), not PEM",
            "convert it with `openssl x509 -inform der`, `openssl pkey -inform der` or `openssl pkcs12`",
        ));
    }
    Ok(text.replace('\u{feff}', ""))
}
