//! Backups that kvnode makes of a data directory, and the permissions of data and backups.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::thread;

use super::{parsed, refused, said};
use crate::common::processes::{Cluster, kvcli, kvnode, text};
use crate::processes::data_dirs::{contents, stopped};

fn backup(cluster: &Cluster, file: &Path) -> Command {
    let mut command = kvnode();
    command.arg("backup").arg(cluster.data(1)).arg(file);
    command
}

fn get(file: &Path, key: &str) -> String {
    said(kvcli().arg("--backup").arg(file).args(["get", key]))
}

#[test]
fn a_backup_of_a_busy_directory_has_every_write_acknowledged_before_it() {
    let cluster = Cluster::start_with(1, &["--snapshot-log-bytes", "20000"]);
    let (clerk, file) = (cluster.clerk(), cluster.dir().join("backup"));
    clerk.add("count", 1).unwrap();
    thread::scope(|scope| {
        let backups = scope.spawn(|| {
            for _ in 0..5 {
                let before = parsed(&clerk.get("count").unwrap().unwrap());
                said(&mut backup(&cluster, &file));
                assert!(parsed(get(&file, "count").trim().as_bytes()) >= before);
                fs::remove_file(&file).unwrap();
            }
        });
        while !backups.is_finished() {
            clerk.add("count", 1).unwrap();
        }
    });
}

#[test]
fn a_backup_needs_no_snapshot_and_reports_quarantine_and_damage() {
    let cluster = stopped();
    let (data, file) = (cluster.data(1), cluster.dir().join("backup"));
    let shown = said(&mut backup(&cluster, &file));
    assert!(shown.contains("known to be committed: up to entry"), "{shown}");
    assert_eq!(get(&file, "key-9"), "value", "the log is left out");
    fs::remove_file(&file).unwrap();

    fs::write(data.join("quarantine"), "diverged\nwhy\n").unwrap();
    refused(&backup(&cluster, &file).output().unwrap(), 4, "(diverged)");
    fs::write(data.join("quarantine"), "rolled-back\nwhy\n").unwrap();
    let inspected = kvnode().arg("inspect").arg(&data).output().unwrap();
    assert!(text(&inspected.stdout).contains("quarantine rolled-back: why\nlast entry term "));
    refused(&backup(&cluster, &file).output().unwrap(), 1, "may lack acknowledged writes");
    fs::remove_file(&file).unwrap();

    let log = data.join("log-00000000000000000001");
    let mut bytes = fs::read(&log).unwrap();
    let at = bytes.windows(5).position(|it| it == b"key-5").unwrap();
    bytes[at] ^= 1;
    fs::write(log, bytes).unwrap();
    let output = backup(&cluster, &file).output().unwrap();
    refused(&output, 1, "is quarantined (rolled-back");
    fs::remove_file(&file).unwrap();
    fs::remove_file(data.join("quarantine")).unwrap();
    refused(&backup(&cluster, &file).output().unwrap(), 1, "may lack acknowledged writes");
    assert_eq!(get(&file, "key-4"), "value");
    let keys = said(kvcli().arg("--backup").arg(&file).arg("scan"));
    assert_eq!(keys.lines().count(), 5, "{keys}");

    fs::remove_file(&file).unwrap();
    said(backup(&cluster, &file).args(["--before-index", "3"]));
}

#[test]
fn data_and_backups_are_private_also_in_an_older_installation() {
    let mut cluster = stopped();
    let data = cluster.data(1);
    let files = contents(&data).into_keys().filter(|name| !name.ends_with(".new"));
    let mut paths: Vec<_> = files.map(|name| data.join(name)).collect();
    paths.push(data);
    let check = |path: &Path| {
        let mode = fs::metadata(path).unwrap().permissions().mode();
        assert_eq!(mode & 0o077, 0, "others can read {path:?}");
    };
    for path in &paths {
        check(path);
        fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap();
    }
    cluster.restart([1]).unwrap();
    paths.retain(|path| !path.ends_with("stopped"));
    let backups = ["online", "offline"].map(|name| cluster.dir().join(name));
    said(cluster.cli().arg("backup").arg(&backups[0]));
    said(&mut backup(&cluster, &backups[1]));
    paths.iter().chain(&backups).for_each(|path| check(path));
}
