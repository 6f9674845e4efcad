//! The addresses at which a node listens.

use std::net::SocketAddr;

use super::data_dir::{Opened, admin_address, listen_address};
use crate::node::{Config, StartError};

pub(super) struct Addresses {
    pub listen: SocketAddr,
    pub admin: Option<SocketAddr>,
    /// `listen` as the settings or the log spell it, which may be a host name.
    pub listen_setting: Option<String>,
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
}
