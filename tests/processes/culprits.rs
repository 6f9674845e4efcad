//! An operator finds out who causes the load. A generator plants one culprit among ordinary
//! traffic, with a random protocol, node and user.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use raftkv::client::{Clerk, Options};
use raftkv::kv::{Op, Reply, Scan};
use raftkv::users::{Change, Grant, Right, hash};
use raftkv::wire::handshake::Login;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use serde_json::{Value, json};

use crate::common::grpc::field;
use crate::common::processes::{Cluster, text};
use crate::common::{PATIENCE, add_users, gateway, grpc, http, resp, scaled, wait_for};

const USERS: [&str; 3] = ["cache", "jobs", "kube"];
const PROTOCOLS: [&str; 4] = ["native", "redis", "etcd", "http"];
const BUSY: &str = "local t = os.clock() while os.clock() - t < tonumber(ARGV[1]) do end \
                    return redis.call('SET', KEYS[1], 'done')";

enum Client {
    Native(Clerk),
    Redis(resp::Client),
    Etcd(grpc::Client),
    Http(http::Client, SocketAddr, String),
}

fn redis(address: SocketAddr, user: &str) -> resp::Client {
    let mut client = resp::Client::connect(address);
    assert_eq!(client.call(&["AUTH", user, &format!("{user}'s")]), "+OK\r\n");
    client
}

impl Client {
    fn connect(protocol: &str, address: SocketAddr, user: &str) -> Self {
        let password = format!("{user}'s");
        match protocol {
            "native" => {
                let login = Some(Login { user: user.into(), password });
                let options = Options { login, deadline: PATIENCE, ..Options::default() };
                Self::Native(Clerk::with_options([address.to_string()], options).unwrap())
            }
            "redis" => Self::Redis(redis(address, user)),
            "etcd" => {
                let login = json!({"name": user, "password": password});
                let (_, reply) =
                    gateway::Client::connect(address, "").call("auth/authenticate", login);
                Self::Etcd(grpc::Client::connect(address, reply["token"].as_str().unwrap()))
            }
            _ => Self::Http(http::Client::connect(address), address, http::login(user)),
        }
    }

    fn put(&mut self, key: &str) {
        match self {
            Self::Native(clerk) => clerk.put(key, "v").unwrap(),
            Self::Redis(client) => assert_eq!(client.call(&["SET", key, "v"]), "+OK\r\n"),
            Self::Etcd(client) => {
                let put = [field(1, key.as_bytes()), field(2, b"v")].concat();
                client.call("KV/Put", &put).unwrap();
            }
            Self::Http(..) => assert!(self.http(&format!("PUT /keys/{key}"), "v") < 300),
        }
    }

    fn get(&mut self, key: &str) {
        match self {
            Self::Native(clerk) => drop(clerk.get(key).unwrap()),
            Self::Redis(client) => assert!(client.call(&["GET", key]).starts_with('$')),
            Self::Etcd(client) => drop(client.call("KV/Range", &field(1, key.as_bytes())).unwrap()),
            Self::Http(..) => {
                assert!([200, 404].contains(&self.http(&format!("GET /keys/{key}"), "")))
            }
        }
    }

    fn read_range(&mut self) {
        match self {
            Self::Native(clerk) => drop(clerk.scan(Scan::prefix("big/")).unwrap()),
            Self::Redis(client) => assert!(client.ask("KEYS big/*").starts_with('*')),
            Self::Etcd(client) => {
                client.call("KV/Range", &[field(1, b"big/"), field(2, b"big0")].concat()).unwrap();
            }
            Self::Http(..) => assert_eq!(self.http("GET /keys?prefix=big/&limit=1000", ""), 200),
        }
    }

    fn http(&mut self, what: &str, body: &str) -> u16 {
        let Self::Http(client, address, login) = self else { unreachable!() };
        client.ask(*address, what, &[login], body);
        client.answer(true).status
    }
}

fn cluster_with_users(size: u64, options: &[&str]) -> Cluster {
    let cluster = Cluster::steady(size, options);
    cluster.await_newest_version();
    let admin = add_users(cluster.address(1));
    for name in USERS {
        let password = hash(&format!("{name}'s")).unwrap();
        let grants = vec![Grant { right: Right::Write, prefix: "".into() }];
        let add = Op::ChangeUsers(Change::Add { name: name.into(), password, grants });
        assert_eq!(admin.execute(add), Ok(Reply::Done));
    }
    cluster
}

fn cli(cluster: &Cluster, user: &str, words: &[&str]) -> String {
    let mut cli = cluster.cli();
    cli.env("RAFTKV_USER", user).env("RAFTKV_PASSWORD", format!("{user}'s"));
    text(&cli.args(words).output().unwrap().stdout).into()
}

fn load(cluster: &Cluster, user: &str) -> Value {
    let report: Value =
        serde_json::from_str(&cli(cluster, user, &["top", "--once", "-o", "json"])).unwrap();
    assert!(!report["nodes"].as_array().unwrap().is_empty());
    report["load"].clone()
}

/// Runs `culprit` between rounds of ordinary requests, until `is_first` accepts the report.
fn plant(
    name: &str,
    protocols: &[&str],
    culprit: impl Fn(&mut Client),
    is_first: impl Fn(&Value, &str, &str) -> bool,
) {
    let seed: u64 = std::env::var("RAFTKV_SEED").map_or(1, |seed| seed.parse().unwrap());
    let mut random =
        ChaCha8Rng::seed_from_u64(seed << 32 | u64::from(crc32c::crc32c(name.as_bytes())));
    let mut below = |count: usize| random.next_u32() as usize % count;
    let first_protocol = below(protocols.len());

    for number in 0..scaled(1, protocols.len()) {
        let cluster = cluster_with_users(3, &[]);
        let mut loader = redis(cluster.address(1), "admin");
        for batch in 0..10 {
            let pairs = (0..1000).flat_map(|key| [format!("big/{batch}/{key}"), "v".into()]);
            let words = Vec::from_iter(["MSET".to_string()].into_iter().chain(pairs));
            assert_eq!(loader.call(&words), "+OK\r\n");
        }

        let protocol = protocols[(first_protocol + number) % protocols.len()];
        let user = USERS[below(3)];
        let mut planted = Client::connect(protocol, cluster.address(1 + below(3) as u64), user);
        let mut ordinary = Vec::from_iter(PROTOCOLS.iter().enumerate().map(|(place, protocol)| {
            Client::connect(protocol, cluster.address(1 + below(3) as u64), USERS[place % 3])
        }));

        wait_for(|| {
            for _ in 0..10 {
                for client in &mut ordinary {
                    client.put(&format!("key:{}", below(100_000)));
                    (0..2).for_each(|_| client.get(&format!("key:{}", below(100_000))));
                }
                culprit(&mut planted);
            }
            let mut load = load(&cluster, "admin");
            assert_eq!(load["missing"], json!([]));
            // The keys were loaded within the same ten seconds.
            for table in ["users", "commands", "keys", "clients"] {
                load[table].as_array_mut().unwrap().retain(|row| row["user"] != "admin");
            }
            let failure = format!("{name} by {user} over {protocol}, seed {seed}: {load:#}");
            is_first(&load, user, protocol).then_some(()).ok_or(failure)
        });
    }
}

/// Whether a user ranks first, and so does one of these commands of that user.
fn takes_most_time(load: &Value, user: &str, commands: &[&str]) -> bool {
    let first = &load["commands"][0];
    load["users"][0]["user"] == user
        && first["user"] == user
        && commands.contains(&first["command"].as_str().unwrap())
}

#[test]
fn top_ranks_a_slow_script_first_with_its_database_and_client() {
    let run = |client: &mut Client| {
        let Client::Redis(client) = client else { unreachable!() };
        assert_eq!(client.ask("SELECT 7"), "+OK\r\n");
        assert_eq!(client.eval(BUSY, "1 report 0.1"), "+OK\r\n");
    };
    plant("script", &["redis"], run, |load, user, _| {
        let first = &load["commands"][0];
        takes_most_time(load, user, &["eval"])
            && first["database"] == 7
            && first["client"].is_string()
    });
}

#[test]
fn top_ranks_a_huge_range_read_first() {
    plant("range", &PROTOCOLS, Client::read_range, |load, user, _| {
        // An HTTP list also previews each of its keys.
        takes_most_time(load, user, &["native scan", "preview", "keys", "etcd range"])
    });
}

#[test]
fn top_ranks_a_flood_of_small_writes_first() {
    let flood = |client: &mut Client| (0..20).for_each(|key| client.put(&format!("flood:{key}")));
    plant("flood", &PROTOCOLS, flood, |load, user, protocol| {
        let client = &load["clients"][0];
        takes_most_time(load, user, &["native put", "set", "etcd put"])
            && client["user"] == user
            && client["protocol"] == protocol
    });
}

#[test]
fn top_ranks_a_hot_key_first() {
    plant(
        "key",
        &PROTOCOLS,
        |client| client.get("key:hot"),
        |load, user, _| load["keys"][0]["key"] == "key:hot" && load["keys"][0]["user"] == user,
    );
}

#[test]
fn only_an_administrator_sees_the_load_and_its_names_stay_text() {
    let cluster = cluster_with_users(1, &[]);
    let address = cluster.address(1);
    let mut client = redis(address, "jobs");
    let over_http = |user| http::ask(address, "GET /load", &[&http::login(user)], "");
    wait_for(|| {
        (0..20).for_each(|_| assert_eq!(client.call(&["GET", "secret\x1b[2J"]), "$-1\r\n"));
        let table = cli(&cluster, "admin", &["top", "--once"]);
        assert!(!table.contains('\x1b'), "{table}");
        let json = over_http("admin").text();
        (table.contains("secret") && json.contains("secret")).then_some(()).ok_or(table + &json)
    });

    assert_eq!(load(&cluster, "jobs"), Value::Null, "a user sees the load of others");
    assert!(!cli(&cluster, "jobs", &["top", "--once"]).contains("10 seconds"));
    assert_eq!(over_http("jobs").status, 403, "a user sees the load of others");
    assert_eq!(http::get(address, "/load").status, 401);
    let metrics = http::ask(address, "GET /metrics", &[&http::login("admin")], "").text();
    assert!(
        metrics.contains("raftkv_") && !metrics.contains("jobs") && !metrics.contains("secret")
    );
}

#[test]
fn each_figure_is_close_to_the_truth_and_only_the_applications_requests_are_shown() {
    const LARGE: usize = 600_000;
    let cluster = cluster_with_users(3, &[]);
    let _idle = [1, 1, 2, 3, 3].map(|id| redis(cluster.address(id), "kube"));
    let mut jobs = redis(cluster.address(1), "jobs");
    let mut cache = redis(cluster.address(2), "cache");
    (0..4).for_each(|_| drop(cli(&cluster, "admin", &["doctor"])));

    // Such large writes are all sampled. Small ones are estimated.
    let value = "v".repeat(LARGE);
    (0..6).for_each(|_| assert_eq!(jobs.call(&["SET", "large", &value]), "+OK\r\n"));
    cache.write(&b"INCR n\r\n".repeat(4000));
    (0..4000).for_each(|_| drop(cache.answer()));
    assert_eq!(cache.ask("GET once"), "$-1\r\n");

    let load = load(&cluster, "admin");
    let row = |user: &str| {
        load["users"].as_array().unwrap().iter().find(|row| row["user"] == user).unwrap()
    };
    // The figures cover between nine and ten seconds.
    let assert_total = |user, figure: &str, least: f64, most: f64| {
        let rate = row(user)[figure].as_f64().unwrap();
        assert!(
            (least / 10.01..most / 8.99).contains(&rate),
            "{figure} of {user} is wrong: {load:#}"
        );
    };
    assert_total("jobs", "calls_per_second", 6.0, 6.0);
    assert_total("jobs", "bytes_per_second", 6.0 * LARGE as f64, 6.01 * LARGE as f64);
    assert_total("cache", "calls_per_second", 2500.0, 6000.0);
    assert_eq!(["jobs", "kube"].map(|user| row(user)["connections"].clone()), [1, 5]);
    assert_eq!(row("kube")["command"], Value::Null);

    let names = |table: &str, field: &str| {
        let rows = load[table].as_array().unwrap().iter();
        let rows = rows.filter(|row| row["command"] != "administration");
        BTreeSet::from_iter(rows.map(|row| row[field].as_str().unwrap()))
    };
    assert_eq!(names("commands", "command"), ["incr", "set"].into(), "{load:#}");
    assert_eq!(names("keys", "key"), ["large", "n"].into(), "{load:#}");
    assert!(names("clients", "command").is_subset(&["incr", "set"].into()), "{load:#}");

    let own = cli(&cluster, "jobs", &["user", "list", "-o", "json"]);
    let own: Value = serde_json::from_str(&own).unwrap();
    let series = format!("raftkv_user_seconds_total{{user_id=\"{}\"}} ", own["users"][0]["id"]);
    let seconds = (1..=3).filter_map(|id| {
        let metrics =
            http::ask(cluster.address(id), "GET /metrics", &[&http::login("admin")], "").text();
        let rest = metrics.split_once(&series)?.1;
        rest.lines().next()?.parse::<f64>().ok()
    });
    let percent = 100.0 * seconds.sum::<f64>();
    assert_total("jobs", "time_percent", 0.98 * percent, 1.02 * percent);
}

/// Repeats each load on its own thread, while `check` runs.
fn under(loads: Vec<Box<dyn FnMut() + Send>>, check: impl FnOnce()) {
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        for mut load in loads {
            let is_done = &is_done;
            scope.spawn(move || {
                while !is_done.load(Ordering::Relaxed) {
                    load();
                }
            });
        }
        let _stop = scopeguard::guard((), |()| is_done.store(true, Ordering::Relaxed));
        check();
    });
}

#[test]
fn the_doctor_and_the_log_blame_a_slow_script_but_not_a_busy_cluster() {
    let cluster = cluster_with_users(3, &["--slow-request", "200"]);
    let writer = |id, protocol| {
        let mut client = Client::connect(protocol, cluster.address(id), "cache");
        Box::new(move || client.put("victim")) as Box<dyn FnMut() + Send>
    };
    let doctor = || cli(&cluster, "admin", &["doctor"]);

    under(
        Vec::from_iter((1..=3).zip(PROTOCOLS).map(|(id, protocol)| writer(id, protocol))),
        || {
            wait_for(|| {
                let calls = load(&cluster, "admin")["users"][0]["calls_per_second"].as_f64();
                (calls > Some(10.0)).then_some(()).ok_or("the writers are not counted")
            });
            let findings = doctor();
            assert!(!findings.is_empty() && !findings.contains("requests wait"), "{findings}");
        },
    );

    let mut culprit = redis(cluster.address(2), "jobs");
    // A victim that waits for longer is refused and retried, and each attempt is timed by itself.
    let script = Box::new(move || assert_eq!(culprit.eval(BUSY, "1 report 0.3"), "+OK\r\n"));
    under(vec![script, writer(3, "etcd")], || {
        let findings = wait_for(|| {
            let findings = doctor();
            if findings.contains("requests wait") { Ok(findings) } else { Err(findings) }
        });
        assert!(findings.contains("user jobs") && !findings.contains("cache"), "{findings}");
        assert!(findings.contains("--script-time-limit"), "{findings}");

        let leader = wait_for(|| {
            let status: Value =
                serde_json::from_str(&cli(&cluster, "admin", &["status", "-o", "json"])).unwrap();
            status["leader"].as_u64().ok_or("no leader")
        });
        let own = cluster.node(leader).line("slow request: eval \"report\" took ");
        assert!(own.contains("for user \"jobs\", all of it to execute"), "{own}");
        let victim = cluster.node(leader).line("behind eval \"report\" for user \"jobs\"");
        assert!(victim.contains("etcd put \"victim\"") && victim.contains("\"cache\""), "{victim}");
        assert!(findings.contains("run: kvcli user limit jobs --share 1%"), "{findings}");
    });
}
