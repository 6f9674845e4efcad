//! TLS and cluster secret options, and their reload.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crossbeam::channel::{Receiver, RecvTimeoutError};
use signal_hook::consts::SIGHUP;

use crate::kv::Kv;
use crate::node::{Config, Handle};
use crate::tls::{ClusterSecret, Credentials, MinVersion, Settings};

/// How often certificate files are checked for changes.
const FILE_CHECK: Duration = Duration::from_secs(2);

#[derive(clap::Args)]
pub(super) struct TlsArgs {
    /// Enable TLS with this certificate (PEM), which must name the node's advertised host. `kvcli
    /// tls init` creates one. Reloaded when the files change, and on SIGHUP.
    #[arg(long, env = "RAFTKV_TLS_CERT", value_name = "FILE")]
    tls_cert: Option<PathBuf>,
    /// The private key of that certificate.
    #[arg(long, env = "RAFTKV_TLS_KEY", value_name = "FILE")]
    tls_key: Option<PathBuf>,
    /// CA certificate for verifying peers and client certificates.
    #[arg(long, env = "RAFTKV_TLS_CA", value_name = "FILE")]
    tls_ca: Option<PathBuf>,
    /// Require client certificates (mutual TLS).
    #[arg(long, env = "RAFTKV_TLS_CLIENT_AUTH")]
    tls_client_auth: bool,
    /// Take a client certificate's user from its common name, as etcd does, instead of its DNS
    /// names.
    #[arg(long, env = "RAFTKV_TLS_COMMON_NAME_USERS")]
    tls_common_name_users: bool,
    /// The oldest TLS version to accept from clients. Nodes always use 1.3 with each other.
    #[arg(long, env = "RAFTKV_TLS_MIN_VERSION", value_name = "VERSION", default_value = "1.3",
          value_parser = ["1.2", "1.3"])]
    tls_min_version: String,
    /// Also accept plaintext connections, and dial peers without TLS if they lack it. Only for
    /// migrating a running cluster to TLS or a cluster secret.
    #[arg(long, env = "RAFTKV_TLS_OPTIONAL")]
    tls_optional: bool,
    /// Authenticate and encrypt peer traffic with a shared secret instead of certificates. Clients
    /// are not affected. Create one with `head -c 32 /dev/urandom | base64`. Reloaded on SIGHUP.
    #[arg(long, env = "RAFTKV_CLUSTER_SECRET_FILE", value_name = "FILE")]
    cluster_secret_file: Option<PathBuf>,
}

impl TlsArgs {
    /// Whether the options name a node's key or secret. A CA alone may be meant for `kvcli`.
    pub(super) fn has_secret(&self) -> bool {
        self.tls_key.is_some() || self.tls_cert.is_some() || self.cluster_secret_file.is_some()
    }

    /// Loads the node's credentials; `None` without TLS.
    pub(super) fn credentials(self, cluster: &str) -> Result<Option<Arc<Credentials>>, String> {
        let min_version = match &*self.tls_min_version {
            "1.2" if self.tls_cert.is_none() => {
                return Err(
                    "--tls-min-version 1.2 requires --tls-cert, --tls-key and --tls-ca".into()
                );
            }
            "1.2" => MinVersion::Tls12,
            _ => MinVersion::Tls13,
        };
        if self.tls_common_name_users && self.tls_cert.is_none() {
            return Err(
                "--tls-common-name-users requires --tls-cert, --tls-key and --tls-ca".into()
            );
        }

        if let Some(path) = self.cluster_secret_file {
            let files = [&self.tls_ca, &self.tls_cert, &self.tls_key];
            if self.tls_client_auth || files.iter().any(|file| file.is_some()) {
                let message = "--cluster-secret-file cannot be used with --tls-cert, --tls-key, \
                    --tls-ca or --tls-client-auth";
                return Err(message.into());
            }
            let secret = ClusterSecret {
                path,
                cluster: cluster.to_string(),
                is_optional: self.tls_optional,
            };
            return Credentials::of_secret(secret).map(Some);
        }

        let (authority, own) = match (self.tls_ca, self.tls_cert, self.tls_key) {
            (Some(authority), Some(certificate), Some(key)) => (authority, (certificate, key)),
            (None, None, None) if !self.tls_client_auth && !self.tls_optional => return Ok(None),
            _ => {
                let message = "TLS requires all of --tls-cert, --tls-key and --tls-ca, or \
                     --cluster-secret-file";
                return Err(message.into());
            }
        };

        let settings = Settings {
            authority,
            own: Some(own),
            asks_clients: self.tls_client_auth,
            is_optional: self.tls_optional,
        };
        let credentials = Credentials::read_accepting(settings, min_version)?;
        if self.tls_common_name_users {
            credentials.use_common_names();
        }
        Ok(Some(credentials))
    }
}

/// Refuses a certificate that peers would reject. A node without peers only gets a warning, and so
/// does a wrong name if the log may hold a newer address.
pub(super) fn check(config: &Config) -> Result<(), String> {
    let Some(tls) = &config.tls else {
        return Ok(());
    };
    let listed = config.members.get(&config.id).or(config.listen.as_ref());
    let address = config.address.as_ref().or(listed).map(String::as_str);
    if config.members.len() > 1 || !config.join.is_empty() {
        let is_certain = config.address.is_some() || !config.data.exists();
        tls.check_node(address.filter(|_| is_certain))?;
    }
    if let Err(why) = tls.check_node(address) {
        log::warn!("other nodes would reject this one: {why}");
    }
    Ok(())
}

/// The contents of the certificate files, compared to detect a renewal. Modification times are
/// unreliable here, because Kubernetes replaces a mounted secret through a symbolic link.
#[derive(PartialEq)]
pub(super) struct Files([Option<Vec<u8>>; 3]);

impl Files {
    /// Reads the CA, certificate and key files; `None` if the node has no certificate files.
    pub fn read(tls: Option<&Credentials>) -> Option<Self> {
        let settings = tls?.settings()?;
        let (certificate, key) = settings.own.as_ref()?;
        let paths = [&settings.authority, certificate, key];
        Some(Self(paths.map(|path| std::fs::read(path).ok())))
    }

    /// Reloads the files when they change, until the sender of `ended` is dropped.
    pub fn watch(mut self, node: &Handle<Kv>, tls: Option<&Credentials>, ended: &Receiver<()>) {
        while ended.recv_timeout(FILE_CHECK) == Err(RecvTimeoutError::Timeout) {
            if let Some(changed) = Self::read(tls).filter(|files| *files != self) {
                self = changed;
                reload(node, tls);
            }
        }
    }
}

/// Reloads the certificates or the secret on SIGHUP. Returns false for other signals.
pub(super) fn reload_on_sighup(signal: i32, node: &Handle<Kv>, tls: Option<&Credentials>) -> bool {
    if signal == SIGHUP {
        reload(node, tls);
    }
    signal == SIGHUP
}

fn reload(node: &Handle<Kv>, tls: Option<&Credentials>) {
    let status = node.status();
    let own = status.members.iter().find(|(id, _)| *id == status.id);
    let address = own.map(|(_, address)| address.as_str());
    let what = match tls.and_then(Credentials::settings) {
        Some(_) => "certificates and keys",
        None => "cluster secrets",
    };
    match tls.map(|tls| tls.reload_node(address)) {
        None => log::info!("SIGHUP: this node has no certificates and no secret to reload"),
        Some(Ok(())) => log::info!("the {what} were reloaded"),
        Some(Err(why)) => log::error!("{why}. The previous {what} remain in use"),
    }
}
