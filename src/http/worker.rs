//! The `http` thread, which authorizes and serves requests off the event loop.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bytes::Bytes;
use mio::Waker;
use parking_lot::Mutex;

use super::exchange::Asker;
use super::forwarder::{self, ToLeader};
use super::response::{Response, Status};
use super::{hosts, keys, metrics, status};
use crate::client::{Carrier, Told};
use crate::kv::Query;
use crate::net::{Denial, Home, Overview, Patience, Service};
use crate::users::{By, LOG_IN, Who};
use crate::wire::client::Ask;
use crate::wire::codec;
use crate::wire::handshake::Login;

/// The timeout of the readiness read. Probes usually wait at least a second.
const PATIENCE: Duration = Duration::from_millis(800);

/// The self-contained web page.
const PAGE: &str = concat!(
    "<!doctype html><html lang=\"en\"><meta charset=\"utf-8\"><title>raftkv</title>",
    "<meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">",
    "<link rel=\"icon\" href=\"data:,\"><style>",
    include_str!("page/style.css"),
    "</style><body>",
    include_str!("page/index.html"),
    "<script>",
    include_str!("page/program.js"),
    include_str!("page/login.js"),
    include_str!("page/keys.js"),
    "</script></body></html>\n",
);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Matter {
    Page,
    Ready {
        is_verbose: bool,
    },
    Status,
    Metrics,
    User,
    Keys,
    /// A CORS preflight request.
    Preflight,
}

impl Matter {
    /// Whether the route needs no authentication.
    fn is_for_strangers(self) -> bool {
        matches!(
            self,
            Self::Page | Self::Preflight | Self::Ready { is_verbose: false }
        )
    }
}

/// What the node must verify before a request proceeds.
enum Check {
    Login(Login),
    /// Whether a provisional login is valid by the current users.
    Provisional(Who),
    /// Whether the node follows the log.
    Readiness,
}

/// The queues between the event loop and the thread, with at most one request per connection.
pub struct Office {
    home: Home,
    inbox: Mutex<Vec<(Matter, Asker)>>,
    /// Checks for the event loop to submit to the node.
    checks: Mutex<Vec<(Check, Matter, Asker)>>,
    waker: Waker,
    closes: AtomicBool,
}

/// Readiness probes by read id. Concurrent probes share one read on the leader.
type Waiting = BTreeMap<usize, (Overview, Vec<(Tells, Asker)>)>;

/// The detail in a readiness response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tells {
    Nothing,
    /// List the checks only if one fails.
    Trouble,
    All,
}

impl Office {
    /// Starts the thread.
    pub fn open(home: Home) -> io::Result<(Arc<Self>, JoinHandle<()>)> {
        let carrier = Carrier::of_node(home.cluster.clone(), &home.address, home.tls.clone())?;
        let to_leader = ToLeader::new(&home)?;
        let office = Arc::new(Self {
            home,
            inbox: Mutex::default(),
            checks: Mutex::default(),
            waker: carrier.waker()?,
            closes: AtomicBool::new(false),
        });
        let shared = office.clone();
        let thread = thread::Builder::new().name("http".into()).spawn(move || {
            if let Err(error) = shared.work(carrier, to_leader) {
                log::error!("the HTTP worker stopped: {error}");
            }
        })?;
        Ok((office, thread))
    }

    pub fn home(&self) -> &Home {
        &self.home
    }

    /// Queues a request for the thread.
    pub fn leave(&self, matter: Matter, asker: Asker) {
        let mut inbox = self.inbox.lock();
        inbox.push((matter, asker));
        // If the inbox was not empty, a wake-up is already pending.
        if inbox.len() == 1 {
            self.wake();
        }
    }

    /// Submits the queued checks, on the event loop. Each request is requeued with its result.
    pub fn check_access(self: &Arc<Self>, node: &mut dyn Service) {
        for (check, matter, mut asker) in std::mem::take(&mut *self.checks.lock()) {
            let (office, from) = (self.clone(), asker.line.address());
            let is_readiness = matches!(check, Check::Readiness);
            let tell = Box::new(move |result| {
                if is_readiness {
                    asker.is_current = Some(result);
                } else {
                    asker.proved = Some(result);
                }
                office.leave(matter, asker);
            });
            match check {
                Check::Login(login) => node.log_in(login, from, tell),
                Check::Provisional(who) => {
                    node.confirm(who, Patience::AcrossElections(forwarder::PATIENCE), tell)
                }
                Check::Readiness => node.confirm(Who::Nobody, Patience::WhileLed(PATIENCE), tell),
            }
        }
    }

    /// Queues a check for the event loop.
    fn check(&self, check: Check, matter: Matter, asker: Asker) {
        self.checks.lock().push((check, matter, asker));
        (self.home.wake)();
    }

    /// Stops the thread.
    pub fn close(&self) {
        self.closes.store(true, Ordering::SeqCst);
        self.wake();
    }

    fn wake(&self) {
        if let Err(error) = self.waker.wake() {
            log::error!("cannot wake the HTTP worker: {error}");
        }
    }

    fn work(&self, mut carrier: Carrier, mut to_leader: ToLeader) -> io::Result<()> {
        let (mut told, mut waiting, mut last) = (Vec::new(), Waiting::new(), 0);
        while !self.closes.load(Ordering::SeqCst) {
            let inbox = std::mem::take(&mut *self.inbox.lock());
            if !inbox.is_empty() {
                let overview = (self.home.look)();
                to_leader.fence.learn(&overview.members);
                let mut desk = Desk {
                    office: self,
                    overview: &overview,
                    now: carrier.now(),
                    to_leader: &mut to_leader,
                    ready: Vec::new(),
                    metrics: None,
                    status: None,
                };
                inbox
                    .into_iter()
                    .for_each(|(it, asker)| desk.take(it, asker));
                let ready = desk.ready;
                if !ready.is_empty() {
                    last += 1;
                    self.ask_leader(&overview, last, &mut carrier);
                    waiting.insert(last, (overview, ready));
                }
            }
            to_leader.go_on(&self.home, &mut carrier);
            carrier.wait(to_leader.due(), &mut told)?;
            for told in told.drain(..).filter_map(|told| to_leader.heard(told)) {
                if let Some((overview, askers)) = waiting.remove(&told.tag) {
                    tell_readiness(&overview, told, askers);
                }
            }
        }
        Ok(())
    }

    /// Sends the readiness read to the leader, or to this node if no leader is known.
    fn ask_leader(&self, overview: &Overview, tag: usize, carrier: &mut Carrier) {
        let status = &overview.status;
        let mut members = status.members.iter();
        let leader = members.find(|(id, _)| Some(*id) == status.leader && *id != status.id);
        let here = self.home.listens.to_string();
        let address = leader.map_or(&here, |(_, address)| address);
        let query = Query::Get {
            key: Bytes::from_static(b"readyz"),
        };
        let by = if (self.home.users)().is_empty() {
            By::Nobody
        } else {
            By::Node
        };
        let ask = Ask::Query(by.sign(&codec::to_bytes(&query)));
        carrier.ask(0, (0, address), tag, (ask, 0), PATIENCE);
    }
}

/// Serves one drained inbox from a single overview of the node.
struct Desk<'a> {
    office: &'a Office,
    overview: &'a Overview,
    now: Duration,
    to_leader: &'a mut ToLeader,
    /// The readiness probes in this batch.
    ready: Vec<(Tells, Asker)>,
    metrics: Option<Bytes>,
    status: Option<Bytes>,
}

impl Desk<'_> {
    /// Checks the host, origin and credentials, then serves the request.
    fn take(&mut self, matter: Matter, mut asker: Asker) {
        let (home, overview) = (&self.office.home, self.overview);
        let host = &asker.request.host;
        // Check this first, so that another site cannot even test passwords.
        if !asker.line.is_encrypted() && !hosts::is_known(host, home, overview) {
            let why = hosts::explain(host);
            return asker.tell(Response::text(Status::Misdirected, why));
        }
        let is_encrypted = asker.line.is_encrypted();
        asker.reader = status::reader(home, overview, &asker.request, is_encrypted);
        let is_foreign = asker.request.origin.is_some() && asker.reader.is_none();
        if is_foreign && matches!(matter, Matter::Keys | Matter::Preflight) {
            let why = "cross-origin request denied: the origin is not a member of this cluster";
            return asker.refuse(Status::Denied, why);
        }
        if !home.turns_strangers_away() || matter.is_for_strangers() {
            return self.answer(matter, By::Nobody, asker);
        }
        let by = match asker.proved.clone() {
            Some(Ok(who)) if who.is_provisional() && matter == Matter::Keys => {
                // The wait may outlast the time that an unauthenticated connection has.
                asker.is_known.store(true, Ordering::SeqCst);
                return self.office.check(Check::Provisional(who), matter, asker);
            }
            Some(Ok(Who::User(id))) => {
                asker.is_known.store(true, Ordering::SeqCst);
                By::NodeFor(id)
            }
            Some(Err(Denial::NotNow(why))) => return asker.refuse(Status::Unavailable, &why),
            Some(Err(Denial::Wrong(why))) => return asker.refuse(Status::LoggedOut, &why),
            None if let Some(login) = asker.request.login.clone() => {
                return self.office.check(Check::Login(login), matter, asker);
            }
            _ => return asker.refuse(Status::LoggedOut, LOG_IN),
        };
        self.answer(matter, by, asker);
    }

    fn answer(&mut self, matter: Matter, by: By, asker: Asker) {
        let (home, overview) = (&self.office.home, self.overview);
        let json = |text: &Bytes| Response::new(Status::Fine, "application/json", text.clone());
        let response = match matter {
            Matter::Page => Response::new(Status::Fine, "text/html; charset=utf-8", PAGE),
            Matter::Ready { .. } if asker.is_current.is_none() => {
                return self.office.check(Check::Readiness, matter, asker);
            }
            Matter::Ready { is_verbose } => {
                let tells = if is_verbose {
                    Tells::All
                } else if home.turns_strangers_away() {
                    Tells::Nothing
                } else {
                    Tells::Trouble
                };
                return self.ready.push((tells, asker));
            }
            Matter::Metrics => {
                let text = self
                    .metrics
                    .get_or_insert_with(|| metrics::text(overview).into());
                Response::new(Status::Fine, metrics::MEDIA_TYPE, text.clone())
            }
            Matter::Status => json(
                self.status
                    .get_or_insert_with(|| status::json(home, overview).to_string().into()),
            ),
            Matter::User => json(
                &status::user(&(home.users)(), by, &asker.request)
                    .to_string()
                    .into(),
            ),
            Matter::Preflight => Response::text(Status::Done, "")
                .with("access-control-allow-methods", "GET, PUT, DELETE")
                .with(
                    "access-control-allow-headers",
                    "authorization, if-match, if-none-match",
                )
                .with("access-control-max-age", 600),
            Matter::Keys => match keys::ask(&asker.request) {
                Ok((question, wish)) => {
                    return self.to_leader.begin(by, self.now, question, wish, asker);
                }
                Err(response) => response,
            },
        };
        asker.tell(response);
    }
}

fn tell_readiness(overview: &Overview, told: Told, askers: Vec<(Tells, Asker)>) {
    let checks = status::checks(overview, told.result.map(|answered| answered.answer));
    let is_ready = checks.iter().all(|check| check.result.is_ok());
    let mut all = String::new();
    for check in &checks {
        let (mark, text) = match &check.result {
            Ok(text) => ('+', text),
            Err(text) => ('-', text),
        };
        all += &format!("[{mark}] {}: {text}\n", check.name);
    }
    for (tells, asker) in askers {
        let (mut all, mut is_ready) = (all.clone(), is_ready);
        // The leader also answers a node that was removed, or that does not apply its log.
        if is_ready && let Some(Err(Denial::NotNow(why))) = &asker.is_current {
            all += &format!("[-] log: {why}\n");
            is_ready = false;
        }
        let (status, word) = if is_ready {
            (Status::Fine, "ready\n")
        } else {
            (Status::Unavailable, "not ready\n")
        };
        let text = if tells == Tells::All || tells == Tells::Trouble && !is_ready {
            format!("{all}{word}")
        } else {
            word.to_string()
        };
        asker.tell(Response::text(status, text));
    }
}
