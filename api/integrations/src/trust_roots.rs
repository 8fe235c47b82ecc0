//! Trust roots for outbound HTTPS: the system's CAs and, for backends, the private CAs and server
//! certificates in `caFile`.

use std::{fs, path::Path};

use jindou_net::link::PemFile;
use ureq::tls::{Certificate, RootCerts, TlsConfig};

use crate::StartError;

/// The TLS configuration for backends.
///
/// # Errors
/// `caFile` is unreadable or contains no certificate.
pub fn tls(ca_file: Option<&Path>) -> Result<TlsConfig, StartError> {
    let mut all = system_roots();
    if let Some(path) = ca_file {
        let text = fs::read(path).map_err(|error| StartError::unreadable("caFile", path, error))?;
        let file = PemFile { name: &path.to_string_lossy(), bytes: &text };
        let listed = file.certificates().map_err(StartError::CaFile)?;
        all.extend(listed.iter().map(|der| Certificate::from_der(der).to_owned()));
    }
    Ok(with_roots(&all))
}

/// A TLS configuration that trusts only the system's CAs.
pub fn system() -> TlsConfig {
    with_roots(&system_roots())
}

fn system_roots() -> Vec<Certificate<'static>> {
    let system = rustls_native_certs::load_native_certs().certs;
    system.iter().map(|certificate| Certificate::from_der(certificate).to_owned()).collect()
}

fn with_roots(all: &[Certificate<'static>]) -> TlsConfig {
    // Fall back to the bundled roots in an image without ca-certificates.
    let roots = if all.is_empty() { RootCerts::WebPki } else { RootCerts::new_with_certs(all) };
    TlsConfig::builder().root_certs(roots).build()
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use std::{sync::Arc, time::Duration};

    use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, date_time_ymd};
    use rustls::{
        ServerConfig, SupportedProtocolVersion,
        crypto::ring,
        pki_types::PrivateKeyDer,
        sign::{CertifiedKey, SingleCertAndKey},
        version::{TLS12, TLS13},
    };

    use super::*;
    use crate::http_client::{
        self,
        testing::{ScriptedServer, TIMEOUT},
    };

    const CA: IsCa = IsCa::Ca(BasicConstraints::Unconstrained);
    const HOST: &str = "127.0.0.1";

    fn params(name: &str, is_ca: IsCa) -> CertificateParams {
        let mut params = CertificateParams::new([name.to_owned()]).unwrap();
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        params.is_ca = is_ca;
        params
    }

    fn load(ca_file: &str) -> Result<TlsConfig, StartError> {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, ca_file).unwrap();
        tls(Some(file.path()))
    }

    /// Asserts that the status or error of a request contains `expected`, with both TLS versions.
    #[track_caller]
    fn check(ca_file: &str, served: &rcgen::Certificate, key: &KeyPair, expected: &str) {
        let agent = http_client::agent(load(ca_file).unwrap(), TIMEOUT);
        for version in [&TLS12, &TLS13] {
            let server = start_server(served, key, version);
            let result = agent.get(format!("https://{}/", server.respond(200).address)).call();
            let text = result.map_or_else(|error| error.to_string(), |ok| ok.status().to_string());
            assert!(text.contains(expected), "{version:?}: {text}");
        }
    }

    fn start_server(
        certificate: &rcgen::Certificate,
        key: &KeyPair,
        version: &'static SupportedProtocolVersion,
    ) -> ScriptedServer {
        let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
        let key = ring::sign::any_supported_type(&key).unwrap();
        let identity = CertifiedKey::new(vec![certificate.der().clone()], key);
        let config = ServerConfig::builder_with_provider(Arc::new(jindou_net::tls_provider()))
            .with_protocol_versions(&[version])
            .unwrap()
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));
        ScriptedServer::with(Some(Arc::new(config)), Duration::ZERO)
    }

    #[test]
    fn ca_file_trusts_private_ca_or_issued_certificate() {
        let [ca_key, key] = [(); 2].map(|()| KeyPair::generate().unwrap());
        let ca = params("ca", CA).self_signed(&ca_key).unwrap();
        let issuer = Issuer::new(params("ca", CA), ca_key);
        let issue = |name| params(name, IsCa::NoCa).signed_by(&key, &issuer).unwrap();
        let (served, other) = (issue(HOST), issue("other"));
        check(&ca.pem(), &served, &key, "200 OK");
        check(&served.pem(), &served, &key, "200 OK");
        check(&other.pem(), &served, &key, "UnknownIssuer");
        check(&ca.pem(), &other, &key, "not valid for name");
    }

    #[test]
    fn self_signed_certificate_needs_its_key_name_and_validity() {
        let [key, other_key] = [(); 2].map(|()| KeyPair::generate().unwrap());
        for is_ca in [CA, IsCa::NoCa] {
            for (name, from, to, server_key, expected) in [
                (HOST, 1975, 4000, &key, "200 OK"),
                (HOST, 1975, 4000, &other_key, "BadSignature"),
                ("other", 1975, 4000, &key, "not valid for name"),
                (HOST, 1975, 1976, &key, "expired"),
                (HOST, 3999, 4000, &key, "not valid yet"),
            ] {
                let mut params = params(name, is_ca);
                params.not_before = date_time_ymd(from, 1, 1);
                params.not_after = date_time_ymd(to, 1, 1);
                let served = params.self_signed(&key).unwrap();
                check(&served.pem(), &served, server_key, expected);
            }
        }
        let listed = params(HOST, CA).self_signed(&other_key).unwrap();
        check(&listed.pem(), &params(HOST, CA).self_signed(&key).unwrap(), &key, "UnknownIssuer");
    }

    #[test]
    fn ca_file_may_have_bom_and_crlf_but_needs_certificate() {
        let key = KeyPair::generate().unwrap();
        let served = params(HOST, CA).self_signed(&key).unwrap();
        let text = format!("\u{feff}{}{}", served.pem(), key.serialize_pem());
        check(&text.replace('\n', " \r\n"), &served, &key, "200 OK");
        assert!(load("nothing").unwrap_err().to_string().contains("contains no certificate"));
    }
}
