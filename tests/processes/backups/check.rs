//! Mixes writes with what happens to a backup directory and to its nodes: small, shared and
//! replaced volumes, removed files, wrong clocks, restarts, a restore and a drill. The oracle is
//! the test's own journal of acknowledged writes. After each event:
//!
//! - no write was refused, and the directory restores all of them;
//! - `doctor` has no finding about backups;
//! - the oldest moment that `doctor` or a metric promises is restored exactly;
//! - so is the oldest moment that no event has destroyed, and the end of each other lineage.
//!
//! A seed draws the order of the events, and even seeds use three nodes. `RAFTKV_SEED` is the first
//! seed, `RAFTKV_BACKUP_SEEDS` their number, and `RAFTKV_BIN_DIR` chooses another `kvnode`.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{env, fs, thread};

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use super::said;
use super::scheduled::backups;
use crate::common::processes::{Cluster, kvcli, kvnode, text};
use crate::common::{STEADY, http, resp, scaled, wait_for};

const KEEP: usize = 2;
const VALUE_BYTES: usize = 128 << 10;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Volume {
    Large,
    /// Holds the backups, but not the log of one burst.
    Small,
    /// Holds node 1's data directory too.
    Shared,
}

#[derive(Clone, Copy, Debug)]
enum Event {
    Burst,
    Restart,
    /// One start with this offset of the clock.
    WrongClock(&'static str),
    ReplaceVolume,
    /// Another program removes the directory's entries with this extension.
    Remove(&'static str),
    Restore,
    /// A second cluster is restored from the directory, and writes its own backups there.
    Drill,
}

/// A time between two writes, and the journal's value at that time.
#[derive(Clone, Debug)]
struct Moment {
    unix_seconds: f64,
    journal: String,
}

/// A lineage that no longer runs.
struct Ended {
    archive: PathBuf,
    journal: String,
}

/// A tmpfs, until this is dropped.
struct Mount(PathBuf);

impl Mount {
    fn new(path: &Path, mib: u64) -> Self {
        fs::create_dir_all(path).unwrap();
        let size = format!("size={mib}m");
        said(Command::new("mount").args(["-t", "tmpfs", "-o", &size, "backups"]).arg(path));
        Self(path.into())
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

struct Check {
    mounts: Vec<Mount>,
    cluster: Cluster,
    volume: Volume,
    directory: PathBuf,
    random: ChaCha8Rng,
    founded: f64,
    journal: String,
    moments: Vec<Moment>,
    /// The oldest moment that the directory must still hold.
    retained: Option<Moment>,
    ended: Vec<Ended>,
}

fn now() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs_f64()
}

fn configure(cluster: &mut Cluster, directory: &Path) {
    let options = format!("--backup-keep {KEEP} --election-ms {} --backup-dir", STEADY.as_millis());
    for id in cluster.ids() {
        cluster.give(id, &Vec::from_iter(options.split(' ').chain(directory.to_str())));
    }
    cluster.use_prebuilt_nodes();
}

/// Node 1's archive, whose path selects the cluster's lineage.
fn archive_of(cluster: &Cluster, directory: &Path) -> PathBuf {
    let lineage = cluster.status(1).gauge("lineage").unwrap();
    directory.join(format!("raftkv-node1-{lineage:013x}.archive"))
}

/// The journal that the files restore.
fn restored(from: &Path, point: &[&str]) -> Result<String, Output> {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("backup");
    let output = kvnode().arg("backup").arg(from).arg(&file).args(point).output().unwrap();
    if !output.status.success() {
        return Err(output);
    }
    Ok(said(kvcli().arg("--backup").arg(&file).args(["get", "journal"])))
}

/// Waits until the nodes say that they have archived the last write, and the files agree.
fn await_archived(cluster: &Cluster, directory: &Path, journal: &str) {
    let written = now();
    for id in cluster.ids() {
        cluster.await_that("the archive keeps up", || {
            // The lag changes once a second, and each request costs the node CPU time.
            thread::sleep(Duration::from_millis(250));
            now() - metric(cluster, id, "archive_lag") > written
                && metric(cluster, id, "archive_window") > 0.0
                && metric(cluster, id, "backup_age") < 3600.0
        });
    }
    wait_for(|| match restored(&archive_of(cluster, directory), &[]) {
        Ok(found) if found == journal => Ok(()),
        other => Err(format!("the files do not restore {journal}: {other:?}")),
    });
}

fn metric(cluster: &Cluster, id: u64, name: &str) -> f64 {
    let page = http::get(cluster.address(id), "/metrics").text();
    let prefix = format!("raftkv_{name}_seconds ");
    let value = page.lines().find_map(|line| line.strip_prefix(&prefix));
    value.map_or(f64::NAN, |it| it.parse().unwrap())
}

impl Check {
    fn start(volume: Volume, nodes: u64, seed: u64) -> Self {
        let mut cluster = Cluster::not_started(nodes);
        let directory = cluster.data(1).with_file_name("backups");
        let mounts = match volume {
            Volume::Large => Vec::new(),
            Volume::Small => vec![Mount::new(&directory, 4 * nodes)],
            Volume::Shared => vec![Mount::new(directory.parent().unwrap(), 160)],
        };
        configure(&mut cluster, &directory);
        let founded = now();
        cluster.restart(1..=nodes).unwrap();
        // Overwritten values in the watch history would make the backups outgrow the volume.
        cluster.await_that("the history is limited", || {
            cluster.run(&["history", "1MiB"]).status.success()
        });
        Self {
            mounts,
            cluster,
            volume,
            directory,
            random: ChaCha8Rng::seed_from_u64(seed),
            founded,
            journal: String::new(),
            moments: Vec::new(),
            retained: None,
            ended: Vec::new(),
        }
    }

    /// An append shows a write that is lost, repeated or out of order.
    fn write(&mut self) {
        let word = format!("{:x},", self.random.next_u32());
        self.cluster.clerk().append("journal", &word).unwrap();
        self.journal += &word;
    }

    fn restart(&mut self, under: &[&str]) {
        let ids = self.cluster.ids();
        self.cluster.kill(ids.clone()).unwrap();
        self.cluster.run_under(1, under);
        self.cluster.restart(ids).unwrap();
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Burst => self.burst(),
            Event::Restart => self.restart(&[]),
            Event::WrongClock(offset) => {
                // faketime itself would stay the node's parent, and get its signals.
                let library =
                    said(Command::new("faketime").args(["-m", "now", "printenv", "LD_PRELOAD"]));
                let library = format!("LD_PRELOAD={}", library.trim());
                let offset = format!("FAKETIME={offset}");
                self.restart(&["env", &library, &offset, "FAKETIME_DONT_FAKE_MONOTONIC=1"]);
                self.write();
                await_archived(&self.cluster, &self.directory, &self.journal);
                self.promised_since();
                self.restart(&[]);
                self.await_right_clock();
            }
            Event::ReplaceVolume => {
                if self.volume == Volume::Small {
                    let mib = 4 * self.cluster.ids().len() as u64;
                    self.mounts.push(Mount::new(&self.directory, mib));
                } else {
                    self.remove(&self.directory);
                }
                self.retained = None;
                self.ended.clear();
            }
            Event::Remove(extension) => {
                let entries = Vec::from_iter(fs::read_dir(&self.directory).unwrap());
                for path in entries.into_iter().map(|it| it.unwrap().path()) {
                    if path.extension().is_some_and(|it| it == extension) {
                        self.remove(&path);
                    }
                }
                self.retained = None;
                self.ended.clear();
            }
            Event::Restore => {
                let archive = archive_of(&self.cluster, &self.directory);
                let ids = self.cluster.ids();
                self.cluster.kill(ids.clone()).unwrap();
                self.cluster.restore(&archive, ids.clone());
                self.founded = now();
                self.cluster.restart(ids).unwrap();
                self.ended.push(Ended { archive, journal: self.journal.clone() });
            }
            Event::Drill => self.drill(),
        }
    }

    /// A leader sets the cluster's clock back only after two seconds of readings.
    fn await_right_clock(&self) {
        // Until a node has applied its log, it answers `TIME` from its own clock.
        self.cluster.clerk().get("any").unwrap();
        let mut client = resp::Client::connect(self.cluster.address(1));
        self.cluster.await_that("the cluster's clock is right", || {
            let time = resp::strings(&client.ask("TIME"));
            let seconds = time.first().and_then(|it| it.parse::<f64>().ok());
            seconds.is_some_and(|it| (it - now()).abs() < 2.0)
        });
    }

    /// Removes a file or a directory in one step, as the nodes see it.
    fn remove(&self, path: &Path) {
        let aside = tempfile::tempdir_in(path.parent().unwrap()).unwrap();
        fs::rename(path, aside.path().join("removed")).unwrap();
    }

    /// Overwrites a value that does not compress, until the log exceeds a volume that is not large.
    fn burst(&mut self) {
        let mib = if self.volume == Volume::Shared { 160 } else { 6 };
        let clerk = self.cluster.clerk();
        let mut value = vec![0; VALUE_BYTES];
        self.random.fill_bytes(&mut value);
        for _ in 0..(mib << 20) / VALUE_BYTES {
            clerk.put("large", &value).expect("a write was refused");
        }
    }

    fn drill(&mut self) {
        let mut drill = Cluster::not_started(1);
        configure(&mut drill, &self.directory);
        fs::create_dir(drill.data(1)).unwrap();
        drill.restore(&archive_of(&self.cluster, &self.directory), [1]);
        drill.restart([1]).unwrap();
        drill.clerk().append("journal", "drill").unwrap();
        let journal = format!("{}drill", self.journal);
        await_archived(&drill, &self.directory, &journal);
        self.ended.push(Ended { archive: archive_of(&drill, &self.directory), journal });
        // A node looks for the backups of other clusters when it starts.
        self.restart(&[]);
    }

    /// The Unix time from which a metric promises every moment.
    fn promised_since(&self) -> f64 {
        let ids = self.cluster.ids().into_iter();
        let window = ids.map(|id| metric(&self.cluster, id, "archive_window")).fold(0.0, f64::max);
        let since = now() - window;
        assert!(since >= self.founded - 1.0, "a window of {window} s is older than the cluster");
        since
    }

    /// The Unix time from which `doctor` promises every moment, once it has no finding.
    fn await_doctor(&self) -> f64 {
        wait_for(|| {
            let output = self.cluster.run(&["doctor", "-o", "json"]);
            let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
            let is_alarm = |finding: &serde_json::Value| {
                let what = finding["what"].as_str().unwrap();
                // A node that is short of space compacts its log at once, so a gap can be real.
                let may_be_true = self.volume == Volume::Shared && what.contains("has a gap")
                    || what.contains("archive is full");
                (what.contains("backup") || what.contains("archive")) && !may_be_true
            };
            let is_quiet = !report["findings"].as_array().unwrap().iter().any(is_alarm);
            let window_ms = report["archive"]["window_ms"].as_f64().filter(|_| is_quiet);
            window_ms.map(|ms| now() - ms / 1000.0).ok_or(format!("doctor says {report}"))
        })
    }

    /// Restores by time from the whole directory, or from an archive that the refusal offers.
    fn find(&self, moment: &Moment) -> Result<(), String> {
        let time = format!("{:.3}", moment.unix_seconds);
        let point = ["--before-time", &time];
        let result = restored(&self.directory, &point);
        let is_found = match &result {
            Ok(journal) => *journal == moment.journal,
            Err(output) => text(&output.stderr)
                .split_whitespace()
                .filter(|word| word.ends_with(".archive"))
                .any(|path| restored(path.as_ref(), &point).is_ok_and(|it| it == moment.journal)),
        };
        is_found.then_some(()).ok_or(format!("{moment:?} is restored as {result:?}"))
    }

    fn verify(&mut self) {
        self.write();
        await_archived(&self.cluster, &self.directory, &self.journal);
        self.await_doctor();
        // The log's times are those of the nodes, so a moment keeps a distance from both writes.
        let began = now();
        thread::sleep(Duration::from_millis(500));
        let moment = Moment { unix_seconds: began + 0.25, journal: self.journal.clone() };
        self.write();
        await_archived(&self.cluster, &self.directory, &self.journal);
        self.moments.push(moment.clone());

        let promised = || self.await_doctor().min(self.promised_since());
        let since = promised();
        if let Some(oldest) = self.moments.iter().find(|it| it.unix_seconds >= since)
            && let Err(why) = self.find(oldest)
        {
            // A full volume may have lost the moment since the promise.
            assert!(self.volume != Volume::Large, "{why}");
            self.cluster.await_that(&why, || promised() > oldest.unix_seconds);
        }
        if self.volume == Volume::Large {
            let retained = self.retained.get_or_insert(moment).clone();
            self.find(&retained).expect("a moment was deleted");
        }
        for ended in &self.ended {
            assert_eq!(restored(&ended.archive, &[]).unwrap(), ended.journal);
        }
        let lineage = format!("{:013x}", self.cluster.status(1).gauge("lineage").unwrap());
        let mut own = backups(&self.directory, 1);
        own.retain(|it| it.to_str().unwrap().contains(&lineage));
        assert!(own.len() <= KEEP, "too many backups: {own:?}");
    }
}

/// Runs the events in an order that the seed draws. Even seeds have three nodes where they fit.
fn run(volume: Volume, events: &[Event]) {
    let variable = |name: &str| env::var(name).map_or(1, |it| it.parse::<u64>().expect(name));
    for seed in (variable("RAFTKV_SEED")..).take(variable("RAFTKV_BACKUP_SEEDS") as usize) {
        let nodes = if seed.is_multiple_of(2) && volume != Volume::Shared { 3 } else { 1 };
        let mut check = Check::start(volume, nodes, seed);
        check.verify();
        let mut events = events.to_vec();
        while !events.is_empty() {
            let event = events.swap_remove(check.random.next_u32() as usize % events.len());
            println!("RAFTKV_SEED={seed}, {volume:?}: {event:?}");
            check.happen(event);
            check.verify();
        }
    }
}

#[test]
fn backups_keep_their_promise_when_files_are_lost() {
    let events = [
        Event::ReplaceVolume,
        Event::Drill,
        Event::Remove("backup"),
        Event::Remove("archive"),
        Event::Burst,
        Event::Restart,
        Event::Restore,
    ];
    run(Volume::Large, &events[..scaled(2, events.len())]);
}

#[test]
#[ignore = "needs faketime"]
fn backups_keep_their_promise_after_a_wrong_clock() {
    let events =
        [Event::WrongClock("-400d"), Event::WrongClock("+400d"), Event::Drill, Event::Restore];
    run(Volume::Large, &events);
}

#[test]
#[ignore = "needs mount"]
fn backups_keep_their_promise_on_a_small_volume() {
    run(Volume::Small, &[Event::Burst, Event::Burst, Event::Restart, Event::ReplaceVolume]);
}

#[test]
#[ignore = "needs mount"]
fn backups_keep_their_promise_on_the_data_volume() {
    run(Volume::Shared, &[Event::Burst, Event::Restart]);
}
