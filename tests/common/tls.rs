//! Makes the clients of this harness speak TLS to the nodes that a test has [`Secured`].

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;

use parking_lot::Mutex;
use raftkv::tls::{Credentials, Settings};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore};

/// The CA file of each secured node.
static AUTHORITIES: Mutex<BTreeMap<SocketAddr, PathBuf>> = Mutex::new(BTreeMap::new());

/// Clients use TLS for a node until this is dropped.
pub struct Secured(SocketAddr);

impl Secured {
    pub fn new(node: SocketAddr, authority: PathBuf) -> Self {
        AUTHORITIES.lock().insert(node, authority);
        Self(node)
    }
}

impl Drop for Secured {
    fn drop(&mut self) {
        AUTHORITIES.lock().remove(&self.0);
    }
}

/// What a Clerk needs for this node.
pub fn credentials(node: SocketAddr) -> Option<Arc<Credentials>> {
    let settings =
        Settings { authority: AUTHORITIES.lock().get(&node)?.clone(), ..Settings::default() };
    Some(Credentials::read(settings).unwrap())
}

/// Connects to a node. For a secured one, the socket leads to threads that encrypt and decrypt.
pub(super) fn connect(node: SocketAddr) -> io::Result<TcpStream> {
    let mut remote = TcpStream::connect(node)?;
    let Some(authority) = AUTHORITIES.lock().get(&node).cloned() else {
        return Ok(remote);
    };
    let mut roots = RootCertStore::empty();
    let certificate = CertificateDer::from_pem_file(authority).unwrap();
    roots.add(certificate).unwrap();
    #[allow(deprecated, reason = "the nodes use this provider too")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let name = ServerName::IpAddress(node.ip().into());
    let mut session = ClientConnection::new(Arc::new(config), name).unwrap();
    remote.set_nodelay(true)?;
    remote.set_read_timeout(Some(super::PATIENCE))?;
    session.complete_io(&mut remote)?;
    remote.set_read_timeout(None)?;

    let listener = TcpListener::bind("127.0.0.1:0")?;
    let client = TcpStream::connect(listener.local_addr()?)?;
    let local = listener.accept()?.0;
    local.set_nodelay(true)?;
    thread::spawn(move || {
        let session = Mutex::new(session);
        // The test sees an error in either direction as the end of its connection.
        thread::scope(|scope| {
            scope.spawn(|| {
                let _ = encrypt(&local, &session, &remote);
                let _ = remote.shutdown(Shutdown::Both);
            });
            let _ = decrypt(&remote, &session, &local);
            let _ = local.shutdown(Shutdown::Both);
        });
    });
    Ok(client)
}

type Session = Mutex<ClientConnection>;

fn encrypt(mut from: &TcpStream, session: &Session, mut to: &TcpStream) -> io::Result<()> {
    let mut buffer = [0; 8192];
    while let count @ 1.. = from.read(&mut buffer)? {
        let mut sealed = Vec::new();
        let mut session = session.lock();
        session.writer().write_all(&buffer[..count])?;
        while session.wants_write() {
            session.write_tls(&mut sealed)?;
        }
        drop(session);
        to.write_all(&sealed)?;
    }
    Ok(())
}

fn decrypt(mut from: &TcpStream, session: &Session, mut to: &TcpStream) -> io::Result<()> {
    let mut buffer = [0; 8192];
    while let count @ 1.. = from.read(&mut buffer)? {
        let mut sealed = &buffer[..count];
        while !sealed.is_empty() {
            let mut plain = Vec::new();
            let mut session = session.lock();
            session.read_tls(&mut sealed)?;
            session.process_new_packets().map_err(io::Error::other)?;
            let end = session.reader().read_to_end(&mut plain);
            drop(session);
            to.write_all(&plain)?;
            if !end.is_err_and(|error| error.kind() == ErrorKind::WouldBlock) {
                return Ok(());
            }
        }
    }
    Ok(())
}
