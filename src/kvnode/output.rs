//! Messages that several commands print.

use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::storage::{QuarantineCause, Quarantined};

/// Writes to standard output. An error is ignored: the reader of a pipe may close it early.
pub(super) fn say(text: &str) {
    let _ = io::stdout().write_all(text.as_bytes());
}

pub(super) fn warn_of_quarantine(dir: &Path, quarantined: Option<&Quarantined>) {
    let Some(found) = quarantined else {
        return;
    };
    let effect = match found.cause {
        QuarantineCause::SecondCluster => "It holds only the writes made to the second cluster",
        QuarantineCause::Conflict => "It may lack writes that other nodes acknowledged",
        _ => "It lacks writes that the node acknowledged",
    };
    let dir = dir.display();
    eprintln!("kvnode: warning: {dir} is quarantined ({found}). {effect}");
}

/// Says so if root found no service user to give the new files to.
pub(super) fn note_root_owner(dir: &Path) {
    if std::fs::metadata(dir.join("identity")).is_ok_and(|file| file.uid() == 0) {
        eprintln!(
            "kvnode: note: the files belong to root. If the node runs as another user: \
             chown -R USER: {}",
            dir.display()
        );
    }
}
