//! `kvcli tls init`: generates a CA and certificates locally.
//!
//! Existing files are kept, so the command can be rerun to add nodes.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{ErrorKind, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustls::pki_types::ServerName;
use serde_json::{Value, json};

use crate::cli::error::Failure;
use crate::cli::output::Forms;
use crate::cli::parse::request::{Command, TlsArgs};
use crate::cli::parse::spec::{Arguments, Operand, Opt, Spec};
use crate::cli::parse::values::text;
use crate::tls::{Authority, Pair};
use crate::users::name::{check_name, escape_name};

/// The `tls` command.
pub const SPEC: Spec = Spec {
    name: "tls",
    usage: "tls init DIR --hosts HOST,... | tls init DIR --users NAME,...",
    summary: "generate TLS certificates",
    details: "Creates DIR with a CA (ca.pem), a certificate per host (HOST.pem), one per user \
              (user-NAME.pem) and an administrator's certificate (admin.pem). Private keys \
              (...-key.pem) are readable only by their owner. Name hosts as in the nodes' \
              --cluster; join alternative names with +. Existing files are kept, so rerun the \
              command to add a node or a user. Certificates expire after two years; to renew one, \
              delete it and its key, and rerun. ca-key.pem is needed only here: keep it off the \
              nodes.",
    examples: &[
        "tls init certs --hosts db1,db2,db3",
        "tls init certs --hosts 10.0.0.1+db1.example.org,10.0.0.2+db2.example.org",
        "tls init certs --users patroni,grafana",
    ],
    options: &[
        Opt::taking("--hosts", "HOST,...", "node host names or IPs"),
        Opt::taking("--users", "NAME,...", "users who log in with a certificate"),
    ],
    operands: &[Operand::OneOf(&["init"]), Operand::Value],
    required: 2,
    build: |arguments| match Args::parse(arguments)? {
        Args { nodes, users } if users.is_empty() => Ok(Command::Tls(nodes)),
        _ => Err("a Request cannot represent --users: use cli::batch::run".into()),
    },
    ..Spec::BASE
};

/// The arguments of `tls init`. [`TlsArgs`] is released and cannot hold the users.
pub struct Args {
    nodes: TlsArgs,
    users: Vec<String>,
}

impl Args {
    pub fn parse(arguments: &mut Arguments) -> Result<Self, String> {
        if &*arguments.required("init")? != b"init" {
            return Err("the only tls subcommand is init".into());
        }
        let folder = arguments.required("DIR")?;
        let mut list = |option| match arguments.take(option) {
            Some(list) => text(&list, option).map(|list| split(list, ',')),
            None => Ok(Vec::new()),
        };
        let hosts = list("--hosts")?;
        let users = list("--users")?;
        if hosts.is_empty() && users.is_empty() {
            return Err("--hosts is missing".into());
        } else if let Err(why) = users.iter().try_for_each(|name| check_name(name)) {
            return Err(format!("--users: {why}"));
        }
        let nodes = TlsArgs {
            folder: PathBuf::from(std::ffi::OsStr::from_bytes(&folder)),
            hosts: hosts.iter().map(|host| split(host, '+')).collect(),
        };
        Ok(Self { nodes, users })
    }

    /// Creates the missing files.
    pub fn run(&self) -> Result<Certificates, Failure> {
        make(&self.nodes, &self.users).map_err(Failure::Input)
    }
}

fn split(list: &str, separator: char) -> Vec<String> {
    list.split(separator).map(|it| it.trim().into()).collect()
}

/// The certificate files, new and existing.
#[derive(Debug)]
pub struct Certificates {
    folder: PathBuf,
    files: Vec<File>,
}

#[derive(Debug)]
struct File {
    path: PathBuf,
    what: String,
    is_new: bool,
}

/// Creates the missing files.
pub fn init(args: &TlsArgs) -> Result<Certificates, Failure> {
    make(args, &[]).map_err(Failure::Input)
}

fn make(args: &TlsArgs, users: &[String]) -> Result<Certificates, String> {
    let folder = &args.folder;
    let certificates = DirBuilder::new().recursive(true).mode(0o755).create(folder);
    certificates.map_err(|error| format!("cannot create {}: {error}", folder.display()))?;
    let mut certificates = Certificates {
        folder: folder.clone(),
        files: Vec::new(),
    };
    let key = folder.join("ca-key.pem");
    let authority = match fs::read_to_string(&key) {
        Ok(key) => Authority::of(&key)?,
        Err(error) if error.kind() == ErrorKind::NotFound => Authority::make()?,
        Err(error) => return Err(format!("cannot read {}: {error}", key.display())),
    };
    certificates.ensure("ca", "the authority: for all nodes and clients", || {
        authority.pair()
    })?;
    for hosts in &args.hosts {
        let name = hosts.first().map_or("", |host| host);
        // This validates the host name before it is used in a path.
        let pair = authority.node(hosts)?;
        let what = format!("for the node at {name}");
        certificates.ensure(&name.replace(':', "_"), &what, || Ok(pair))?;
    }
    for name in users {
        let mut what = format!("for the user {name}");
        if ServerName::try_from(name.as_str()).is_err() {
            what += ", at nodes with --tls-common-name-users";
        }
        let file = escape_name(name, "%", |it| {
            !it.is_alphanumeric() && !"._-@".contains(it)
        });
        certificates.ensure(&format!("user-{file}"), &what, || authority.client(name))?;
    }
    certificates.ensure("admin", "for an administrator", || {
        authority.client("admin")
    })?;
    Ok(certificates)
}

impl Certificates {
    /// Writes a certificate and its key, unless the certificate exists.
    fn ensure(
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

/// Creates a file; fails if it exists.
fn write(path: &Path, text: &str, mode: u32) -> Result<(), String> {
    let mut options = OpenOptions::new();
    let file = options.write(true).create_new(true).mode(mode).open(path);
    let written = file.and_then(|mut file| file.write_all(text.as_bytes()));
    written.map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists => format!(
            "{} exists without its certificate: delete it, or restore the certificate",
            path.display()
        ),
        _ => format!("cannot write {}: {error}", path.display()),
    })
}

impl Forms for Certificates {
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
                let was_there = if file.is_new { "" } else { " (existing)" };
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

    fn args(folder: &Path, hosts: &[&str]) -> TlsArgs {
        let hosts = hosts.iter().map(|host| vec![host.to_string()]);
        TlsArgs {
            folder: folder.join("certs"),
            hosts: hosts.collect(),
        }
    }

    #[test]
    fn each_user_gets_its_own_file_in_the_directory() {
        let folder = tempfile::tempdir().unwrap();
        let args = args(folder.path(), &[]);
        make(&args, &["/../a", "a:b", "a%3ab", "Zoë B"].map(String::from)).unwrap();
        for file in ["%2f..%2fa", "a%3ab", "a%253ab", "Zoë%20B"] {
            assert!(
                args.folder.join(format!("user-{file}.pem")).exists(),
                "{file}"
            );
        }
    }

    #[test]
    fn private_keys_are_owner_only_and_existing_files_are_kept() {
        let folder = tempfile::tempdir().unwrap();
        let first = make(&args(folder.path(), &["db1", "::1"]), &[]).unwrap();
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
        let again = make(&args(folder.parent().unwrap(), &["db1", "db4"]), &[]).unwrap();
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
    fn an_invalid_host_name_is_refused_and_writes_nothing_outside() {
        let folder = tempfile::tempdir().unwrap();
        for host in ["", "../up", "a b"] {
            let why = make(&args(folder.path(), &[host]), &[]).unwrap_err();
            assert!(why.contains("names no host"), "{why}");
        }
        assert!(!folder.path().join("up.pem").exists());
    }
}
