//! How this project's HTTP clients speak TLS: one provider of cryptography, and the certificate
//! authorities that the machine trusts; and which addresses a client may reach that others name.

pub mod addresses;
pub mod retry_after;

use std::sync::{Arc, OnceLock};
use std::{error, io, iter};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{
    ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme, client, crypto,
};

/// Why this machine can trust no server, and what to do about it.
const NO_AUTHORITIES: &str = "this machine has no CA certificates: install the package \
                              ca-certificates, or set SSL_CERT_FILE to a CA bundle";

/// Starts an HTTP client that trusts the machine's certificate authorities, or those that
/// `SSL_CERT_FILE` and `SSL_CERT_DIR` name.
///
/// A machine without any can still make plain HTTP requests; `https` then fails with a sentence
/// that names the cause.
pub fn http_client() -> reqwest::ClientBuilder {
    static CONFIG: OnceLock<ClientConfig> = OnceLock::new();
    let config = CONFIG.get_or_init(|| client_config(machine_roots()));
    reqwest::Client::builder().tls_backend_preconfigured(config.clone())
}

/// Returns an explanation if a request failed because this machine has no CA certificates.
#[must_use]
pub fn no_authorities(error: &(dyn error::Error + 'static)) -> Option<&'static str> {
    let mut causes = iter::successors(Some(error), |cause| cause.source());
    causes.any(|cause| cause.to_string().ends_with(NO_AUTHORITIES)).then_some(NO_AUTHORITIES)
}

/// Returns the cause and the remedy if a connection failed because of its TLS configuration.
#[must_use]
pub fn configuration_error(error: &(dyn error::Error + 'static)) -> Option<String> {
    if let Some(explanation) = no_authorities(error) {
        return Some(explanation.to_owned());
    }
    // `io::Error::source` skips the error that it wraps.
    let mut causes =
        iter::successors(Some(error), |cause| match cause.downcast_ref::<io::Error>() {
            Some(wrapper) => wrapper.get_ref().map(|inner| inner as &dyn error::Error),
            None => cause.source(),
        });
    match causes.find_map(|cause| cause.downcast_ref::<Error>())? {
        cause @ Error::InvalidCertificate(_) => {
            Some(format!("{cause}; to trust a private CA, set SSL_CERT_FILE to its certificate"))
        }
        Error::InvalidMessage(_) => {
            Some("the server does not use TLS; check the scheme and port".to_owned())
        }
        cause @ Error::PeerIncompatible(_) => Some(cause.to_string()),
        _ => None,
    }
}

/// Reads the certificates of the machine. What cannot be read or parsed is left out: a folder of
/// certificates often has some that no longer count.
fn machine_roots() -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    roots
}

fn client_config(roots: RootCertStore) -> ClientConfig {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let verifier: Arc<dyn ServerCertVerifier> = if roots.is_empty() {
        Arc::new(NoAuthorities { provider: Arc::clone(&provider) })
    } else {
        client::WebPkiServerVerifier::builder_with_provider(roots.into(), Arc::clone(&provider))
            .build()
            .expect("there are roots, and no lists of revoked certificates that could be wrong")
    };
    ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("AWS-LC has cipher suites for TLS 1.2 and 1.3")
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth()
}

/// Refuses every server, because nothing on this machine says whom to trust.
#[derive(Debug)]
struct NoAuthorities {
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for NoAuthorities {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Err(Error::General(NO_AUTHORITIES.to_owned()))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        crypto::verify_tls12_signature(message, cert, dss, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        crypto::verify_tls13_signature(message, cert, dss, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
