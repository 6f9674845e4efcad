//! The command `tls`, which makes certificates for a cluster.
//!
//! It asks no node. What it finds in the folder stays as it is, so that it can be called again for
//! nodes that come later.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{ErrorKind, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::catalog::{Operand, Opt, Spec, text};
use crate::cli::dispatch::Failure;
use crate::cli::output::Forms;
use crate::cli::parse::parser::Command;
use crate::tls::{Authority, Pair};

/// The certificates to make.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wanted {
    /// The folder for all files.
    pub folder: PathBuf,
    /// For each node the names and addresses by which it is reached.
    pub hosts: Vec<Vec<String>>,
}

/// The row of `tls`.
pub const SPEC: Spec = Spec {
    name: "tls",
    aliases: &[],
    usage: "tls init DIR --hosts HOST,...",
    summary: "make the certificates of a cluster",
    details: "Makes DIR with an authority (ca.pem), a certificate for each host (HOST.pem) and one \
              for an administrator (admin.pem), each with its private key (...-key.pem), which \
              only the owner of the files can read. A host is named as in the --cluster list of \
              the nodes; if it has more names, they follow behind a plus. Files that are there \
              stay as they are: to add a node, call it again with the new host. The certificates \
              are valid for two years; to renew one, remove its file and call it again. ca-key.pem \
              is needed for nothing else: keep it where no node can read it.",
    examples: &[
        "tls init certs --hosts db1,db2,db3",
        "tls init certs --hosts 10.0.0.1+db1.example.org,10.0.0.2+db2.example.org",
    ],
    options: &[Opt::taking(
        "--hosts",
        "HOST,...",
        "where the nodes are reached, without ports",
    )],
    operands: &[Operand::OneOf(&["init"]), Operand::Value],
    required: 2,
    repeats: false,
    build: |arguments| {
        if &*arguments.required("init")? != b"init" {
            return Err("tls only has init".into());
        }
        let folder = arguments.required("DIR")?;
        let hosts = arguments.take("--hosts").ok_or("--hosts is missing")?;
        let hosts = text(&hosts, "--hosts")?.split(',');
        let names = |host: &str| {
            host.split('+')
                .map(|name| name.trim().to_string())
                .collect()
        };
        Ok(Command::Tls(Wanted {
            folder: PathBuf::from(std::ffi::OsStr::from_bytes(&folder)),
            hosts: hosts.map(names).collect(),
        }))
    },
};

/// The files that were made, and those that were there.
#[derive(Debug)]
pub struct Made {
    folder: PathBuf,
    files: Vec<File>,
}

#[derive(Debug)]
struct File {
    path: PathBuf,
    what: String,
    is_new: bool,
}

/// Makes the files that are not there.
pub fn init(wanted: &Wanted) -> Result<Made, Failure> {
    make(wanted).map_err(Failure::Input)
}

fn make(wanted: &Wanted) -> Result<Made, String> {
    let folder = &wanted.folder;
    let made = DirBuilder::new().recursive(true).mode(0o755).create(folder);
    made.map_err(|error| format!("cannot make {}: {error}", folder.display()))?;
    let mut made = Made {
        folder: folder.clone(),
        files: Vec::new(),
    };
    let key = folder.join("ca-key.pem");
    let authority = match fs::read_to_string(&key) {
        Ok(key) => Authority::of(&key)?,
        Err(error) if error.kind() == ErrorKind::NotFound => Authority::make()?,
        Err(error) => return Err(format!("cannot read {}: {error}", key.display())),
    };
    made.keep("ca", "the authority: for all nodes and clients", || {
        authority.pair()
    })?;
    for hosts in &wanted.hosts {
        let name = hosts.first().map_or("", |host| host);
        // It is made first: a name that is none must not become a path.
        let pair = authority.node(hosts)?;
        let what = format!("for the node at {name}");
        made.keep(&name.replace(':', "_"), &what, || Ok(pair))?;
    }
    made.keep("admin", "for an administrator", || {
        authority.client("admin")
    })?;
    Ok(made)
}

impl Made {
    /// Writes a certificate and its key, unless the certificate is there.
    fn keep(
        &mut self,
        name: &str,
        what: &str,
        make: impl FnOnce() -> Result<Pair, String>,
    ) -> Result<(), String> {
        let path = self.folder.join(format!("{name}.pem"));
        let is_new = !path.exists();
        if is_new {
            let pair = make()?;
            let key = self.folder.join(format!("{name}-key.pem"));
            write(&key, &pair.key, 0o600)?;
            write(&path, &pair.certificate, 0o644)?;
        }
        let what = what.to_string();
        self.files.push(File { path, what, is_new });
        Ok(())
    }
}

/// Writes a file that is not there yet.
fn write(path: &Path, text: &str, mode: u32) -> Result<(), String> {
    let mut options = OpenOptions::new();
    let file = options.write(true).create_new(true).mode(mode).open(path);
    let written = file.and_then(|mut file| file.write_all(text.as_bytes()));
    written.map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists => format!(
            "{} is there without its certificate: remove it, or bring the certificate back",
            path.display()
        ),
        _ => format!("cannot write {}: {error}", path.display()),
    })
}

impl Forms for Made {
    fn raw(&self) -> Vec<String> {
        let files = self.files.iter().filter(|file| file.is_new);
        files.map(|file| file.path.display().to_string()).collect()
    }

    fn json(&self) -> Value {
        let file =
            |file: &File| json!({"path": file.path.display().to_string(), "new": file.is_new});
        json!({"files": self.files.iter().map(file).collect::<Vec<_>>()})
    }

    fn table(&self) -> String {
        let paths = self
            .files
            .iter()
            .map(|file| file.path.display().to_string());
        let width = paths.clone().map(|path| path.len()).max().unwrap_or(0);
        let mut lines: Vec<_> = (self.files.iter().zip(paths))
            .map(|(file, path)| {
                let was_there = if file.is_new { "" } else { " (was there)" };
                format!("{path:width$}  {}{was_there}", file.what)
            })
            .collect();
        let folder = self.folder.display();
        lines.push(format!(
            "Each has its private key beside it. Keep {folder}/ca-key.pem away from the nodes."
        ));
        lines.join("\n")
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::tls::{Credentials, Settings};

    fn wanted(folder: &Path, hosts: &[&str]) -> Wanted {
        let hosts = hosts.iter().map(|host| vec![host.to_string()]);
        Wanted {
            folder: folder.join("certs"),
            hosts: hosts.collect(),
        }
    }

    #[test]
    fn keys_are_for_their_owner_and_files_that_are_there_stay() {
        let folder = tempfile::tempdir().unwrap();
        let first = make(&wanted(folder.path(), &["db1", "::1"])).unwrap();
        assert_eq!(first.raw().len(), 4);
        let folder = folder.path().join("certs");
        let read = |name: &str| fs::read_to_string(folder.join(name)).unwrap();
        let mode = |name: &str| {
            fs::metadata(folder.join(name))
                .unwrap()
                .permissions()
                .mode()
        };
        for name in ["ca-key.pem", "db1-key.pem", "__1-key.pem", "admin-key.pem"] {
            assert_eq!(mode(name) & 0o777, 0o600, "{name}");
        }
        let before = (read("ca.pem"), read("db1.pem"), read("db1-key.pem"));
        let again = make(&wanted(folder.parent().unwrap(), &["db1", "db4"])).unwrap();
        assert_eq!(again.raw(), [folder.join("db4.pem").display().to_string()]);
        assert_eq!(
            before,
            (read("ca.pem"), read("db1.pem"), read("db1-key.pem"))
        );
        // The later certificate is of the same authority.
        let own = Some((folder.join("db4.pem"), folder.join("db4-key.pem")));
        let settings = Settings {
            authority: folder.join("ca.pem"),
            own,
            ..Settings::default()
        };
        assert!(Credentials::read(settings).is_ok());
    }

    #[test]
    fn what_names_no_host_is_refused_and_writes_nothing_outside() {
        let folder = tempfile::tempdir().unwrap();
        for host in ["", "../up", "a b"] {
            let why = make(&wanted(folder.path(), &[host])).unwrap_err();
            assert!(why.contains("names no host"), "{why}");
        }
        assert!(!folder.path().join("up.pem").exists());
    }
}
