//! The part that all custom rustls certificate verifiers have in common.

/// Implements the handshake signature methods of a rustls verifier, with the algorithms of its
/// `provider` field. `rustls` must be in scope.
#[doc(hidden)]
#[macro_export]
macro_rules! verify_handshake_signatures {
    () => {
        $crate::verify_handshake_signatures!(verify_tls12_signature);
        $crate::verify_handshake_signatures!(verify_tls13_signature);

        fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
            self.provider.signature_verification_algorithms.supported_schemes()
        }
    };
    ($method:ident) => {
        fn $method(
            &self,
            message: &[u8],
            certificate: &rustls::pki_types::CertificateDer<'_>,
            signed: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            let algorithms = &self.provider.signature_verification_algorithms;
            rustls::crypto::$method(message, certificate, signed, algorithms)
        }
    };
}
