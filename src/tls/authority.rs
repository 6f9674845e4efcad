//! A small certificate authority (CA), for clusters without a PKI.
//!
//! Generated keys are ECDSA P-256. A signature takes about 20 µs on the event loop; RSA would take
//! many times that.

use std::fmt;
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PKCS_ED25519, PublicKeyData,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime};

use super::common_name::{self, signed_fields};

/// The name of a CA that only its key identifies. Nodes of all releases must give it to the CA of a
/// cluster secret.
const NAME: &str = "raftkv authority";

const DAY: Duration = Duration::from_secs(24 * 3600);
/// Validity of the CA and of the certificates that it issues.
const DAYS: [u32; 2] = [3650, 730];

/// The PKCS #8 prefix of a 32-byte Ed25519 key (RFC 8410).
const BEFORE_SEED: [u8; 16] =
    [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];

/// A certificate and its private key, both as PEM.
#[derive(Clone)]
pub struct Pair {
    /// The public certificate.
    pub certificate: String,
    /// The private key.
    pub key: String,
}

/// Omits the private key.
impl fmt::Debug for Pair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pair").field("certificate", &self.certificate).finish_non_exhaustive()
    }
}

/// Signs the certificates of nodes and clients.
///
/// ```
/// use raftkv::tls::Authority;
///
/// let authority = Authority::make()?;
/// let node = authority.node(&["db1.example.org".into(), "10.0.0.1".into()])?;
/// assert!(node.certificate.starts_with("-----BEGIN CERTIFICATE-----"));
/// # Ok::<(), String>(())
/// ```
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    name: String,
}

/// Omits the private key.
impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authority").finish_non_exhaustive()
    }
}

impl Authority {
    /// How long the certificate of a node or a client is valid.
    #[cfg(feature = "cli")]
    pub(crate) const LIFETIME: Duration = DAY.saturating_mul(DAYS[1]);

    /// Makes an authority with a new key.
    ///
    /// # Errors
    /// If the system has no random numbers.
    pub fn make() -> Result<Self, String> {
        Ok(Self::named(NAME.into(), new_key()?))
    }

    /// Makes an authority with a name of its own, because a revocation list finds its CA by name.
    #[cfg(feature = "cli")]
    pub(crate) fn make_unique() -> Result<Self, String> {
        let key = new_key()?;
        let id = key.public_key_raw().last_chunk().expect("a public key has 65 bytes");
        Ok(Self::named(format!("{NAME} {:016x}", u64::from_be_bytes(*id)), key))
    }

    /// Loads a CA from its PEM private key. The key of a CA from `kvcli tls init` must be followed
    /// by its certificate, which has the CA's name.
    ///
    /// # Errors
    /// If the key is invalid, or is followed only by other certificates.
    pub fn of(key: &str) -> Result<Self, String> {
        let certificates = Vec::from_iter(CertificateDer::pem_slice_iter(key.as_bytes()).flatten());
        let key = KeyPair::from_pem(key).map_err(message)?;
        if certificates.is_empty() {
            return Ok(Self::named(NAME.into(), key));
        }

        let public = key.subject_public_key_info();
        let mut all = certificates.iter();
        let own = all.find(|der| signed_fields(der).is_some_and(|fields| fields.contains(&public)));
        let name = own.and_then(|der| String::from_utf8(common_name::of(der)?).ok());
        Ok(Self::named(name.ok_or("the CA's key belongs to none of the certificates")?, key))
    }

    fn named(name: String, key: KeyPair) -> Self {
        Self { issuer: Issuer::new(own_params(&name), key), name }
    }

    /// Derives a CA from an Ed25519 seed.
    pub(super) fn of_seed(seed: &[u8; 32]) -> Result<Self, String> {
        let key = PrivatePkcs8KeyDer::from([&BEFORE_SEED[..], seed].concat());
        let key = KeyPair::from_pkcs8_der_and_sign_algo(&key, &PKCS_ED25519).map_err(message)?;
        Ok(Self::named(NAME.into(), key))
    }

    /// The authority's own certificate, and its key.
    ///
    /// # Errors
    /// If the system has no random numbers.
    pub fn pair(&self) -> Result<Pair, String> {
        let certificate = own_params(&self.name).self_signed(self.key()).map_err(message)?;
        Ok(Pair { certificate: certificate.pem(), key: self.key().serialize_pem() })
    }

    /// Issues a node certificate for these host names and IP addresses.
    ///
    /// # Errors
    /// If one of them is invalid.
    pub fn node(&self, hosts: &[String]) -> Result<Pair, String> {
        for host in hosts {
            ServerName::try_from(&**host).map_err(|_| format!("\"{host}\" names no host"))?;
        }
        let params = node_params(hosts)?;
        self.sign(params, hosts.first().map_or("", |host| host))
    }

    /// Issues a node certificate that never expires.
    pub(super) fn lasting_node(&self, host: &str) -> Result<Pair, String> {
        let mut params = node_params(&[host.to_string()])?;
        params.not_before = rcgen::date_time_ymd(1970, 1, 1);
        params.not_after = rcgen::date_time_ymd(9999, 12, 31);
        self.issue(&params)
    }

    /// Issues a client certificate, which authenticates the user `name` without a password. A node
    /// cannot use it. A name that no host can have is only its common name.
    ///
    /// # Errors
    /// If the system has no random numbers.
    pub fn client(&self, name: &str) -> Result<Pair, String> {
        let host = ServerName::try_from(name).is_ok().then(|| name.to_string());
        let mut params = CertificateParams::new(Vec::from_iter(host)).map_err(message)?;
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        self.sign(params, name)
    }

    pub(super) fn key(&self) -> &KeyPair {
        self.issuer.key()
    }

    fn sign(&self, params: CertificateParams, name: &str) -> Result<Pair, String> {
        let mut params = valid_for(params, DAYS[1], name);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        self.issue(&params)
    }

    /// Signs a certificate with a new key.
    pub(super) fn issue(&self, params: &CertificateParams) -> Result<Pair, String> {
        let key = new_key()?;
        let certificate = params.signed_by(&key, &self.issuer).map_err(message)?;
        Ok(Pair { certificate: certificate.pem(), key: key.serialize_pem() })
    }
}

/// A node is a server, and a client of the other nodes.
fn node_params(hosts: &[String]) -> Result<CertificateParams, String> {
    let mut params = CertificateParams::new(hosts).map_err(message)?;
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    Ok(params)
}

fn own_params(name: &str) -> CertificateParams {
    let mut params = valid_for(CertificateParams::default(), DAYS[0], name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

/// Backdated by a day, to tolerate clock skew.
fn valid_for(mut params: CertificateParams, days: u32, name: &str) -> CertificateParams {
    let today = Duration::from_secs(UnixTime::now().as_secs());
    let since_1970 = |time: Duration| rcgen::date_time_ymd(1970, 1, 1) + time;
    params.not_before = since_1970(today.saturating_sub(DAY));
    params.not_after = since_1970(today + DAY * days);
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

/// The library's own choice is P-384, with which a handshake takes a node ten times as long.
fn new_key() -> Result<KeyPair, String> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(message)
}

fn message(error: rcgen::Error) -> String {
    error.to_string()
}
