//! Derives peer certificates from a shared secret.
//!
//! Every node derives the same CA key, and issues itself an in-memory certificate at each start.
//! Such a certificate proves knowledge of the secret, which is never sent. It names no host,
//! because any holder of the secret could issue one for any host.
//!
//! Anyone who connects sees the certificate and can guess secrets offline. So short secrets are
//! refused, and the derivation is memory-hard.

use std::fs::File;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use argon2::{Algorithm, Argon2, Params, Version};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{AlertDescription, Error};

use super::authority::{Authority, Pair};
use super::credentials::{Credentials, MinVersion, Settings, name_of};
use super::error::{explain, is_of_another_authority, unusable};
use super::source::Source;
use super::trust::KeyChain;
use crate::util::input::{self, BOM};

/// The name in all certificates that are derived from a secret.
const NAME: &str = "raftkv-node";

/// Domain separation: another purpose or derivation needs another string.
const PURPOSE: &str = "raftkv: authority of the cluster ";

/// The memory that Argon2 fills. Changing it changes the CA.
const ARGON2_MEMORY_KIB: u32 = 64 << 10;

/// The passes over that memory, which take about 0.2 s in all. Changing them changes the CA.
const ARGON2_PASSES: u32 = 3;

/// The shortest secret, in characters.
const SHORTEST: usize = 24;

/// Maximum size of the secret file, in bytes.
const LONGEST: u64 = 4096;

/// How comments and PEM markers begin. Anyone could guess such a line.
const NO_SECRET: [&str; 4] = ["#", "; ", "// ", "-----"];

const HOW_TO_MAKE: &str = "make one with: head -c 32 /dev/urandom | base64";

/// A shared secret with which nodes authenticate each other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterSecret {
    /// The secret file: one line of at least 24 characters. Secrets on further lines are also
    /// trusted, for rotation. Comments are refused.
    pub path: PathBuf,
    /// The name of the cluster. Clusters of other names that have the same secret stay apart.
    pub cluster: String,
    /// Whether to allow plaintext peers without the secret, during a rolling migration.
    pub is_optional: bool,
}

impl Credentials {
    /// Derives node credentials from the cluster secret, in about 0.4 s. Only peers must use TLS.
    ///
    /// # Errors
    /// A message that names the file, without revealing its contents.
    pub fn of_secret(secret: ClusterSecret) -> Result<Arc<Self>, String> {
        Self::of(Box::new(secret), MinVersion::Tls13)
    }
}

impl Source for ClusterSecret {
    fn certificates(&self) -> Result<(Vec<CertificateDer<'static>>, Option<KeyChain>), String> {
        self.read().map(|(trusted, own)| (trusted, Some(own)))
    }

    fn paths(&self) -> (&Path, Option<&Path>) {
        (&self.path, Some(&self.path))
    }

    fn settings(&self) -> Option<&Settings> {
        None
    }

    fn is_optional(&self) -> bool {
        self.is_optional
    }

    fn server_name(&self, _address: &str) -> Result<ServerName<'static>, String> {
        name_of(NAME)
    }

    fn explainer(&self) -> fn(&Error) -> String {
        explained
    }
}

impl ClusterSecret {
    /// The authorities that are trusted, and a new certificate of the first one.
    pub(super) fn read(&self) -> Result<(Vec<CertificateDer<'static>>, KeyChain), String> {
        let failed = |why: String| unusable(&self.path, &why);
        let text = text_of(&self.path)?;
        let is_comment = |line| NO_SECRET.iter().any(|start| unmarked(line).starts_with(start));
        if let Some(index) = text.lines().position(is_comment) {
            return Err(failed(format!(
                "line {} is a comment or a PEM marker, and every line counts as a secret: delete \
                 it. In a running cluster, first move it to the end on all nodes, and reload them",
                index + 1
            )));
        }

        let lines = text.lines().map(str::trim);
        let secrets: Vec<_> = lines.filter(|line| !unmarked(line).is_empty()).collect();
        if secrets.iter().any(|secret| secret.chars().count() < SHORTEST) {
            return Err(failed(format!(
                "a secret in it has less than {SHORTEST} characters: {HOW_TO_MAKE}"
            )));
        }

        // A byte-order mark counts as part of the secret, but editors add and remove it. So a node
        // presents the form that its file has, and trusts both.
        let other_forms = secrets.iter().map(|secret| {
            if secret.starts_with(BOM) {
                unmarked(secret).to_string()
            } else {
                format!("{BOM}{secret}")
            }
        });
        let forms = secrets.iter().map(|secret| secret.to_string()).chain(other_forms);
        let authorities = forms.map(|secret| self.authority(&secret));
        let authorities: Vec<_> = authorities.collect::<Result<_, _>>().map_err(failed)?;

        let Some(first) = authorities.first() else {
            return Err(failed(format!("there is no secret in it: {HOW_TO_MAKE}")));
        };
        let own = first.lasting_node(NAME).and_then(decoded).map_err(failed)?;

        let trusted = authorities.iter().map(|authority| {
            let (chain, _) = authority.pair().and_then(decoded)?;
            Ok(chain)
        });
        let trusted: Vec<_> = trusted.collect::<Result<_, _>>().map_err(failed)?;
        Ok((trusted.concat(), own))
    }

    /// The authority that all nodes make from this secret.
    fn authority(&self, secret: &str) -> Result<Authority, String> {
        let salt = format!("{PURPOSE}{}", self.cluster);
        let mut seed = [0; 32];
        let params = Params::new(ARGON2_MEMORY_KIB, ARGON2_PASSES, 1, Some(seed.len()));
        let made = params.and_then(|params| {
            let argon2 = Argon2::new(Algorithm::Argon2id, Version::V0x13, params);
            argon2.hash_password_into(secret.as_bytes(), salt.as_bytes(), &mut seed)
        });
        made.map_err(|error| error.to_string())?;
        Authority::of_seed(&seed)
    }
}

fn unmarked(line: &str) -> &str {
    line.trim_start_matches(BOM).trim()
}

fn decoded(pair: Pair) -> Result<KeyChain, String> {
    let certificate = CertificateDer::from_pem_slice(pair.certificate.as_bytes());
    let certificate = certificate.map_err(|error| error.to_string())?;
    let key = PrivateKeyDer::from_pem_slice(pair.key.as_bytes());
    Ok((vec![certificate], key.map_err(|error| error.to_string())?))
}

/// Reads the file, unless it is world-accessible. Group access is allowed, so that root can own it.
fn text_of(path: &Path) -> Result<String, String> {
    let failed = |error: std::io::Error| unusable(path, &error);
    let file = File::open(path).map_err(failed)?;
    let mode = file.metadata().map_err(failed)?.permissions().mode();
    if mode & 0o007 != 0 {
        let shown = path.display();
        let why = format!("every user of this machine can open it: chmod o= {shown}");
        return Err(unusable(path, &why));
    }

    let mut bytes = Vec::new();
    let len = file.take(LONGEST + 1).read_to_end(&mut bytes);
    if len.map_err(failed)? as u64 > LONGEST {
        Err(unusable(path, &"it is too long for a secret"))
    } else {
        input::text(bytes).map_err(failed)
    }
}

/// Says what is wrong between two nodes, at least one of which has a secret.
fn explained(error: &Error) -> String {
    use AlertDescription::{BadCertificate, DecryptError, UnknownCA};
    let is_untrusted = match error {
        Error::InvalidCertificate(why) => is_of_another_authority(why),
        Error::AlertReceived(alert) => matches!(alert, UnknownCA | BadCertificate | DecryptError),
        _ => false,
    };
    if is_untrusted {
        "it does not have the same secret as this node: --cluster-secret-file and \
                 --cluster-name must be the same on all nodes"
            .into()
    } else {
        explain(error)
    }
}
