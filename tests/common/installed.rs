//! The installed Redis or Valkey. `scripts/test.sh` skips the tests that need an unknown version.

use std::process::Command;
use std::sync::LazyLock;

/// `redis-server` or `redis-cli`, by the name's second part. If it is missing, Valkey's program.
pub fn redis(program: &str) -> Command {
    let names = ["redis", "valkey"].map(|project| format!("{project}-{program}"));
    let runs = |name: &&String| Command::new(name).arg("--version").output().is_ok();
    let name = names.iter().find(runs);
    Command::new(name.expect("this test needs Redis or Valkey: apt-get install redis-server"))
}

/// A server with its major and minor version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Server {
    Redis(u32, u32),
    Valkey(u32, u32),
}

/// What `redis("server")` runs. `redis-server` may be a link to Valkey.
pub fn server() -> Server {
    static SERVER: LazyLock<Server> = LazyLock::new(|| {
        let output = redis("server").arg("--version").output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        let (project, version) = text.split_once(" server v=").expect(&text);
        let number = |place| version.split('.').nth(place).unwrap().parse().unwrap();
        match project {
            "Redis" => Server::Redis(number(0), number(1)),
            "Valkey" => Server::Valkey(number(0), number(1)),
            _ => panic!("unknown server: {text}"),
        }
    });
    *SERVER
}
