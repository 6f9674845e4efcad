//! The single-key clients: Clerks in this process, and a `kvcli` process that can be frozen.

use std::io::{self, BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use serde_json::Value;

use super::accounts::Account;
use super::history::{Line, Outcome, Request, Writer};
use super::workload::{Keys, Workload};
use raftkv::client::{Clerk, Error, Kind, Options};
use raftkv::kv::Reply;

/// The deadline of a call, including retries.
const DEADLINE: Duration = Duration::from_secs(4);
/// The timeout of one attempt at one server.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(400);
/// The pause after a failed operation.
const PAUSE: Duration = Duration::from_millis(20);

/// The operations that the clients have completed so far.
pub struct History {
    start: Instant,
    state: Mutex<State>,
    answered: Condvar,
    stopped: AtomicBool,
}

struct State {
    lines: Vec<Line>,
    writer: Writer,
    failure: Option<io::Error>,
}

impl History {
    pub fn new(writer: Writer) -> Self {
        Self {
            start: Instant::now(),
            state: Mutex::new(State { lines: Vec::new(), writer, failure: None }),
            answered: Condvar::new(),
            stopped: AtomicBool::new(false),
        }
    }

    /// Microseconds since the start of the run.
    pub fn now_us(&self) -> u64 {
        self.start.elapsed().as_micros() as u64
    }

    /// Tells the clients to stop.
    pub fn stop(&self) {
        self.stopped.store(true, Ordering::SeqCst);
    }

    /// Whether the clients should stop.
    pub fn is_over(&self) -> bool {
        self.stopped.load(Ordering::SeqCst)
    }

    /// Whether at least `wanted` operations that started after `since_us` have been answered. If
    /// not, waits up to `wait` for the next operation to complete, and checks once more.
    pub fn answers_since(&self, since_us: u64, wanted: usize, wait: Duration) -> bool {
        let mut state = self.state.lock();
        let enough = |state: &State| {
            let late = state.lines.iter().rev();
            let late = late.take_while(|line| line.returned_us >= since_us);
            let answers = late.filter(|line| line.called_us >= since_us);
            answers.filter(|line| line.outcome.is_answer()).count() >= wanted
        };
        if !enough(&state) {
            self.answered.wait_for(&mut state, wait);
        }
        enough(&state)
    }

    /// The first error in writing the history file, if any.
    pub fn failure(&self) -> Option<String> {
        let state = self.state.lock();
        state.failure.as_ref().map(io::Error::to_string)
    }

    /// Flushes the history file and returns all operations.
    ///
    /// # Errors
    /// Writing the file failed.
    pub fn finish(&self) -> io::Result<Vec<Line>> {
        let mut state = self.state.lock();
        if let Some(error) = state.failure.take() {
            return Err(error);
        }
        state.writer.finish()?;
        Ok(std::mem::take(&mut state.lines))
    }

    /// Executes a request and records its outcome.
    fn execute(&self, client: usize, caller: &mut dyn Caller, request: Request) -> Line {
        let called_us = self.now_us();
        let outcome = caller.call(&request);
        let returned_us = self.now_us();
        let line = Line { client, called_us, returned_us, request, outcome };
        let mut state = self.state.lock();
        if let Err(error) = state.writer.add(&line) {
            state.failure.get_or_insert(error);
        }
        state.lines.push(line.clone());
        drop(state);
        self.answered.notify_all();
        line
    }
}

/// A client implementation.
pub trait Caller: Send {
    /// Sends a request and waits for its outcome.
    fn call(&mut self, request: &Request) -> Outcome;
}

/// Runs one client until the history is stopped.
pub fn run(client: usize, caller: &mut dyn Caller, keys: &Keys, history: &History, seed: u64) {
    let mut workload = Workload::new(keys, client, seed);
    while !history.is_over() {
        let line = history.execute(client, caller, workload.next());
        workload.ended(&line);
        if !line.outcome.is_answer() {
            thread::sleep(PAUSE);
        }
    }
}

/// Reads every key that was ever used, at the end of a run.
pub fn read_all(client: usize, clerk: Clerk, keys: &Keys, history: &History) -> Result<(), String> {
    let mut caller = ClerkCaller(clerk);
    for key in keys.all() {
        let line = history.execute(client, &mut caller, Request::Get { key });
        if !line.outcome.is_answer() {
            return Err(format!("a final read failed: {line:?}"));
        }
    }
    Ok(())
}

/// A Clerk in this process.
pub struct ClerkCaller(pub Clerk);

/// Clerk options with the soak test's short timeouts.
pub fn options(seed: u64) -> Options {
    Options { deadline: DEADLINE, attempt_timeout: ATTEMPT_TIMEOUT, seed, ..Options::default() }
}

impl Caller for ClerkCaller {
    fn call(&mut self, request: &Request) -> Outcome {
        let reply = match request {
            Request::Get { key } => self.0.get(key).map(Reply::Value),
            other => self.0.execute(other.op()),
        };
        match reply {
            Ok(reply) => outcome_of_reply(request, reply),
            Err(error) => outcome_of_error(request, &error),
        }
    }
}

/// Converts a reply to an outcome. A reply of the wrong type is [`Outcome::Wrong`].
fn outcome_of_reply(request: &Request, reply: Reply) -> Outcome {
    let text =
        |value: Option<bytes::Bytes>| value.map(|value| String::from_utf8_lossy(&value).into());
    match (request, reply) {
        (Request::Get { .. } | Request::LoggedGet { .. }, Reply::Value(value)) => {
            Outcome::Value(text(value))
        }
        (Request::Put { .. }, Reply::Done) => Outcome::Done,
        (Request::Append { .. }, Reply::Appended(len)) => Outcome::Appended(len),
        (Request::Delete { .. }, Reply::Deleted(existed)) => Outcome::Deleted(existed),
        (Request::Cas { .. }, Reply::Swapped(Ok(()))) => Outcome::Swapped,
        (Request::Cas { .. }, Reply::Swapped(Err(present))) => Outcome::Differs(text(present)),
        (_, other) => Outcome::Wrong(format!("unexpected reply {other:?}")),
    }
}

fn outcome_of_error(request: &Request, error: &Error) -> Outcome {
    let why = error.to_string();
    match error.kind() {
        // These clients exceed no limit and use only valid addresses.
        Kind::No | Kind::Usage => Outcome::Wrong(why),
        _ if matches!(error, Error::BadAnswer(_)) => Outcome::Wrong(why),
        _ if request.is_read() => Outcome::Unread(why),
        Kind::Unknown => Outcome::Unknown(why),
        Kind::Refused | Kind::Unavailable => Outcome::NotExecuted(why),
    }
}

/// A `kvcli` process that reads one command per line, and is restarted if it exits.
pub struct CliCaller<'a> {
    program: PathBuf,
    servers: String,
    account: Account,
    /// The process ID, or 0 if it is not running. Locked while the process is signalled or killed,
    /// so that no signal goes to a stale ID.
    pid: &'a Mutex<u32>,
    process: Option<Cli>,
}

struct Cli {
    child: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl<'a> CliCaller<'a> {
    pub fn new(program: PathBuf, servers: String, account: Account, pid: &'a Mutex<u32>) -> Self {
        Self { program, servers, account, pid, process: None }
    }

    fn start(&self) -> io::Result<Cli> {
        let mut command = Command::new(&self.program);
        command.args(["--cluster", &self.servers, "-o", "json", "--timeout", "4s"]);
        self.account.configure(&mut command);
        let streams = command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = streams.stderr(Stdio::null()).spawn()?;
        let missing = || io::Error::other("a pipe to kvcli is missing");
        let input = child.stdin.take().ok_or_else(missing)?;
        let output = BufReader::new(child.stdout.take().ok_or_else(missing)?);
        *self.pid.lock() = child.id();
        Ok(Cli { child, input, output })
    }

    fn try_call(&mut self, request: &Request) -> io::Result<Outcome> {
        let process = match self.process.take() {
            Some(process) => process,
            None => match self.start() {
                Ok(process) => process,
                Err(error) if request.is_read() => return Ok(Outcome::Unread(error.to_string())),
                Err(error) => return Ok(Outcome::NotExecuted(error.to_string())),
            },
        };
        let process = self.process.insert(process);
        process.input.write_all(command(request).as_bytes())?;
        let mut line = String::new();
        if process.output.read_line(&mut line)? == 0 {
            return Err(io::Error::other("kvcli exited"));
        }
        Ok(outcome_of_json(request, &serde_json::from_str(&line)?))
    }

    fn end(&mut self) {
        let mut pid = self.pid.lock();
        *pid = 0;
        if let Some(mut process) = self.process.take() {
            // It may have exited already.
            let _ = process.child.kill();
            let _ = process.child.wait();
        }
    }
}

impl Caller for CliCaller<'_> {
    fn call(&mut self, request: &Request) -> Outcome {
        self.try_call(request).unwrap_or_else(|error| {
            self.end();
            match error.kind() {
                // kvcli printed a line that is not JSON.
                io::ErrorKind::InvalidData => Outcome::Wrong(error.to_string()),
                _ if request.is_read() => Outcome::Unread(error.to_string()),
                _ => Outcome::Unknown(error.to_string()),
            }
        })
    }
}

impl Drop for CliCaller<'_> {
    fn drop(&mut self) {
        self.end();
    }
}

/// Formats a request for `kvcli`. Keys and values contain no characters that need escaping.
fn command(request: &Request) -> String {
    match request {
        Request::Get { key } | Request::LoggedGet { key } => format!("get \"{key}\"\n"),
        Request::Put { key, value } => format!("put \"{key}\" \"{value}\"\n"),
        Request::Append { key, value } => format!("append \"{key}\" \"{value}\"\n"),
        Request::Delete { key } => format!("delete \"{key}\"\n"),
        Request::Cas { key, expected: Some(expected), value } => {
            format!("cas \"{key}\" \"{expected}\" \"{value}\"\n")
        }
        Request::Cas { key, value, .. } => format!("cas \"{key}\" --missing \"{value}\"\n"),
    }
}

fn outcome_of_json(request: &Request, answer: &Value) -> Outcome {
    let text = || answer["value"].as_str().map(str::to_string);
    if let Some(error) = answer.get("error") {
        let (kind, message) = (&error["kind"], error.to_string());
        let kind = kind.as_str().unwrap_or_default();
        return match kind {
            _ if message.contains("makes no sense") => Outcome::Wrong(message),
            "unavailable" | "unknown" | "interrupted" if request.is_read() => {
                Outcome::Unread(message)
            }
            "unavailable" => Outcome::NotExecuted(message),
            "unknown" | "interrupted" => Outcome::Unknown(message),
            _ => Outcome::Wrong(message),
        };
    }
    match request {
        // A compare-and-swap reply also has a value.
        Request::Get { .. } | Request::LoggedGet { .. }
            if answer.get("value").is_some() && answer.get("swapped").is_none() =>
        {
            Outcome::Value(text())
        }
        Request::Put { .. } if answer["ok"] == true => Outcome::Done,
        Request::Append { .. } if answer["length"].is_u64() => {
            Outcome::Appended(answer["length"].as_u64().unwrap_or_default())
        }
        Request::Delete { .. } if answer["deleted"].is_u64() => {
            Outcome::Deleted(answer["deleted"] == 1)
        }
        Request::Cas { .. } if answer["swapped"] == true => Outcome::Swapped,
        Request::Cas { .. } if answer["swapped"] == false => Outcome::Differs(text()),
        _ => Outcome::Wrong(format!("unexpected reply {answer}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn requests() -> [Request; 6] {
        let key = || "k".to_string();
        let value = || "v".to_string();
        [
            Request::Get { key: key() },
            Request::LoggedGet { key: key() },
            Request::Put { key: key(), value: value() },
            Request::Append { key: key(), value: value() },
            Request::Delete { key: key() },
            Request::Cas { key: key(), expected: None, value: value() },
        ]
    }

    /// Each reply is listed with the indexes of the requests that it is valid for.
    #[test]
    fn a_reply_of_the_wrong_type_is_wrong_not_unknown() {
        let replies: [(Reply, &[usize]); 8] = [
            (Reply::Value(None), &[0, 1]),
            (Reply::Done, &[2]),
            (Reply::Appended(1), &[3]),
            (Reply::Deleted(true), &[4]),
            (Reply::Swapped(Ok(())), &[5]),
            (Reply::Swapped(Err(None)), &[5]),
            (Reply::Opened(7), &[]),
            (Reply::Refused("no".into()), &[]),
        ];
        for (reply, valid_for) in replies {
            for (index, request) in requests().iter().enumerate() {
                let outcome = outcome_of_reply(request, reply.clone());
                let is_wrong = matches!(outcome, Outcome::Wrong(_));
                assert_ne!(is_wrong, valid_for.contains(&index), "{request:?}: {outcome:?}");
            }
        }
    }

    #[test]
    fn kvcli_output_of_the_wrong_type_is_wrong() {
        for (line, valid_for) in [
            (r#"{"value":"v"}"#, &[0, 1][..]),
            (r#"{"ok":true}"#, &[2]),
            (r#"{"length":3}"#, &[3]),
            (r#"{"deleted":1}"#, &[4]),
            (r#"{"swapped":false,"value":null}"#, &[5]),
            (r#"{}"#, &[]),
            (r#"{"error":{"kind":"no","message":"too large"}}"#, &[]),
            (r#"{"error":{"kind":"usage","message":"?"}}"#, &[]),
        ] {
            let answer = serde_json::from_str(line).unwrap();
            for (index, request) in requests().iter().enumerate() {
                let outcome = outcome_of_json(request, &answer);
                let is_wrong = matches!(outcome, Outcome::Wrong(_));
                assert_ne!(is_wrong, valid_for.contains(&index), "{request:?}: {outcome:?}");
            }
        }
    }

    #[test]
    fn a_failed_operation_is_unknown_unread_or_not_executed_but_not_wrong() {
        let unavailable = Error::Unavailable { asked: Vec::new(), waited: DEADLINE };
        let unknown = Error::Unknown { asked: Vec::new(), waited: DEADLINE };
        let bad_answer = Error::BadAnswer("done to a get".into());
        for request in requests() {
            let of = |error: &Error| outcome_of_error(&request, error);
            assert!(matches!(of(&bad_answer), Outcome::Wrong(_)));
            match request.is_read() {
                true => assert!(matches!(of(&unavailable), Outcome::Unread(_))),
                false => {
                    assert!(matches!(of(&unavailable), Outcome::NotExecuted(_)));
                    assert!(matches!(of(&unknown), Outcome::Unknown(_)));
                }
            }
        }
    }
}
