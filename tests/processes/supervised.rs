//! What a node tells the program that supervises it: systemd, with `Type=notify`.

use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use raftkv::testkit::{Process, free_addresses};

use crate::common::PATIENCE;
use crate::common::processes::kvnode;

/// The next message that has this line.
fn await_line(socket: &UnixDatagram, line: &str) -> String {
    let mut buffer = [0; 4096];
    loop {
        let len = socket.recv(&mut buffer);
        let len = len.unwrap_or_else(|error| panic!("no message has the line {line}: {error}"));
        let text = String::from_utf8_lossy(&buffer[..len]).into_owned();
        if text.lines().any(|it| it == line) {
            return text;
        }
    }
}

#[test]
fn a_node_sends_ready_watchdog_and_stopping_notifications_to_its_supervisor() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    let address = &free_addresses(1).unwrap()[0];
    let mut command = kvnode();
    command
        .args(["--id", "1", "--cluster", &format!("1={address}"), "--data"])
        .arg(dir.path().join("data"))
        .env("NOTIFY_SOCKET", &path)
        .env("WATCHDOG_USEC", "200000");
    let node = Process::spawn(&mut command).unwrap();
    let ready = await_line(&socket, "READY=1");
    assert!(ready.contains("STATUS=leads in term"), "{ready}");
    for _ in 0..3 {
        await_line(&socket, "WATCHDOG=1");
    }
    // A process that stands still is not alive, and does not say that it is.
    node.signal("STOP").unwrap();
    socket.set_read_timeout(Some(Duration::from_millis(300))).unwrap();
    let mut buffer = [0; 4096];
    while socket.recv(&mut buffer).is_ok() {}
    node.signal("CONT").unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    await_line(&socket, "WATCHDOG=1");
    node.signal("TERM").unwrap();
    await_line(&socket, "STOPPING=1");
    assert!(node.end().unwrap().status.success());
}

#[test]
#[cfg(target_os = "linux")]
fn the_supervisors_socket_may_be_abstract() {
    use std::os::linux::net::SocketAddrExt;

    let dir = tempfile::tempdir().unwrap();
    let address = &free_addresses(1).unwrap()[0];
    let name = format!("raftkv-test-{address}");
    let at = std::os::unix::net::SocketAddr::from_abstract_name(&name).unwrap();
    let socket = UnixDatagram::bind_addr(&at).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    let mut command = kvnode();
    command
        .args(["--id", "1", "--cluster", &format!("1={address}"), "--data"])
        .arg(dir.path().join("data"))
        .env("NOTIFY_SOCKET", format!("@{name}"));
    let _node = Process::spawn(&mut command).unwrap();
    assert!(await_line(&socket, "READY=1").contains("STATUS=leads"));
}
