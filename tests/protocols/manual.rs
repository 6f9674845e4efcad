//! Sets up TLS and users with the lines of `docs/operate/day-one.md`.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use raftkv::client::Login;
use raftkv::node::Config;
use raftkv::testkit::{free_addresses, program};
use raftkv::tls::{Credentials, Settings};
use tempfile::TempDir;

use crate::common::processes::Cluster;
use crate::common::tls::Secured;

const PAGE: &str = include_str!("../../docs/operate/day-one.md");

/// The operator's directory, which also stands for `/etc/raftkv`.
pub struct Manual {
    directory: TempDir,
    secured: Mutex<Vec<Secured>>,
}

/// The page's first command that contains this text.
fn command(text: &str) -> &'static str {
    let mut commands = PAGE.lines().map(|line| line.trim_start_matches("$ "));
    commands.find(|it| it.contains(text)).expect(text)
}

impl Manual {
    /// Creates the certificates and the administrator's password. All nodes share one host.
    pub fn new() -> Self {
        let manual = Self { directory: TempDir::new().unwrap(), secured: Mutex::default() };
        let host = free_addresses(1).unwrap()[0].ip().to_string();
        manual.run(&[
            &command("kvcli tls init").replace("10.0.0.1", &host),
            command("> admin-password"),
        ]);
        let copy = |from: &str, to: &str| fs::copy(manual.file(from), manual.file(to)).unwrap();
        copy("certs/ca.pem", "ca.pem");
        copy(&format!("certs/{host}.pem"), "own.pem");
        copy(&format!("certs/{host}-key.pem"), "own-key.pem");
        manual
    }

    fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn run(&self, lines: &[&str]) {
        let programs = Path::new(env!("CARGO_BIN_EXE_kvcli")).parent().unwrap();
        let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap());
        let mut shell = program("sh");
        shell.current_dir(self.directory.path()).env("PATH", path);
        let output = shell.arg("-ec").arg(lines.join("\n")).output().unwrap();
        assert!(output.status.success(), "{lines:?}: {output:?}");
    }

    fn note_secured(&self, node: SocketAddr) {
        let secured = Secured::new(node, self.file("ca.pem"));
        self.secured.lock().push(secured);
    }

    /// Gives the certificates to a node in this process.
    pub fn secure(&self, config: &mut Config) {
        let settings = Settings {
            authority: self.file("ca.pem"),
            own: Some((self.file("own.pem"), self.file("own-key.pem"))),
            ..Settings::default()
        };
        config.tls = Some(Credentials::read(settings).unwrap());
        self.note_secured(config.members[&config.id].parse().unwrap());
    }

    /// Gives the nodes the page's settings file, except for their addresses and directories.
    pub fn configure(&self, cluster: &mut Cluster) {
        let (_, rest) = PAGE.split_once("<<END\n").unwrap();
        let (lines, _) = rest.split_once("\nEND").unwrap();
        let own = ["id ", "cluster ", "data ", "backup-dir "];
        let lines = lines.lines().filter(|line| !own.iter().any(|key| line.starts_with(*key)));
        let settings = Vec::from_iter(lines).join("\n");
        let directory = self.directory.path().to_str().unwrap();
        let file = self.file("kvnode.toml");
        fs::write(&file, settings.replace("/etc/raftkv", directory)).unwrap();
        for id in cluster.ids() {
            cluster.give(id, &["--config", file.to_str().unwrap()]);
            self.note_secured(cluster.address(id));
        }
    }

    /// Adds the user `shop`, who may write under `shop/`.
    pub fn add_application(&self, cluster: &Cluster) {
        let nodes = cluster.addresses().join(",");
        self.run(&[
            &format!("export RAFTKV_CLUSTER={nodes} RAFTKV_TIMEOUT=60s"),
            command("export RAFTKV_TLS_CA"),
            command("> shop-password"),
            command("kvcli user add shop"),
        ]);
    }

    pub fn login(&self, user: &str) -> Login {
        let password = fs::read_to_string(self.file(&format!("{user}-password"))).unwrap();
        Login { user: user.into(), password: password.trim().into() }
    }
}
