//! `kvcli tls`: generates and renews a CA and certificates locally.
//!
//! `init` keeps existing files, so it can be rerun to add nodes.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

use rustls::pki_types::{ServerName, UnixTime};
use serde_json::{Value, json};

use crate::cli::error::{Failure, exit, warn};
use crate::cli::output::Forms;
use crate::cli::parse::request::Command;
use crate::cli::parse::spec::{Arguments, Operand, Opt, Spec};
use crate::cli::parse::values::text;
use crate::tls::{Authority, Pair, pem, renewal};
use crate::users::name::{check_name, escape_name};
use crate::util::plural::counted;

pub const SPEC: Spec = Spec {
    name: "tls",
    usage: "tls init DIR [--hosts HOST,...] [--users NAME,...] | tls renew DIR",
    summary: "generate TLS certificates",
    details: "init creates DIR with a CA (ca.pem), and certificates for each host (HOST.pem), each \
              user (user-NAME.pem) and an administrator (admin.pem). Only their owner can read the \
              private keys (...-key.pem). Name hosts as in the nodes' --cluster; join alternative \
              names with +. Existing files are kept, so rerun init to add a node or a user; it \
              exits with 1 if a kept certificate lacks a name. Certificates expire after two \
              years. renew extends all those in DIR and keeps their keys; it exits with 1 if it \
              had to skip one. Keep ca-key.pem off the nodes.",
    examples: &["tls init certs --hosts db1,db2,db3+10.0.0.3"],
    options: &[
        Opt::taking("--hosts", "HOST,...", "node host names or IPs"),
        Opt::taking("--users", "NAME,...", "users who log in with a certificate"),
    ],
    operands: &[Operand::OneOf(&["init", "renew"]), Operand::Value],
    required: 2,
    build: |arguments| Args::parse(arguments).map(Command::Tls),
    ..Spec::BASE
};

/// The arguments of `tls`.
#[cfg_attr(test, derive(Debug, PartialEq))]
pub enum Args {
    Init {
        dir: PathBuf,
        /// Each node's host names and IP addresses.
        hosts: Vec<Vec<String>>,
        users: Vec<String>,
    },
    Renew(PathBuf),
}

impl Args {
    pub fn parse(arguments: &mut Arguments) -> Result<Self, String> {
        let is_renewal = match &*arguments.required("init or renew")? {
            b"init" => false,
            b"renew" => true,
            _ => return Err("the tls subcommands are init and renew".into()),
        };
        let dir = PathBuf::from(std::ffi::OsStr::from_bytes(&arguments.required("DIR")?));

        let mut list = |option| match arguments.take(option) {
            Some(list) => text(&list, option).map(|list| split(list, ',')),
            None => Ok(Vec::new()),
        };
        let hosts = list("--hosts")?;
        let users = list("--users")?;

        let has_names = !hosts.is_empty() || !users.is_empty();
        if is_renewal && has_names {
            return Err("tls renew takes no names: it renews every certificate in DIR".into());
        } else if is_renewal {
            return Ok(Self::Renew(dir));
        } else if !has_names {
            return Err("--hosts is missing".into());
        } else if let Err(why) = users.iter().try_for_each(|name| check_name(name)) {
            return Err(format!("--users: {why}"));
        }

        let hosts = hosts.iter().map(|host| split(host, '+')).collect();
        Ok(Self::Init { dir, hosts, users })
    }

    pub fn run(&self) -> Result<Certificates, Failure> {
        let done = match self {
            Self::Init { dir, hosts, users } => make(dir, hosts, users),
            Self::Renew(dir) => renew(dir),
        };
        done.map_err(Failure::Input)
    }
}

fn split(list: &str, separator: char) -> Vec<String> {
    list.split(separator).map(|part| part.trim().into()).collect()
}

/// The certificate files, new and existing.
#[derive(Debug)]
pub struct Certificates {
    dir: PathBuf,
    files: Vec<File>,
    is_renewal: bool,
    /// Whether every certificate is as the command asked.
    is_complete: bool,
}

#[derive(Debug)]
struct File {
    path: PathBuf,
    what: String,
    is_new: bool,
}

/// Creates the missing files.
fn make(dir: &Path, nodes: &[Vec<String>], users: &[String]) -> Result<Certificates, String> {
    let created = DirBuilder::new().recursive(true).mode(0o755).create(dir);
    created.map_err(|error| format!("cannot create {}: {error}", dir.display()))?;
    let mut certificates =
        Certificates { dir: dir.into(), files: Vec::new(), is_renewal: false, is_complete: true };

    let (key, ca) = (dir.join("ca-key.pem"), dir.join("ca.pem"));
    let authority = match fs::read_to_string(&key) {
        Ok(key) if ca.exists() => Authority::of(&format!("{key}\n{}", pem::text(&ca)?))
            .map_err(|why| format!("cannot use {} with ca-key.pem: {why}", ca.display()))?,
        // Writing the certificate then fails, with advice.
        Ok(key) => Authority::of(&key)?,
        Err(error) if error.kind() == ErrorKind::NotFound => Authority::make_unique()?,
        Err(error) => return Err(format!("cannot read {}: {error}", key.display())),
    };
    certificates.ensure("ca", "the authority: for all nodes and clients", || authority.pair())?;

    for hosts in nodes {
        let name = hosts.first().map_or("", |host| host);
        // This validates the host name before it is used in a path.
        let pair = authority.node(hosts)?;
        let what = format!("for the node at {name}");
        let file = name.replace(':', "_");
        certificates.ensure(&file, &what, || Ok(pair))?;

        let path = dir.join(format!("{file}.pem"));
        for host in hosts.iter().filter(|host| renewal::names_host(&path, host) == Some(false)) {
            warn(&format!(
                "{} is kept, and lacks the name {host}. To issue a new one, move it and its key \
                 away, and repeat this command with all of that node's names",
                path.display()
            ));
            certificates.is_complete = false;
        }
    }

    for name in users {
        let mut what = format!("for the user {name}");
        if ServerName::try_from(name.as_str()).is_err() {
            what += ", at nodes with --tls-common-name-users";
        }
        let file = escape_name(name, "%", |character| {
            !character.is_alphanumeric() && !"._-@".contains(character)
        });
        certificates.ensure(&format!("user-{file}"), &what, || authority.client(name))?;
    }
    certificates.ensure("admin", "for an administrator", || authority.client("admin"))?;

    // Clients' certificates expire with the nodes', but this run may not have named them.
    for (path, left_s) in lifetimes(dir).unwrap_or_default() {
        if let Some(expiry) = left_s.and_then(near_expiry) {
            warn(&format!("{} {expiry}: run kvcli tls renew {}", path.display(), dir.display()));
        }
    }
    Ok(certificates)
}

fn renew(dir: &Path) -> Result<Certificates, String> {
    let key = dir.join("ca-key.pem");
    let pem = fs::read_to_string(&key).map_err(|error| error.to_string());
    let authority = pem.and_then(|pem| Authority::of(&pem));
    let authority = authority
        .map_err(|why| format!("renewing needs the CA's key, {}: {why}", key.display()))?;

    let found = lifetimes(dir);
    let found = found.map_err(|error| format!("cannot list {}: {error}", dir.display()))?;

    let mut files = Vec::new();
    for (path, left_s) in found {
        // Every client has a copy of the CA's certificate, so it changes only if it must.
        if path.ends_with("ca.pem") && left_s > Some(Authority::LIFETIME.as_secs()) {
            continue;
        }

        let renewed = renewal::renew(&authority, &path, &dir.join("ca.pem"));
        let written =
            renewed.and_then(|pem| replace(&path, &pem).map_err(|error| error.to_string()));
        if let Err(why) = &written {
            warn(&format!("{} was not renewed: {why}", path.display()));
        }
        let is_new = written.is_ok();
        let what = if is_new { "renewed" } else { "not renewed" }.to_string();
        files.push(File { path, what, is_new });
    }

    if files.is_empty() {
        return Err(format!("{} has no certificate to renew: see kvcli help tls", dir.display()));
    }
    let is_complete = files.iter().all(|file| file.is_new);
    Ok(Certificates { dir: dir.to_path_buf(), files, is_renewal: true, is_complete })
}

/// The certificate files in a directory, and the seconds until each expires. A file that
/// cannot be read counts as a certificate if its key is beside it.
fn lifetimes(dir: &Path) -> io::Result<BTreeMap<PathBuf, Option<u64>>> {
    let now = UnixTime::now().as_secs();
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.extension().is_none_or(|extension| extension != "pem") || !path.is_file() {
            continue;
        }

        let left_s = renewal::expiry(&path).map(|expiry_s| expiry_s.saturating_sub(now));
        let mut key = path.with_extension("").into_os_string();
        key.push("-key.pem");
        if left_s.is_some() || Path::new(&key).exists() {
            found.insert(path, left_s);
        }
    }
    Ok(found)
}

/// "expires in 3 days" or "has expired", for a certificate that has less than 30 days left.
pub(super) fn near_expiry(left_s: u64) -> Option<String> {
    match left_s / (24 * 3600) {
        _ if left_s == 0 => Some("has expired".into()),
        days @ ..30 => Some(format!("expires in {}", counted(days, "day", "days"))),
        _ => None,
    }
}

/// Replaces a file atomically, because a node may reload it at any moment.
fn replace(path: &Path, text: &str) -> io::Result<()> {
    let path = fs::canonicalize(path)?;
    let old = fs::metadata(&path)?;

    let unfinished = path.with_extension("pem.new");
    let mut file = fs::File::create(&unfinished)?;
    file.write_all(text.as_bytes())?;
    file.set_permissions(old.permissions())?;
    // Only root may keep another user as the owner.
    let _ = fchown(&file, Some(old.uid()), Some(old.gid()));

    file.sync_all()?;
    fs::rename(unfinished, path)
}

impl Certificates {
    /// Writes a certificate and its key, unless the certificate exists.
    fn ensure(
        &mut self,
        name: &str,
        what: &str,
        make: impl FnOnce() -> Result<Pair, String>,
    ) -> Result<(), String> {
        let path = self.dir.join(format!("{name}.pem"));
        let is_new = !path.exists();
        if is_new {
            // Nobody would trust a certificate that a new key has signed.
            let authority = self.dir.join("ca-key.pem");
            if name != "ca" && !authority.exists() {
                return Err(format!(
                    "{} is missing: put it back to issue certificates, or use a new directory for \
                     a new CA",
                    authority.display()
                ));
            }

            let pair = make()?;
            let key = self.dir.join(format!("{name}-key.pem"));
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
            "{} exists without its certificate: restore the certificate. The key of a host or a \
             user can be deleted instead; for a new CA, use a new directory",
            path.display()
        ),
        _ => format!("cannot write {}: {error}", path.display()),
    })
}

impl Forms for Certificates {
    fn code(&self) -> u8 {
        if self.is_complete { exit::DONE } else { exit::NO }
    }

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
        let paths = self.files.iter().map(|file| file.path.display().to_string());
        let width = paths.clone().map(|path| path.len()).max().unwrap_or(0);
        let mut lines = Vec::new();
        for (file, path) in self.files.iter().zip(paths) {
            let was_there = if file.is_new { "" } else { " (existing)" };
            lines.push(format!("{path:width$}  {}{was_there}", file.what));
        }

        let dir = self.dir.display();
        let advice = if self.is_renewal {
            "Copy the renewed files to their nodes and clients."
        } else {
            "Each has its private key beside it."
        };
        lines.push(format!("{advice} Keep {dir}/ca-key.pem away from the nodes."));
        lines.join("\n")
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::tls::{Credentials, Settings};

    fn init(parent: &Path, hosts: &[&str]) -> Result<Certificates, String> {
        let hosts = hosts.iter().map(|host| vec![host.to_string()]);
        make(&parent.join("certs"), &Vec::from_iter(hosts), &[])
    }

    #[test]
    fn each_user_gets_its_own_file_in_the_directory() {
        let dir = tempfile::tempdir().unwrap();
        make(dir.path(), &[], &["/../a", "a:b", "a%3ab", "Zoë B"].map(String::from)).unwrap();
        for file in ["%2f..%2fa", "a%3ab", "a%253ab", "Zoë%20B"] {
            assert!(dir.path().join(format!("user-{file}.pem")).exists(), "{file}");
        }
    }

    #[test]
    fn private_keys_are_owner_only_and_existing_files_are_kept() {
        let dir = tempfile::tempdir().unwrap();
        let first = init(dir.path(), &["db1", "::1"]).unwrap();
        assert_eq!(first.raw().len(), 4);
        let dir = dir.path().join("certs");
        let read = |name: &str| fs::read_to_string(dir.join(name)).unwrap();
        let mode = |name: &str| fs::metadata(dir.join(name)).unwrap().permissions().mode();
        for name in ["ca-key.pem", "db1-key.pem", "__1-key.pem", "admin-key.pem"] {
            assert_eq!(mode(name) & 0o777, 0o600, "{name}");
        }
        let before = (read("ca.pem"), read("db1.pem"), read("db1-key.pem"));
        let again = init(dir.parent().unwrap(), &["db1", "db4"]).unwrap();
        assert_eq!(again.raw(), [dir.join("db4.pem").display().to_string()]);
        assert_eq!(before, (read("ca.pem"), read("db1.pem"), read("db1-key.pem")));
        // The later certificate is of the same authority.
        let own = Some((dir.join("db4.pem"), dir.join("db4-key.pem")));
        let settings = Settings { authority: dir.join("ca.pem"), own, ..Settings::default() };
        assert!(Credentials::read(settings).is_ok());
    }

    #[test]
    fn init_issues_under_the_name_that_its_ca_has_among_others_in_the_file() {
        let other = Authority::make_unique().unwrap().pair().unwrap().certificate;
        // Earlier releases gave every CA the name that `make` gives.
        for own in [Authority::make(), Authority::make_unique()] {
            let own = own.unwrap().pair().unwrap();
            let dir = tempfile::tempdir().unwrap();
            let file = |name: &str| dir.path().join(name);
            let init = || make(dir.path(), &[vec!["db1".into()]], &[]);
            fs::write(file("ca-key.pem"), own.key.trim_end()).unwrap();

            fs::write(file("ca.pem"), &other).unwrap();
            assert!(init().unwrap_err().contains("belongs to none of the certificates"));
            fs::write(file("ca.pem"), format!("{other}\u{feff}{}", own.certificate)).unwrap();
            init().unwrap();
            assert_eq!(renew(dir.path()).unwrap().code(), exit::DONE);

            fs::write(file("ca.pem"), &own.certificate).unwrap();
            let own = Some((file("db1.pem"), file("db1-key.pem")));
            let settings = Settings { authority: file("ca.pem"), own, ..Settings::default() };
            Credentials::read(settings).unwrap();
        }
    }

    #[test]
    fn without_the_key_of_its_ca_init_keeps_certificates_but_issues_none() {
        let dir = tempfile::tempdir().unwrap();
        init(dir.path(), &["db1"]).unwrap();
        fs::remove_file(dir.path().join("certs/ca-key.pem")).unwrap();

        assert_eq!(init(dir.path(), &["db1"]).unwrap().code(), exit::DONE);
        let why = init(dir.path(), &["db1", "db2"]).unwrap_err();
        assert!(why.contains("ca-key.pem is missing: put it back"), "{why}");
        assert!(!dir.path().join("certs/db2.pem").exists());
    }

    #[test]
    fn a_certificate_names_exactly_the_hosts_that_it_was_issued_for() {
        let dir = tempfile::tempdir().unwrap();
        let hosts = ["db1", "db1.example", "10.0.0.1", "::1"].map(String::from);
        make(dir.path(), &[hosts.to_vec()], &[]).unwrap();
        let names = |file: &str, host: &str| renewal::names_host(&dir.path().join(file), host);

        for host in &hosts {
            assert_eq!(names("db1.pem", host), Some(true), "{host}");
        }
        for host in ["db2", "a.db1.example", "10.0.0.2", "::2"] {
            assert_eq!(names("db1.pem", host), Some(false), "{host}");
        }
        for without_certificate in ["db1-key.pem", "missing.pem"] {
            assert_eq!(names(without_certificate, "db1"), None);
        }
    }

    #[test]
    fn an_invalid_host_name_is_refused_and_writes_nothing_outside() {
        let dir = tempfile::tempdir().unwrap();
        for host in ["", "../up", "a b"] {
            let why = init(dir.path(), &[host]).unwrap_err();
            assert!(why.contains("names no host"), "{why}");
        }
        assert!(!dir.path().join("up.pem").exists());
    }

    #[test]
    fn a_certificate_is_near_its_expiry_with_less_than_30_days_left() {
        const DAY_S: u64 = 24 * 3600;
        for (left_s, expected) in [
            (0, Some("has expired")),
            (1, Some("expires in 0 days")),
            (DAY_S, Some("expires in 1 day")),
            (30 * DAY_S - 1, Some("expires in 29 days")),
            (30 * DAY_S, None),
        ] {
            assert_eq!(near_expiry(left_s).as_deref(), expected, "{left_s} s");
        }
    }

    #[test]
    fn init_fails_only_if_a_kept_certificate_lacks_a_name_and_still_issues_the_others() {
        let dir = tempfile::tempdir().unwrap();
        let init = |nodes: &[&str]| {
            let nodes = Vec::from_iter(nodes.iter().map(|names| split(names, '+')));
            make(dir.path(), &nodes, &[]).unwrap().code()
        };
        assert_eq!(init(&["db1+10.0.0.1"]), exit::DONE);
        assert_eq!(init(&["db1+10.0.0.1"]), exit::DONE);
        assert_eq!(init(&["db1"]), exit::DONE, "a certificate may have further names");
        assert_eq!(init(&["db1+10.0.0.2+10.0.0.1", "db2"]), exit::NO);
        assert!(dir.path().join("db2.pem").exists());
    }
}
