//! The text of a PEM file. The PEM parser would skip a section that follows a byte order mark, and
//! would report a file in another format only as having no section.

use crate::error::CertificateError;

/// Returns the text without byte order marks, of which concatenated files may have several. Fails
/// if the file is binary or in UTF-16.
pub fn pem_text(bytes: &[u8]) -> Result<String, CertificateError> {
    let text = String::from_utf8_lossy(bytes);
    if text.contains('\0') && !text.contains("-----BEGIN") {
        return Err(CertificateError::new(
            "the file is in UTF-16 or binary (DER or PKCS#12), not PEM in UTF-8",
            "save it as UTF-8, or convert it with `openssl x509 -inform der`, `openssl pkey -inform \
             der` or `openssl pkcs12`",
        ));
    }
    Ok(text.replace('\u{feff}', ""))
}
