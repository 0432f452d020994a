//! PEM files as editors and other tools save them.

use crate::error::Refusal;

/// The text of a PEM file in UTF-8 or UTF-16, without byte order marks: files that were concatenated may hold several.
///
/// # Errors
/// [`Refusal`] for a binary certificate or key.
pub fn pem_text(bytes: &[u8]) -> Result<String, Refusal> {
    let wide = |unit: fn([u8; 2]) -> u16| {
        let units: Vec<u16> = bytes.as_chunks().0.iter().copied().map(unit).collect();
        String::from_utf16_lossy(&units)
    };
    let text = match bytes {
        [0xff, 0xfe, ..] => wide(u16::from_le_bytes),
        [0xfe, 0xff, ..] => wide(u16::from_be_bytes),
        _ => String::from_utf8_lossy(bytes).into_owned(),
    };
    // Every DER file begins with the tag of a sequence.
    if bytes.first() == Some(&0x30) && !text.contains("-----BEGIN") {
        return Err(Refusal::new(
            "the file is binary (DER or PKCS#12), not PEM",
            "convert it with `openssl x509 -inform der`, `openssl pkey -inform der` or `openssl pkcs12`",
        ));
    }
    Ok(text.replace('\u{feff}', ""))
}
