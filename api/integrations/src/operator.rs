//! Lets the CLI authenticate as a local operator of a node that has no `managerToken`. See
//! [`OperatorCredential`].

use std::{
    collections::BTreeMap,
    ffi::OsStr,
    fs::File,
    io::Read as _,
    net::{SocketAddr, ToSocketAddrs as _},
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use http::{Response, StatusCode, Uri};
use jindou_api::OperatorCredential;

/// What to do when a node without `managerToken` rejects a command.
pub const REMEDY: &str = "run the command on the node, at its local address, as root or as the user that owns its data directory; or set managerToken on the node and WK_MANAGERTOKEN here";

const FILE_SIZE_MAX: u64 = 512;

/// The credential files that servers have named, by base URL. Clones share them.
#[derive(Clone, Default)]
pub struct LocalOperator(Arc<Mutex<BTreeMap<String, PathBuf>>>);

impl LocalOperator {
    /// Calls `send` with a base URL and the value of [`OperatorCredential::HEADER`]. Calls it again
    /// with the credential if the server at `base` asks for one and is a node on this machine.
    ///
    /// # Errors
    /// Those of `send`.
    pub fn send<B, E>(
        &self,
        base: &str,
        send: impl Fn(&str, &str) -> Result<Response<B>, E>,
    ) -> Result<Response<B>, E> {
        // The file is read for every request, because a restart replaces the credential.
        let known = self.files().get(base).cloned();
        let response = match known.and_then(|file| credential_for(base, &file)) {
            Some((url, value)) => send(&url, &value)?,
            None => send(base, OperatorCredential::UNKNOWN)?,
        };
        let named = response.headers().get(OperatorCredential::FILE_HEADER);
        let Some(named) = named.filter(|_| response.status() == StatusCode::FORBIDDEN) else {
            return Ok(response);
        };
        let file = PathBuf::from(OsStr::from_bytes(named.as_bytes()));
        let Some((url, value)) = credential_for(base, &file) else { return Ok(response) };
        self.files().insert(base.to_owned(), file);
        send(&url, &value)
    }

    fn files(&self) -> MutexGuard<'_, BTreeMap<String, PathBuf>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The credential in `file`, if its node listens at `base`, and the URL to send it to. That has an
/// IP address, since the other addresses of a name may belong to another server.
fn credential_for(base: &str, file: &Path) -> Option<(String, String)> {
    // The server chose the path, and opening a FIFO would block.
    if file.file_name()? != OperatorCredential::FILE_NAME || !file.is_file() {
        return None;
    }
    let mut contents = String::new();
    File::open(file).ok()?.take(FILE_SIZE_MAX).read_to_string(&mut contents).ok()?;
    let credential = OperatorCredential::parse(&contents, file)?;
    let address = resolve(base)?.find(|address| credential.is_for(*address))?;
    Some((format!("http://{address}"), credential.value()))
}

/// The addresses of a URL; `None` if TLS or a path shows that it leads to a proxy.
fn resolve(base: &str) -> Option<impl Iterator<Item = SocketAddr>> {
    let uri: Uri = base.parse().ok()?;
    if uri.scheme_str() != Some("http") || uri.path() != "/" {
        return None;
    }
    format!("{}:{}", uri.host()?, uri.port_u16().unwrap_or(80)).to_socket_addrs().ok()
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use std::{cell::RefCell, convert::Infallible, fs};

    use super::*;

    fn write_credential(dir: &Path, secret: u8) -> OperatorCredential {
        let credential = OperatorCredential::new(([0, 0, 0, 0], 5001).into(), [secret; 32], dir);
        fs::write(credential.file(), credential.contents()).unwrap();
        credential
    }

    /// What is sent to a server that names `file` until it gets a credential.
    fn sent(operator: &LocalOperator, base: &str, file: &Path) -> Vec<String> {
        let requests = RefCell::new(Vec::new());
        let server = |url: &str, value: &str| {
            requests.borrow_mut().push(format!("{url} {value}"));
            let status = if value == OperatorCredential::UNKNOWN { 403 } else { 200 };
            let response = Response::builder().status(status);
            let response = response.header(OperatorCredential::FILE_HEADER, file.to_str().unwrap());
            Ok::<_, Infallible>(response.body(()).unwrap())
        };
        operator.send(base, server).unwrap();
        requests.into_inner()
    }

    #[test]
    fn credential_is_found_once_and_follows_a_restart() {
        let (dir, operator) = (tempfile::tempdir().unwrap(), LocalOperator::default());
        let with = |it: &OperatorCredential| format!("http://127.0.0.1:5001 {}", it.value());
        let (base, first) = ("http://127.0.0.1:5001", write_credential(dir.path(), 1));
        assert_eq!(sent(&operator, base, first.file()), [format!("{base} ?"), with(&first)]);
        let second = write_credential(dir.path(), 2);
        assert_eq!(sent(&operator, base, second.file()), [with(&second)]);
    }

    #[test]
    fn other_servers_cannot_obtain_a_file() {
        let (dir, operator) = (tempfile::tempdir().unwrap(), LocalOperator::default());
        let credential = write_credential(dir.path(), 1);
        for base in [
            "http://10.0.0.2:5001",
            "http://127.0.0.1:5002",
            "http://[::1]:5001",
            "https://127.0.0.1:5001",
            "http://127.0.0.1:5001/im",
        ] {
            assert_eq!(sent(&operator, base, credential.file()), [format!("{base} ?")]);
        }
        let other = dir.path().join("other");
        fs::copy(credential.file(), &other).unwrap();
        assert_eq!(sent(&operator, "http://127.0.0.1:5001", &other).len(), 1);
    }
}
