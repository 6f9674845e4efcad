//! The rows of the commands for backups.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use bytes::Bytes;

use super::Order;
use crate::cli::commands::catalog::{Operand, Opt, Spec, number, prefix_end};
use crate::cli::parse::parser::{Arguments, Command};

/// Copies the state of a cluster to a file.
pub const BACKUP: Spec = Spec {
    name: "backup",
    aliases: &[],
    usage: "backup FILE [--node ID]",
    summary: "copy the whole state to a file of this machine",
    details: "The file has every write that was acknowledged before the command, and is verified. \
              It comes from a node that does not lead, or from the one of --node, and the cluster \
              goes on meanwhile. kvcli --backup FILE reads from it: kvcli --backup FILE get KEY. \
              kvcli restore puts its keys back into a running cluster, and kvnode restore makes a \
              new cluster of it.",
    examples: &["backup monday.backup", "backup monday.backup --node 2"],
    options: &[Opt::taking("--node", "ID", "copy the state of this node")],
    operands: &[Operand::Value],
    required: 1,
    repeats: false,
    build: |arguments| {
        let node = arguments.take("--node");
        let node = node.map(|id| number(&id, "--node")).transpose()?;
        let file = file(arguments)?;
        Ok(Command::Backup(Order::Make { file, node }))
    },
};

/// Puts keys of a backup into a cluster.
pub const RESTORE: Spec = Spec {
    name: "restore",
    aliases: &[],
    usage: "restore FILE [KEY] | restore FILE --prefix P",
    summary: "give keys the values that a backup has",
    details: "Without KEY and --prefix, all keys of the backup. Keys that the backup lacks stay as \
              they are. Each key counts as changed now. A key that was to expire has as much time \
              as it had left; keys of leases are left out, because their owners are gone. So are \
              keys that had no time left. Keys beyond the cluster's size limits are named at the \
              end, and kvcli exits with 1. If it fails in the middle, it can be repeated.",
    examples: &["restore monday.backup --prefix config/"],
    options: &[Opt::taking(
        "--prefix",
        "P",
        "only the keys that begin with P",
    )],
    operands: &[Operand::Value, Operand::Key],
    required: 1,
    repeats: false,
    build: |arguments| {
        let file = file(arguments)?;
        let (start, end) = match (arguments.operand(), arguments.take("--prefix")) {
            (Some(_), Some(_)) => return Err("KEY and --prefix: one is too many".into()),
            (Some(key), None) => {
                let after = [&key[..], b"\0"].concat();
                (key, Some(after.into()))
            }
            (None, Some(prefix)) => {
                let end = prefix_end(&prefix);
                (prefix, end)
            }
            (None, None) => (Bytes::new(), None),
        };
        Ok(Command::Backup(Order::Restore { file, start, end }))
    },
};

fn file(arguments: &mut Arguments) -> Result<PathBuf, String> {
    let name = arguments.required("FILE")?;
    Ok(OsStr::from_bytes(&name).into())
}
