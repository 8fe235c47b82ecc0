//! Trust roots for outbound HTTPS: the system's CAs and, for webhooks and datasources,
//! the private CAs in `caFile`.

use std::{fs, path::Path};

use ureq::tls::{Certificate, PemItem, RootCerts, TlsConfig, parse_pem};

use crate::StartError;

/// The TLS configuration for backends.
///
/// # Errors
/// `caFile` is unreadable or contains no certificate.
pub fn tls(ca_file: Option<&Path>) -> Result<TlsConfig, StartError> {
    let mut all = system_roots();
    if let Some(path) = ca_file {
        let text = fs::read(path).map_err(|error| StartError::unreadable("caFile", path, error))?;
        let before = all.len();
        for item in parse_pem(&text) {
            let item = item.map_err(|error| StartError::invalid("caFile", path, error))?;
            if let PemItem::Certificate(certificate) = item {
                all.push(certificate);
            }
        }
        if all.len() == before {
            return Err(StartError::NoCertificate(path.to_owned()));
        }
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

    use std::{
        io::{Read as _, Write as _},
        net::TcpListener,
        sync::Arc,
        thread,
    };

    use rustls::{
        ServerConfig, ServerConnection, StreamOwned, crypto::ring, pki_types::PrivateKeyDer,
    };

    use super::*;
    use crate::api_client::ApiClient;

    #[test]
    fn ca_file_trusts_private_ca() {
        let authority_key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let authority = params.self_signed(&authority_key).unwrap();
        let issuer = rcgen::Issuer::new(params, authority_key);
        let key = rcgen::KeyPair::generate().unwrap();
        let params = rcgen::CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        let certificate = params.signed_by(&key, &issuer).unwrap();
        let server = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(
                vec![certificate.der().clone()],
                PrivateKeyDer::try_from(key.serialize_der()).unwrap(),
            )
            .unwrap();
        let server = Arc::new(server);
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("https://localhost:{}/", listener.local_addr().unwrap().port());
        thread::spawn(move || {
            for stream in listener.incoming() {
                let session = ServerConnection::new(server.clone()).unwrap();
                let mut stream = StreamOwned::new(session, stream.unwrap());
                // A client that does not trust the certificate aborts the handshake.
                if stream.read(&mut [0; 4096]).is_ok() {
                    stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n").unwrap();
                }
            }
        });
        let call = |ca_file| {
            let api = ApiClient::new(tls(ca_file).unwrap(), &url, None);
            api.request("GET", "/", "").map(|(status, _)| status)
        };
        assert!(call(None).is_err());
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ca.pem");
        fs::write(&path, authority.pem()).unwrap();
        assert_eq!(call(Some(&path)).unwrap(), 200);
        fs::write(&path, "nothing").unwrap();
        assert!(tls(Some(&path)).unwrap_err().to_string().contains("contains no certificate"));
    }
}
