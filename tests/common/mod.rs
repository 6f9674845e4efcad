//! The harness of the integration tests.
//!
//! - Clusters that serve every protocol: [`Nodes`] in this process, and [`processes::Cluster`] of
//!   `kvnode` processes. Tests of consensus use `testkit::Cluster`, which has no sockets.
//! - Clients that show every byte and can send invalid ones: [`native`], [`resp`], [`http`],
//!   [`grpc`] and [`gateway`].
//! - Waiting: [`wait_for`] and [`wait_until`]. They and every socket give up after [`PATIENCE`].
//!   [`wait_for_count`] waits for as long as there is progress.

pub mod gateway;
pub mod grpc;
pub mod http;
pub mod installed;
pub mod native;
mod nodes;
pub mod processes;
pub mod resp;
pub mod subject;
pub mod tls;
mod users;

use std::fmt::Display;
use std::io::{ErrorKind, Read};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::time::{Duration, Instant};

use raftkv::node::Config;
use rustix::process::{Resource, getrlimit, setrlimit};

pub use nodes::{Nodes, hasten_first_election};
pub use raftkv::testkit::scaled;
pub use users::add_users;

/// Longer than anything takes, on a busy machine too: a test that waits this long has failed.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// The election timeout of a test that needs its leader to stay. By default, a leader is replaced
/// after 250 ms without a CPU, or after a sync of one second.
pub const STEADY: Duration = Duration::from_secs(2);

/// Whether the build is optimised. The scripts also turn off the debug assertions of other builds.
pub fn is_optimised() -> bool {
    !cfg!(debug_assertions) && !env!("CARGO_BIN_EXE_kvnode").ends_with("/debug/kvnode")
}

/// Gives a node the [`STEADY`] election timeout.
pub fn steady(config: &mut Config) {
    config.timing.election = STEADY;
}

/// Repeats an attempt until it succeeds. After [`PATIENCE`], panics with its last error.
#[track_caller]
pub fn wait_for<T, E: Display>(mut attempt: impl FnMut() -> Result<T, E>) -> T {
    let began = Instant::now();
    loop {
        match attempt() {
            Ok(found) => return found,
            Err(why) => assert!(began.elapsed() < PATIENCE, "after {PATIENCE:?}: {why}"),
        }
        // A short wait ends promptly, and a long one leaves the CPU to the nodes.
        let pause = began.elapsed() / 4;
        std::thread::park_timeout(pause.min(Duration::from_millis(20)));
    }
}

/// Waits until a condition holds. After [`PATIENCE`], panics with `failure`.
#[track_caller]
pub fn wait_until(failure: &str, mut holds: impl FnMut() -> bool) {
    wait_for(|| holds().then_some(()).ok_or(failure));
}

/// Waits until a count reaches `goal`. A slow machine may take any time for that, so this panics
/// only after [`PATIENCE`] without a rise.
#[track_caller]
pub fn wait_for_count(what: &str, goal: u64, mut count: impl FnMut() -> u64) {
    let mut reached = count();
    while reached < goal {
        let failure = format!("{what}: still at {reached} of {goal}");
        reached = wait_for(|| Some(count()).filter(|now| *now > reached).ok_or(&failure));
    }
}

/// The user CPU time in a `stat` file of `/proc`, in hundredths of a second.
pub fn user_ticks(stat: &str) -> u64 {
    let mut fields = stat.rsplit(") ").next().unwrap().split(' ');
    fields.nth(11).unwrap().parse().unwrap()
}

/// Opens a socket whose reads and writes fail after [`PATIENCE`].
#[track_caller]
pub fn connect(address: SocketAddr) -> TcpStream {
    let socket = tls::connect(address).unwrap();
    socket.set_nodelay(true).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    socket.set_write_timeout(Some(PATIENCE)).unwrap();
    socket
}

/// Waits until the other side closes, and returns what it has sent before.
#[track_caller]
fn read_until_closed(socket: &mut impl Read) -> Vec<u8> {
    let mut rest = Vec::new();
    if let Err(error) = socket.read_to_end(&mut rest) {
        // Closing with unread input resets the connection.
        assert_eq!(error.kind(), ErrorKind::ConnectionReset, "it stays open and silent");
    }
    rest
}

/// Runs `body` in a process of its own, for the test of this name that measures its process.
pub fn in_own_process(test: &str, body: impl FnOnce()) {
    const VARIABLE: &str = "RAFTKV_TEST_ALONE";
    if std::env::var_os(VARIABLE).is_some() {
        return body();
    }
    let mut child = Command::new(std::env::current_exe().unwrap());
    child.args(["--exact", test, "--nocapture"]).env(VARIABLE, "1");
    let output = child.output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    println!("{text}");
    assert!(output.status.success() && text.contains("1 passed"));
}

/// Fails a test that needs more sockets than the hard limit allows, before it takes those of the
/// tests beside it.
#[track_caller]
pub fn require_sockets(count: usize) {
    let needed = count as u64 + 500;
    let limit = getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX);
    assert!(limit >= needed, "this test needs ulimit -Hn {needed}");
}

/// Raises the soft limit on open files, as `kvnode` does. All tests that run at once share it, and
/// the usual 1024 is too low with many CPUs.
fn raise_file_limit() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit).unwrap();
}
