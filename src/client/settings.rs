//! Connection settings as people write them, for [`Clerk::from_env`] and for `kvcli`.
//!
//! A password is never a setting's value on a command line, where the process list would show it.

use std::env;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, IsTerminal};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::{Clerk, Error, Login, Options};
use crate::tls::{self, Credentials};
use crate::users::MAX_PASSWORD;
use crate::util::input;

/// Three local nodes, or `kvnode --dev` alone on the first address.
pub(crate) const DEFAULT_SERVERS: &str = "127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003";

/// What errors call the settings: their variables, or the options of `kvcli`.
pub(crate) struct Names {
    pub servers: &'static str,
    pub cluster_name: &'static str,
    pub timeout: &'static str,
    pub tls_ca: &'static str,
    pub tls_cert: &'static str,
    pub tls_key: &'static str,
    pub user: &'static str,
    pub password_file: &'static str,
}

pub(crate) const VARIABLES: Names = Names {
    servers: "RAFTKV_CLUSTER",
    cluster_name: "RAFTKV_CLUSTER_NAME",
    timeout: "RAFTKV_TIMEOUT",
    tls_ca: "RAFTKV_TLS_CA",
    tls_cert: "RAFTKV_TLS_CERT",
    tls_key: "RAFTKV_TLS_KEY",
    user: "RAFTKV_USER",
    password_file: "RAFTKV_PASSWORD_FILE",
};

pub(crate) const PASSWORD_VARIABLE: &str = "RAFTKV_PASSWORD";

/// The settings before any file is read. Errors never quote a value, which may be a misplaced
/// secret.
pub(crate) struct Settings {
    pub names: &'static Names,
    pub servers: Vec<String>,
    pub cluster_name: Option<String>,
    pub timeout: Duration,
    pub tls_ca: Option<PathBuf>,
    pub tls_cert: Option<PathBuf>,
    pub tls_key: Option<PathBuf>,
    pub user: Option<String>,
    pub password_file: Option<PathBuf>,
}

impl Clerk {
    /// Creates a Clerk from the environment variables that `kvcli` reads. Nothing is sent before
    /// the first call, and nothing prompts for a password.
    ///
    /// | variable | meaning | if unset |
    /// | --- | --- | --- |
    /// | `RAFTKV_CLUSTER` | the servers, separated by commas | ports 7001 to 7003 of 127.0.0.1 |
    /// | `RAFTKV_CLUSTER_NAME` | the name that the cluster must have | any name |
    /// | `RAFTKV_TIMEOUT` | the [deadline](Options::deadline), such as `500ms` | `10s` |
    /// | `RAFTKV_TLS_CA` | the file of the CA's certificate | no TLS |
    /// | `RAFTKV_TLS_CERT`, `RAFTKV_TLS_KEY` | the files of the client's certificate | none |
    /// | `RAFTKV_USER` | the user | no login |
    /// | `RAFTKV_PASSWORD_FILE` | a file whose first line is the password | `RAFTKV_PASSWORD` |
    /// | `RAFTKV_PASSWORD` | the password | the client's certificate names the user |
    ///
    /// For an [embedded state](crate::embed), convert the Clerk with `Client::from`.
    ///
    /// # Errors
    /// [`Error::Settings`], which names the variable.
    pub fn from_env() -> Result<Clerk, Error> {
        let settings = Settings::from_env().map_err(Error::Settings)?;
        let options = settings.options_with_credentials(|_| Ok(None)).map_err(Error::Settings)?;
        Clerk::with_options(settings.servers().map_err(Error::Settings)?, options)
            .map_err(|error| Error::Settings(format!("{error} (in {})", VARIABLES.servers)))
    }
}

impl Settings {
    fn from_env() -> Result<Self, String> {
        let names = &VARIABLES;
        let servers = text_variable(names.servers)?.unwrap_or_else(|| DEFAULT_SERVERS.into());
        let timeout = text_variable(names.timeout)?.map(|text| timeout(&text)).transpose();
        let timeout = timeout.map_err(|why| format!("{}: {why}", names.timeout))?;
        Ok(Self {
            names,
            servers: servers.split(',').map(str::to_string).collect(),
            cluster_name: text_variable(names.cluster_name)?,
            timeout: timeout.unwrap_or(Options::default().deadline),
            tls_ca: path_variable(names.tls_ca)?,
            tls_cert: path_variable(names.tls_cert)?,
            tls_key: path_variable(names.tls_key)?,
            user: text_variable(names.user)?,
            password_file: path_variable(names.password_file)?,
        })
    }

    /// Refuses URLs that promise what the connection would lack: encryption or a login.
    pub fn servers(&self) -> Result<Vec<String>, String> {
        let Names { servers, tls_ca, user, password_file, .. } = self.names;
        for server in &self.servers {
            let scheme = server.trim().split_once("://").map(|(scheme, _)| scheme);
            if matches!(scheme, Some("https" | "rediss" | "tls")) && self.tls_ca.is_none() {
                return Err(format!(
                    "an address in {servers} asks for TLS: name the CA with {tls_ca}"
                ));
            }
            if server.contains('@') {
                return Err(format!(
                    "an address in {servers} has a login: use {user} and {password_file}"
                ));
            }
        }
        Ok(input::addresses(&self.servers))
    }

    /// The options that need no file.
    pub fn options(&self) -> Options {
        let cluster = self.cluster_name.clone().unwrap_or_default();
        Options { deadline: self.timeout, cluster, ..Options::default() }
    }

    /// All options. `prompt` gets the user's name if the password is missing, and may ask for it.
    pub fn options_with_credentials(
        &self,
        prompt: impl FnOnce(&str) -> Result<Option<String>, String>,
    ) -> Result<Options, String> {
        Ok(Options { tls: self.tls()?, login: self.login(prompt)?, ..self.options() })
    }

    fn tls(&self) -> Result<Option<Arc<Credentials>>, String> {
        let Names { tls_ca, tls_cert, tls_key, .. } = self.names;
        // A client that ignored half of these settings would connect without TLS or its identity.
        let (authority, own) = match (&self.tls_ca, &self.tls_cert, &self.tls_key) {
            (None, None, None) => return Ok(None),
            (Some(authority), None, None) => (authority.clone(), None),
            (Some(authority), Some(certificate), Some(key)) => {
                // The error of `Credentials::read` has the path, which may be the key itself.
                fs::metadata(key)
                    .map_err(|error| format!("cannot use the file of {tls_key}: {error}"))?;
                (authority.clone(), Some((certificate.clone(), key.clone())))
            }
            (None, ..) => return Err(format!("a client certificate also needs {tls_ca}")),
            (_, None, _) => return Err(format!("a client's key also needs {tls_cert}")),
            (.., None) => return Err(format!("a client certificate also needs {tls_key}")),
        };
        Credentials::read(tls::Settings { authority, own, ..tls::Settings::default() }).map(Some)
    }

    fn login(
        &self,
        prompt: impl FnOnce(&str) -> Result<Option<String>, String>,
    ) -> Result<Option<Login>, String> {
        let Some(user) = self.user.clone().filter(|user| !user.is_empty()) else {
            return Ok(None);
        };

        let Names { user: user_setting, password_file, .. } = self.names;
        let file = self.password_file.as_deref();
        let name = shown_name(&user);
        let password = match password(file, password_file, PASSWORD_VARIABLE)? {
            Some(password) => password,
            // The certificate proves the user's name.
            None if self.tls_cert.is_some() && file.is_none() => String::new(),
            None => prompt(&name)?.ok_or_else(|| {
                format!(
                    "the password of {name} is missing: use {password_file}, or set \
                     {PASSWORD_VARIABLE}. {user_setting} takes only a name"
                )
            })?,
        };

        // The server would close the connection without an error message.
        if password.len() > MAX_PASSWORD {
            return Err(format!("a password has at most {MAX_PASSWORD} bytes"));
        }
        Ok(Some(Login { user, password }))
    }
}

fn text_variable(name: &str) -> Result<Option<String>, String> {
    let text = env::var_os(name).map(OsString::into_string).transpose();
    text.map_err(|_| format!("{name} is not UTF-8"))
}

/// An empty path is an error, because taking it as unset could turn TLS off.
fn path_variable(name: &str) -> Result<Option<PathBuf>, String> {
    match env::var_os(name) {
        Some(path) if path.is_empty() => Err(format!("{name} is empty: name a file, or unset it")),
        path => Ok(path.map(PathBuf::from)),
    }
}

/// Parses the timeout of a call. A bare number counts in seconds.
pub(crate) fn timeout(text: &str) -> Result<Duration, String> {
    let limits = Duration::from_millis(1)..=Duration::from_secs(24 * 3600);
    let timeout =
        input::duration(text, Duration::from_secs(1)).filter(|timeout| limits.contains(timeout));
    timeout.ok_or_else(|| "expected a duration from 1ms to 24h, such as 500ms, 10s or 2m".into())
}

/// A user's name for a message. What follows a colon may be a password, as etcdctl takes it.
pub(crate) fn shown_name(name: &str) -> String {
    name.split_once(':').map_or_else(|| name.into(), |(start, _)| format!("{start}:..."))
}

/// Reads a password from the `file` of `setting` or, without one, from the environment variable.
pub(crate) fn password(
    file: Option<&Path>,
    setting: &str,
    variable: &str,
) -> Result<Option<String>, String> {
    let Some(path) = file else {
        return Ok(text_variable(variable)?.filter(|password| !password.is_empty()));
    };
    // A terminal would echo the password, so the caller prompts instead.
    if path == Path::new("-") && io::stdin().is_terminal() {
        return Ok(None);
    }

    let read = open(path).and_then(|file| input::password(file, MAX_PASSWORD)).map(Some);
    // A path that names no file may be the password itself.
    let shown = if path.exists() { format!(" ({})", path.display()) } else { String::new() };
    read.map_err(|error| {
        format!("cannot read a password from the file of {setting}{shown}: {error}")
    })
}

/// Opens a file, or standard input without its buffer.
fn open(path: &Path) -> io::Result<File> {
    if path == Path::new("-") {
        Ok(File::from(io::stdin().as_fd().try_clone_to_owned()?))
    } else {
        File::open(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_the_first_line_of_its_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("password");
        let read = |text: &[u8]| {
            std::fs::write(&file, text).unwrap();
            password(Some(&file), "--file", "NOT_SET")
        };
        for text in [&b"two words"[..], b"two words\n", b"two words\r\nmore\n"] {
            assert_eq!(read(text), Ok(Some("two words".into())));
        }
        for (text, why) in [
            (&b""[..], "is empty"),
            (b"\nx", "is empty"),
            (b"\xff", "UTF-8"),
            (b"\xff\xfea\0", "UTF-16"),
        ] {
            let error = read(text).unwrap_err();
            assert!(error.contains(why), "{error}");
        }
        assert_eq!(password(None, "--file", "NOT_SET").unwrap(), None);
    }

    #[test]
    fn a_timeout_is_between_a_millisecond_and_a_day() {
        assert_eq!(timeout("24h"), Ok(Duration::from_secs(86_400)));
        assert_eq!(timeout("1ms"), Ok(Duration::from_millis(1)));
        assert!(["25h", "0", ""].iter().all(|text| timeout(text).is_err()));
    }
}
