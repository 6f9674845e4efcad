//! `kvnode --dev --temporary`: a free port, and a data directory that ends with the process.
//!
//! Test suites often end a server with SIGKILL, and its directory would then hold memory until the
//! next boot. So a child process creates the directory, and deletes it when the pipe from the node
//! closes. The child takes no path, so it can delete nothing else.

use std::ffi::OsString;
use std::fs::Permissions;
use std::io::{self, BufRead, BufReader, Write};
use std::net::ToSocketAddrs;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, ExitCode, Stdio};
use std::{env, mem};

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use socket2::{Domain, Socket, Type};

/// The only argument of the child process.
const ARGUMENT: &str = "--hold-temporary-directory";

const IN_MEMORY: &str = "/dev/shm";
/// The free bytes that [`IN_MEMORY`] needs. In a container it often has 64 MiB, which the log alone
/// would fill.
const MIN_FREE: u64 = 1 << 30;

/// Replaces port 0 by a free port, and reserves that port until the process ends.
pub(super) fn with_free_port(listen: &str) -> Result<String, String> {
    let Some(host) = listen.strip_suffix(":0") else {
        return Ok(listen.to_string());
    };
    let port = reserve_port(listen).map_err(|error| format!("--listen {listen}: {error}"))?;
    Ok(format!("{host}:{port}"))
}

/// Binds a socket that never listens. Linux then gives its port to nobody who asks for a free one,
/// but lets the node's listener bind it too.
fn reserve_port(listen: &str) -> io::Result<u16> {
    let address = listen.to_socket_addrs()?.next().ok_or(io::ErrorKind::AddrNotAvailable)?;
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    let bound = socket.local_addr()?.as_socket().ok_or(io::ErrorKind::AddrNotAvailable)?;
    mem::forget(socket);
    Ok(bound.port())
}

/// A new directory, which is deleted when this is dropped or the process dies.
pub(super) struct Directory {
    pub path: PathBuf,
    owner: Child,
}

impl Directory {
    pub fn create() -> io::Result<Self> {
        // In a group of its own, the child outlives a SIGKILL of the node's group.
        let mut owner = Command::new(env::current_exe()?)
            .arg0("raftkv-tempdir")
            .arg(ARGUMENT)
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let output = owner.stdout.take().expect("the child's output is a pipe");
        let mut path = Vec::new();
        BufReader::new(output).read_until(0, &mut path)?;
        if path.pop() != Some(0) {
            owner.wait()?;
            return Err(io::Error::other("set TMPDIR to a directory that this user can write"));
        }
        Ok(Self { path: OsString::from_vec(path).into(), owner })
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        // `wait` first closes the child's input.
        let _ = self.owner.wait();
    }
}

/// Owns a [`Directory`] and returns the exit code, if this process was started for that.
pub(super) fn run_if_owner() -> Option<ExitCode> {
    if !env::args_os().skip(1).eq([ARGUMENT]) {
        return None;
    }
    let result = own_directory().inspect_err(|error| eprintln!("kvnode: {error}"));
    Some(result.map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS))
}

fn own_directory() -> io::Result<()> {
    // `pkill -9 kvnode` must not match this process.
    let _ = rustix::thread::set_name(c"raftkv-tempdir");
    // Supervisors signal this process too, while the node still writes.
    let _ignored = Signals::new([SIGTERM, SIGINT, SIGHUP])?;

    let has_room =
        rustix::fs::statvfs(IN_MEMORY).is_ok_and(|fs| fs.f_bavail * fs.f_frsize >= MIN_FREE);
    let is_writable = rustix::fs::access(IN_MEMORY, rustix::fs::Access::WRITE_OK).is_ok();
    let parent = if has_room && is_writable { IN_MEMORY.into() } else { env::temp_dir() };
    let directory = tempfile::Builder::new()
        .prefix("raftkv-temporary-")
        .permissions(Permissions::from_mode(0o700))
        .tempdir_in(parent)?;

    let mut output = io::stdout();
    output.write_all(&[directory.path().as_os_str().as_bytes(), b"\0"].concat())?;
    output.flush()?;
    io::copy(&mut io::stdin(), &mut io::sink())?;
    directory.close()
}
