//! Loads certificates and keys, and builds the TLS client and server configurations.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use rustls::client::danger::ServerCertVerifier;
use rustls::client::{Resumption, verify_server_name};
use rustls::crypto::ring::kx_group::{SECP256R1, X25519};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, Error, InconsistentKeys, RootCertStore, ServerConfig};

use super::error::{explain, unusable};
use super::revocation::{self, List};
use super::session::Session;
use super::source::Source;
use super::trust::{KeyChain, Trust};
use super::{alpn, common_name, pem};
use crate::util::plural::counted;

/// With optional TLS: how long a server that failed the handshake is dialled in plaintext.
const PLAIN_FOR: Duration = Duration::from_secs(2);

/// How many such servers are remembered.
const MAX_PLAIN: usize = 64;

/// PEM files and TLS policy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// The trusted CA certificates, and at most one revocation list for each.
    pub authority: PathBuf,
    /// The certificate chain and private key. Required for nodes, and for clients with mutual TLS.
    pub own: Option<(PathBuf, PathBuf)>,
    /// Whether a node refuses clients without a certificate.
    pub asks_clients: bool,
    /// Whether to accept plaintext connections and fall back to them. Only for a rolling migration
    /// to TLS, because it allows downgrade attacks.
    pub is_optional: bool,
}

impl Settings {
    /// The revocation lists. Fails unless each can be applied.
    pub(super) fn lists(&self) -> Result<Vec<List>, String> {
        let lists = revocation::read(&self.authority)?;
        if let Some((path, _)) = &self.own
            && revocation::read(path)?.iter().any(|list| !lists.contains(list))
        {
            let why = "a revocation list in it would be ignored: move it to the CA file";
            return Err(unusable(path, &why));
        }
        Ok(lists)
    }
}

/// The oldest TLS version that a node accepts from clients. Nodes always use 1.3 with each other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum MinVersion {
    /// TLS 1.2, with ECDHE and AES-GCM or ChaCha20-Poly1305.
    Tls12,
    /// TLS 1.3.
    #[default]
    Tls13,
}

/// A program's certificate and trusted CAs.
///
/// ```no_run
/// use raftkv::client::{Clerk, Options};
/// use raftkv::tls::{Credentials, Settings};
///
/// let settings = Settings {
///     authority: "certs/ca.pem".into(),
///     ..Settings::default()
/// };
/// let options = Options {
///     tls: Some(Credentials::read(settings)?),
///     ..Options::default()
/// };
/// let clerk = Clerk::with_options(["db1.example.org:7001"], options)?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Credentials {
    source: Box<dyn Source>,
    min_version: MinVersion,
    /// Whether a client certificate names its user by its common name, and not by a DNS name.
    uses_common_names: AtomicBool,
    loaded: RwLock<Arc<Loaded>>,
    /// Servers that recently did not answer in TLS, and when.
    plain: Mutex<BTreeMap<String, Instant>>,
}

/// What has been read from the files.
struct Loaded {
    trust: Arc<Trust>,
    client: Arc<ClientConfig>,
    /// `None` without an own certificate.
    server: Option<Arc<ServerConfig>>,
    /// The same with ALPN, for clients that offer HTTP/2.
    alpn_servers: Option<[Arc<ServerConfig>; 2]>,
    /// The certificate's expiry, in Unix seconds.
    expiry: Option<u64>,
}

impl Credentials {
    /// Reads the files.
    ///
    /// # Errors
    /// A message that names the file which cannot be used.
    pub fn read(settings: Settings) -> Result<Arc<Self>, String> {
        Self::read_accepting(settings, MinVersion::default())
    }

    /// As [`read`](Self::read), for a node that accepts clients from `min_version` on.
    ///
    /// # Errors
    /// As [`read`](Self::read).
    pub fn read_accepting(
        settings: Settings,
        min_version: MinVersion,
    ) -> Result<Arc<Self>, String> {
        Self::of(Box::new(settings), min_version)
    }

    pub(super) fn of(
        source: Box<dyn Source>,
        min_version: MinVersion,
    ) -> Result<Arc<Self>, String> {
        let loaded = Loaded::read(&*source, min_version)?;
        Ok(Arc::new(Self {
            source,
            min_version,
            uses_common_names: AtomicBool::new(false),
            loaded: RwLock::new(Arc::new(loaded)),
            plain: Mutex::default(),
        }))
    }

    /// Takes the user of each later connection from its certificate's common name, as etcd does.
    #[cfg(any(test, feature = "cli"))]
    pub(crate) fn use_common_names(&self) {
        self.uses_common_names.store(true, Ordering::Relaxed);
    }

    /// Reloads the files. Open connections are not affected.
    ///
    /// # Errors
    /// As [`read`](Self::read). Then nothing has changed.
    pub fn reload(&self) -> Result<(), String> {
        let loaded = Loaded::read(&*self.source, self.min_version)?;
        *self.loaded.write() = Arc::new(loaded);
        Ok(())
    }

    /// Checks that peers accept this certificate from a node: for both key usages, and for the
    /// host of `address` if one is given.
    #[cfg(feature = "cli")]
    pub(crate) fn check_node(&self, address: Option<&str>) -> Result<(), String> {
        self.loaded.read().check_node(&*self.source, address)
    }

    /// Reloads the files of the node at `address`. Keeps a working certificate if peers would
    /// reject the new certificate, because the node would otherwise be locked out on reconnecting.
    #[cfg(feature = "cli")]
    pub(crate) fn reload_node(&self, address: Option<&str>) -> Result<(), String> {
        let loaded = Loaded::read(&*self.source, self.min_version)?;
        if self.check_node(address).is_ok() {
            loaded.check_node(&*self.source, address)?;
        }
        *self.loaded.write() = Arc::new(loaded);
        Ok(())
    }

    /// Whether this node's certificate names the host of `address`.
    pub(crate) fn names(&self, address: &str) -> bool {
        let name = self.source.server_name(address);
        name.is_ok_and(|name| self.loaded.read().trust.names(&name))
    }

    /// Where the files are; `None` if the certificates are derived from a secret.
    pub fn settings(&self) -> Option<&Settings> {
        self.source.settings()
    }

    /// Whether a client, or else a node, may connect to this node without TLS.
    pub(crate) fn takes_plain(&self, is_client: bool) -> bool {
        self.source.is_optional() || (is_client && self.settings().is_none())
    }

    /// Seconds until the certificate expires; `None` if there is none or it never does.
    pub fn left_s(&self) -> Option<u64> {
        let expiry = self.loaded.read().expiry?;
        Some(expiry.saturating_sub(UnixTime::now().as_secs()))
    }

    /// Starts a client session for `host:port`; `None` means plaintext. Fails on an invalid host.
    pub(crate) fn call(self: &Arc<Self>, address: &str) -> Result<Option<Session>, String> {
        if self.source.is_optional() && self.is_plain(address) {
            return Ok(None);
        }
        let config = self.loaded.read().client.clone();
        let mut session = Session::call(config, self.source.server_name(address)?)?;
        if self.source.is_optional() {
            let credentials = self.clone();
            let address = address.to_string();
            session.unanswered = Some(Box::new(move || credentials.note_plaintext(&address)));
        }
        Ok(Some(session.explaining(self.source.explainer())))
    }

    /// Starts a server session for the client that has sent `hello`, which the session has yet to
    /// be given. Fails without a certificate.
    pub(crate) fn answer(&self, hello: &[u8], prefers_http2: bool) -> Result<Session, String> {
        let loaded = self.loaded.read().clone();
        let config = if alpn::offers_http2(hello) {
            loaded.alpn_servers.as_ref().map(|configs| &configs[usize::from(prefers_http2)])
        } else {
            loaded.server.as_ref()
        };
        let mut session = Session::answer(config.ok_or("this node has no certificate")?.clone())?;
        session.uses_common_name = self.uses_common_names.load(Ordering::Relaxed);
        Ok(session.explaining(self.source.explainer()))
    }

    /// Checks that a connecting peer's certificate is valid for a server at `address`. Otherwise
    /// any client certificate from the same CA could impersonate a node.
    pub(crate) fn check_server(&self, session: &Session, address: &str) -> Result<(), String> {
        if session.is_tls12() {
            return Err("it uses TLS 1.2, which only clients may".into());
        }
        let Some((own, intermediates)) = session.shown().split_first() else {
            return Err("it shows no certificate, and a node needs one".into());
        };

        let name = self.source.server_name(address)?;
        let now = UnixTime::now();
        let trust = self.loaded.read().trust.clone();
        let verified = trust.verify_server_cert(own, intermediates, &name, &[], now);
        verified.map(drop).map_err(|error| self.source.explainer()(&error))
    }

    /// Checks that the client certificate names this user. The handshake has verified its chain.
    pub(crate) fn check_user(&self, session: &Session, name: &str) -> Result<(), String> {
        if !session.uses_common_name && ServerName::try_from(name).is_err() {
            return Err(format!(
                "no certificate can name the user \"{name}\" without --tls-common-name-users"
            ));
        } else if session.shown().is_empty() {
            return Err(format!("user \"{name}\" gives no password, and shows no certificate"));
        }

        let named = Self::find_user(session, [name].into_iter()).map(drop);
        named.ok_or_else(|| format!("the certificate is not for the user \"{name}\""))
    }

    /// The position of the first of these users whom the client certificate names.
    pub(crate) fn find_user<'a>(
        session: &Session,
        mut names: impl Iterator<Item = &'a str>,
    ) -> Option<usize> {
        let shown = session.shown().first()?;
        if session.uses_common_name {
            let own = common_name::of(shown)?;
            return names.position(|name| name.as_bytes() == own);
        }

        let shown = ParsedCertificate::try_from(shown).ok()?;
        names.position(|name| {
            ServerName::try_from(name).is_ok_and(|host| verify_server_name(&shown, &host).is_ok())
        })
    }

    fn is_plain(&self, address: &str) -> bool {
        let since = self.plain.lock().get(address).copied();
        since.is_some_and(|since| since.elapsed() < PLAIN_FOR)
    }

    /// The server at this address did not answer in TLS.
    fn note_plaintext(&self, address: &str) {
        let mut plain = self.plain.lock();
        plain.retain(|_, since| since.elapsed() < PLAIN_FOR);
        if plain.len() < MAX_PLAIN {
            plain.insert(address.to_string(), Instant::now());
        }
    }
}

/// Omits the private key.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Credentials").field(&self.source).finish()
    }
}

impl Loaded {
    #[cfg(feature = "cli")]
    fn check_node(&self, source: &dyn Source, address: Option<&str>) -> Result<(), String> {
        let Some(Settings { own: Some((path, _)), .. }) = source.settings() else {
            return Ok(());
        };
        let checked = self.trust.check_node(address.map(name_of).transpose()?);
        checked.map_err(|error| unusable(path, &explain(&error)))
    }

    fn read(source: &dyn Source, min_version: MinVersion) -> Result<Self, String> {
        let provider = provider();
        let (authorities, own) = source.certificates()?;
        let (authority_path, own_path) = source.paths();

        let roots = roots(&authorities, authority_path)?;
        let lists = match source.settings() {
            Some(settings) => settings.lists()?,
            None => Vec::new(),
        };

        let chain = own.as_ref().map(|(chain, _)| &chain[..]);
        let trust = Trust::new(&roots, &lists, &provider, chain);
        let trust = Arc::new(trust?.with_issuers(authorities, &provider));
        if let Some(path) = own_path {
            trust.check_own(path)?;
            // This is only a warning. A failed reload would keep the old CA file, and the node
            // would go on accepting the other certificates that the new list revokes.
            if chain.into_iter().flatten().any(|own| revocation::is_revoked(own, &lists)) {
                log::warn!("the certificate in {} is revoked: replace it", path.display());
            }
        }

        if !lists.is_empty() {
            let revoked = counted(revocation::count(&lists), "certificate", "certificates");
            log::info!("{} revokes {revoked}", authority_path.display());
        }

        let refused = |error: Error| match error {
            Error::InconsistentKeys(InconsistentKeys::KeyMismatch) => {
                "the private key does not belong to the certificate".to_string()
            }
            error => explain(&error),
        };
        let refused = |error| unusable(own_path.unwrap_or(authority_path), &refused(error));
        let asks_clients = source.settings().is_some_and(|settings| settings.asks_clients);
        let client = client(&provider, &trust, own.as_ref()).map_err(refused)?;
        let server =
            own.map(|own| server(&provider, &roots, lists, own, asks_clients, min_version));
        let server = server.transpose().map_err(refused)?;

        Ok(Self {
            alpn_servers: server.clone().map(alpn::enable),
            expiry: trust.expiry(),
            trust,
            client: Arc::new(client),
            server: server.map(Arc::new),
        })
    }
}

#[expect(
    deprecated,
    reason = "it lacks key exchange against quantum computers; the provider that has it needs more \
              tools to be built"
)]
pub(super) fn provider() -> Arc<CryptoProvider> {
    Arc::new(CryptoProvider {
        // Without P-384, which the library prefers: it takes a node more than a millisecond.
        kx_groups: vec![X25519, SECP256R1],
        ..ring::default_provider()
    })
}

fn client(
    provider: &Arc<CryptoProvider>,
    trust: &Arc<Trust>,
    own: Option<&KeyChain>,
) -> Result<ClientConfig, Error> {
    let config = ClientConfig::builder_with_provider(provider.clone());
    let config = config.with_protocol_versions(&[&TLS13])?;
    // `Trust` delegates to the standard verifier; see there for its one exception.
    let config = config.dangerous();
    let config = config.with_custom_certificate_verifier(trust.clone());

    let mut config = match own {
        Some((chain, key)) => config.with_client_auth_cert(chain.clone(), key.clone_key())?,
        None => config.with_no_client_auth(),
    };
    config.resumption = Resumption::disabled();
    Ok(config)
}

pub(super) fn server(
    provider: &Arc<CryptoProvider>,
    roots: &Arc<RootCertStore>,
    lists: Vec<List>,
    (chain, key): KeyChain,
    asks_clients: bool,
    min_version: MinVersion,
) -> Result<ServerConfig, Error> {
    let callers = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
    let callers = callers.with_crls(lists).allow_unknown_revocation_status();
    let callers = if asks_clients { callers } else { callers.allow_unauthenticated() };
    let callers = callers.build().map_err(|error| Error::General(error.to_string()))?;

    let config = ServerConfig::builder_with_provider(provider.clone());
    let config = match min_version {
        MinVersion::Tls12 => config.with_protocol_versions(&[&TLS13, &TLS12])?,
        MinVersion::Tls13 => config.with_protocol_versions(&[&TLS13])?,
    };
    let config = config.with_client_cert_verifier(callers);
    let mut config = config.with_single_cert(chain, key)?;

    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}

/// Fails if one of the certificates in `path` cannot be a CA.
pub(super) fn roots(
    authorities: &[CertificateDer<'static>],
    path: &Path,
) -> Result<Arc<RootCertStore>, String> {
    let mut roots = RootCertStore::empty();
    for certificate in authorities {
        roots.add(certificate.clone()).map_err(|error| unusable(path, &explain(&error)))?;
    }
    Ok(Arc::new(roots))
}

pub(super) fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, String> {
    let text = pem::text(path)?;
    if text.contains("BEGIN ENCRYPTED") || text.contains("Proc-Type: 4,ENCRYPTED") {
        let why = "the key is encrypted: decrypt it with openssl pkey -in KEY -out NEW";
        return Err(unusable(path, &why));
    }

    let key = PrivateKeyDer::from_pem_slice(text.as_bytes());
    let key = key.map_err(|_| unusable(path, &"there is no intact private key in it"))?;
    if provider().key_provider.load_private_key(key.clone_key()).is_err() {
        let why = "the key type is not supported: use ECDSA P-256 or P-384, Ed25519, or RSA with \
                   2048 to 4096 bits";
        return Err(unusable(path, &why));
    }
    Ok(key)
}

pub(super) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let text = pem::text(path)?;
    let read: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    let all = read.map_err(|error| unusable(path, &error))?;
    if all.is_empty() { Err(unusable(path, &"there is no certificate in it")) } else { Ok(all) }
}

/// The host of an address, as certificates name it.
pub(super) fn name_of(address: &str) -> Result<ServerName<'static>, String> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let name = ServerName::try_from(host.to_string());
    name.map_err(|_| format!("no certificate can name the host \"{host}\""))
}
