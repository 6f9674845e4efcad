//! Keeps a copy of the keys under `config/`. It connects as `kvcli` does.

use std::collections::BTreeMap;
use std::time::Duration;

use raftkv::client::{Clerk, Error};
use raftkv::kv::{Changed, Watch};

fn follow() -> Result<(), Error> {
    let mut config = BTreeMap::new();
    for changeset in Clerk::from_env()?.watch_present(Watch::prefix("config/", 0))? {
        for change in changeset?.changes {
            match change.now {
                Changed::Put { value, .. } => config.insert(change.key, value),
                Changed::Deleted | Changed::Expired => config.remove(&change.key),
            };
        }
        println!("now using {config:?}");
    }
    Ok(())
}

/// Starts over after any error.
pub fn main() {
    while let Err(error) = follow() {
        eprintln!("keeping the last configuration: {error}");
        std::thread::sleep(Duration::from_secs(1));
    }
}
