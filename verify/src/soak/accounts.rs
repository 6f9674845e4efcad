//! TLS and users, as `scripts/checks/production.sh` sets them up from the manual.

use std::fs;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use raftkv::client::{Login, Options};
use raftkv::testkit::{ProcessCluster, program};
use raftkv::tls::{Credentials, Settings};
use rustls::pki_types::{CertificateDer, pem::PemObject};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use super::clients;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../scripts/checks/production.sh");
/// The script's files, within the output directory.
const DIRECTORY: &str = "settings";

/// The manual's users. The default is for a cluster without TLS and users.
#[derive(Clone, Default)]
pub struct Accounts {
    pub admin: Account,
    /// May write keys under `shop/`.
    pub shop: Account,
    /// May write database 0, and logs in with a certificate.
    pub kubernetes: Account,
    /// May write database 1.
    pub queue: Account,
}

impl Accounts {
    /// Configures nodes that have not started yet.
    pub fn prepare(kvcli: &Path, nodes: &mut ProcessCluster) -> io::Result<Self> {
        let directory = nodes.dir().join(DIRECTORY);
        let host = nodes.address(1).ip().to_string();
        run_script(kvcli, "settings", &directory, &host)?;
        let config = directory.join("kvnode.toml").display().to_string();
        for id in nodes.ids() {
            nodes.give(id, &["--config", &config]);
        }
        Ok(Self {
            admin: Account::read(&directory, "admin")?,
            shop: Account::read(&directory, "shop")?,
            kubernetes: Account::read(&directory, "kubernetes")?,
            queue: Account::read(&directory, "queue")?,
        })
    }

    /// Adds the users to the running cluster.
    pub fn add(kvcli: &Path, nodes: &ProcessCluster) -> io::Result<()> {
        let directory = nodes.dir().join(DIRECTORY);
        run_script(kvcli, "users", &directory, &nodes.addresses().join(","))
    }
}

fn run_script(kvcli: &Path, step: &str, directory: &Path, target: &str) -> io::Result<()> {
    let mut command = program(SCRIPT);
    command.env("RAFTKV_BIN_DIR", kvcli.with_file_name("."));
    let output = command.arg(step).arg(directory).arg(target).output();
    let why = match output {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => String::from_utf8_lossy(&output.stderr).into_owned(),
        Err(error) => error.to_string(),
    };
    Err(io::Error::other(format!("{SCRIPT} {step} failed: {why}")))
}

/// How a client connects. The default is anonymous and in plaintext.
#[derive(Clone, Default)]
pub struct Account(Option<Secured>);

#[derive(Clone)]
struct Secured {
    login: Login,
    authority: PathBuf,
    native_tls: Arc<Credentials>,
    other_tls: Arc<ClientConfig>,
}

/// A connection with or without TLS.
pub trait Stream: Read + Write + Send {
    fn socket(&self) -> &TcpStream;
}

impl Stream for TcpStream {
    fn socket(&self) -> &TcpStream {
        self
    }
}

impl Stream for StreamOwned<ClientConnection, TcpStream> {
    fn socket(&self) -> &TcpStream {
        &self.sock
    }
}

impl Account {
    /// A user logs in with its certificate if it has one.
    fn read(directory: &Path, user: &str) -> io::Result<Self> {
        let authority = directory.join("certs/ca.pem");
        let certificate = directory.join(format!("certs/user-{user}.pem"));
        let key = directory.join(format!("certs/user-{user}-key.pem"));
        let own = certificate.exists().then_some((certificate, key));
        let password = match own {
            Some(_) => String::new(),
            None => fs::read_to_string(directory.join(format!("{user}-password")))?,
        };
        let settings = Settings { authority: authority.clone(), own, ..Settings::default() };
        let mut roots = RootCertStore::empty();
        let root = CertificateDer::from_pem_file(&authority).map_err(io::Error::other)?;
        roots.add(root).map_err(io::Error::other)?;
        #[expect(deprecated, reason = "the provider that the nodes use")]
        let provider = rustls::crypto::ring::default_provider();
        let config = ClientConfig::builder_with_provider(provider.into())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(io::Error::other)?
            .with_root_certificates(roots);
        Ok(Self(Some(Secured {
            login: Login { user: user.into(), password: password.trim().into() },
            authority,
            native_tls: Credentials::read(settings).map_err(io::Error::other)?,
            other_tls: Arc::new(config.with_no_client_auth()),
        })))
    }

    pub fn login(&self) -> Option<&Login> {
        self.0.as_ref().map(|it| &it.login)
    }

    /// The options of a Clerk.
    pub fn options(&self, seed: u64) -> Options {
        Options {
            tls: self.0.as_ref().map(|it| it.native_tls.clone()),
            login: self.login().cloned(),
            ..clients::options(seed)
        }
    }

    /// Makes `kvcli` log in with the password.
    pub fn configure(&self, kvcli: &mut Command) {
        if let Some(secured) = &self.0 {
            kvcli.env("RAFTKV_TLS_CA", &secured.authority);
            kvcli.env("RAFTKV_USER", &secured.login.user);
            kvcli.env("RAFTKV_PASSWORD", &secured.login.password);
        }
    }

    /// Connects for Redis or HTTP. The timeout also applies to each read.
    pub fn connect(&self, address: &SocketAddr, timeout: Duration) -> io::Result<Box<dyn Stream>> {
        let socket = TcpStream::connect_timeout(address, timeout)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(timeout))?;
        let Some(secured) = &self.0 else {
            return Ok(Box::new(socket));
        };
        let session = ClientConnection::new(secured.other_tls.clone(), address.ip().into());
        let session = session.map_err(io::Error::other)?;
        Ok(Box::new(StreamOwned::new(session, socket)))
    }
}
