//! A TLS-terminating proxy.

use std::{
    io::{Read, Write},
    net::{Ipv4Addr, Shutdown, TcpListener, TcpStream},
    sync::{Arc, Mutex},
    thread,
};

use rustls::{ServerConfig, ServerConnection, crypto::ring, pki_types::PrivateKeyDer};

pub struct TlsProxy {
    pub port: u16,
    /// PEM file of the proxy's certificate.
    pub certificate: tempfile::NamedTempFile,
}

impl TlsProxy {
    /// Starts a proxy for the loopback port `inner`.
    pub fn start(inner: u16) -> TlsProxy {
        let signed = rcgen::generate_simple_self_signed(vec!["127.0.0.1".to_owned()]).unwrap();
        let mut certificate = tempfile::NamedTempFile::new().unwrap();
        certificate.write_all(signed.cert.pem().as_bytes()).unwrap();
        let key = PrivateKeyDer::try_from(signed.signing_key.serialize_der()).unwrap();
        #[expect(deprecated, reason = "the server uses ring too")]
        let config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![signed.cert.der().clone()], key);
        let config = Arc::new(config.unwrap());
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        thread::spawn(move || {
            for outside in listener.incoming().flatten() {
                let tls = ServerConnection::new(Arc::clone(&config)).unwrap();
                let inside = TcpStream::connect((Ipv4Addr::LOCALHOST, inner)).unwrap();
                forward(outside, inside, tls);
            }
        });
        TlsProxy { port, certificate }
    }
}

/// Forwards each direction on its own thread until EOF.
fn forward(mut outside: TcpStream, mut inside: TcpStream, mut tls: ServerConnection) {
    outside.set_nodelay(true).unwrap();
    inside.set_nodelay(true).unwrap();
    tls.set_buffer_limit(None);
    let tls = Arc::new(Mutex::new(tls));
    let (mut to_outside, mut from_inside) =
        (outside.try_clone().unwrap(), inside.try_clone().unwrap());
    let shared = Arc::clone(&tls);
    thread::spawn(move || {
        let mut buffer = vec![0; 65_536];
        while let Ok(size @ 1..) = from_inside.read(&mut buffer) {
            let mut tls = shared.lock().unwrap();
            tls.writer().write_all(&buffer[..size]).unwrap();
            while tls.wants_write() {
                if tls.write_tls(&mut to_outside).is_err() {
                    return;
                }
            }
        }
        // The other side may be gone already.
        let _ = to_outside.shutdown(Shutdown::Both);
    });
    thread::spawn(move || {
        let mut buffer = vec![0; 65_536];
        while let Ok(size @ 1..) = outside.read(&mut buffer) {
            let mut plain = Vec::new();
            let mut tls = tls.lock().unwrap();
            let mut sealed = &buffer[..size];
            while !sealed.is_empty() {
                tls.read_tls(&mut sealed).unwrap();
                if tls.process_new_packets().is_err() {
                    return;
                }
                // Returns `WouldBlock` once the plaintext is drained.
                let _ = tls.reader().read_to_end(&mut plain);
            }
            while tls.wants_write() {
                if tls.write_tls(&mut outside).is_err() {
                    return;
                }
            }
            drop(tls);
            if inside.write_all(&plain).is_err() {
                return;
            }
        }
        let _ = inside.shutdown(Shutdown::Both);
    });
}
