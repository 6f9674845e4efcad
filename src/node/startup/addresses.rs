//! The addresses at which a node listens, and who can reach it there.

use std::net::SocketAddr;

use super::data_dir::{Opened, admin_address, listen_address};
use crate::node::{Config, Danger, StartError};

pub(super) struct Addresses {
    pub listen: SocketAddr,
    pub admin: Option<SocketAddr>,
    /// `listen` as the settings or the log spell it, which may be a host name.
    listen_setting: Option<String>,
}

impl Addresses {
    pub fn resolve(config: &Config, opened: &Opened) -> Result<Self, StartError> {
        let listen = listen_address(config, opened.own_address(config))?;
        let listen_setting = config.listens_at(opened.own_address(config));
        let admin = admin_address(config, listen)?;
        Ok(Self { listen, admin, listen_setting })
    }

    /// Refuses insecure addresses, and clears `danger` if the node is not exposed.
    pub fn check_exposure(&self, mut config: Config) -> Result<Config, StartError> {
        let mut danger = None;
        for address in [self.listen].into_iter().chain(self.admin) {
            let found = config.danger_at(address).map_err(StartError::Config)?;
            danger = danger.or(found.cloned());
        }
        config.danger = danger;
        Ok(config)
    }

    /// Tells the operator if the node is insecure, or out of reach of other machines.
    pub fn log_exposure(&self, config: &Config) {
        let listen = self.listen;
        if let Some(setting) = &self.listen_setting {
            warn_of_loopback_name(setting, listen);
        }

        if let Some(Danger { what, .. }) = &config.danger {
            log::warn!("INSECURE: this node listens at {listen}, and {what}");
        } else if listen.ip().is_loopback() {
            log::info!("only programs on this machine reach this node");
        }
    }
}

/// Debian resolves a machine's own name to 127.0.1.1, while other machines get its real address.
fn warn_of_loopback_name(setting: &str, listen: SocketAddr) {
    let host = setting.rsplit_once(':').map_or(setting, |(host, _)| host);
    let is_intended =
        setting.parse::<SocketAddr>().is_ok() || host.eq_ignore_ascii_case("localhost");
    if listen.ip().is_loopback() && !is_intended {
        log::warn!(
            "{host} resolves to the loopback address {} here, so other machines cannot reach this \
             node. If they should, set --listen to an address that they reach, or correct \
             /etc/hosts",
            listen.ip()
        );
    }
}
