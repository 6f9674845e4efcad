//! Chooses the names of a node's files, so that it shares them with no copy of itself.
//!
//! A copy of a data directory has its original's id and lineage, and differs only in its address.
//! A node uses the plain names unless it may have moved, or they belong to another address. Then
//! its names include its address. It cannot tell a move from a copy, so it leaves the other files.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::lineage;
use super::series::Series;
use crate::raft::NodeId;
use crate::storage::archive::Base;

/// The node that writes a series.
pub(super) struct Owner<'a> {
    pub id: NodeId,
    /// The address in its settings. A copy has its own from its first start on.
    pub address: &'a str,
    /// Its address in the log.
    pub recorded: &'a str,
}

#[derive(Default)]
pub(super) struct Naming {
    chosen: Option<Series>,
    /// The node's address in each backup with a plain name.
    addresses: BTreeMap<PathBuf, String>,
}

impl Naming {
    /// The series to use now. Call it before each use: another volume may have been mounted.
    pub fn choose(&mut self, plain: Series, owner: &Owner) -> Result<Series, String> {
        let addressed = plain.at(owner.address);
        if self.chosen.as_ref() == Some(&addressed) {
            return Ok(addressed);
        }

        let chosen = match self.owns_plain(&plain, &addressed, owner) {
            Ok(true) => plain,
            Ok(false) => {
                warn_of_others(&addressed, owner);
                addressed
            }
            // The caller reads the directory too, and reports what is wrong with it.
            Err(error) => return self.chosen.clone().ok_or(error),
        };
        Ok(self.chosen.insert(chosen).clone())
    }

    fn owns_plain(
        &mut self,
        plain: &Series,
        addressed: &Series,
        owner: &Owner,
    ) -> Result<bool, String> {
        // A node that has used its address keeps it, or it would never delete those files.
        if owner.address != owner.recorded
            || addressed.of_archive().directory().exists()
            || !addressed.files()?.is_empty()
        {
            return Ok(false);
        }

        let extra = plain.of_archive().files().unwrap_or_default();
        let files = plain.files()?.into_iter().chain(extra);
        let mut known = std::mem::take(&mut self.addresses);
        self.addresses.extend(files.filter_map(|(_, file)| {
            let address = known.remove(&file).or_else(|| address_in(&file, owner.id))?;
            Some((file, address))
        }));
        Ok(self.addresses.values().all(|address| address == owner.address))
    }
}

fn address_in(backup: &Path, id: NodeId) -> Option<String> {
    let members = Base::open(backup).ok()?.info.meta.configuration.configuration;
    Some(members.contact(id)?.address.clone())
}

fn warn_of_others(series: &Series, Owner { id, address, .. }: &Owner) {
    if lineage::has_other_address(series.of_archive().directory()) {
        log::warn!(
            "{} has backups of node {id} at another address than {address}. This node neither \
             counts nor deletes them. If it has moved, delete them when you no longer need them",
            series.directory().display()
        );
    }
}

#[cfg(test)]
mod tests;
