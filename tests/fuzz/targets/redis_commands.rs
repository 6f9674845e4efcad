//! Commands from Redis clients, executed on a store.
//!
//! The input is what one client sends. `LATER ms` in it is for this target: so much time passes.
//! Whatever the client sends,
//!
//! - each command has one answer, and that is well-formed;
//! - the commands have the same answers and leave the same keys when they come one by one, in one
//!   piece, and in pieces that end anywhere, then with the commands of a neighbour beside them;
//! - the commands between `MULTI` and `EXEC` have the answers that they have without these;
//! - the log of the store makes the same store again.

mod script;

use bytes::Bytes;
use raftkv::kv::{Expiry, Kv, Limits, Query, Reply, Step, Transaction};
use raftkv::machine::StateMachine;
use raftkv::testkit::RedisNode;
use raftkv::testkit::resp::{Element, Version, read_reply};

use self::script::{Act, Said, Script};
use super::depth::reached;

/// What another client asks, about a key that is never set, and its answers.
const NEIGHBOUR: (&[u8], &[u8]) =
    (b"EXISTS the-neighbours\r\nDEL the-neighbours\r\n", b":0\r\n:0\r\n");

/// How errors begin that no command has at a node that leads.
const LOST: [&[u8]; 4] =
    [b"-ERR unexpected reply from the cluster", b"-CLUSTERDOWN", b"-TRYAGAIN", b"-UNKNOWN"];

/// Small enough to be reached by a short input.
fn limits() -> Limits {
    Limits {
        max_key_bytes: 16,
        max_value_bytes: 64,
        session_ttl_ms: 1000,
        max_scan_items: 3,
        max_scan_bytes: 96,
        history_bytes: 1024,
        ..Limits::default()
    }
}

/// A client with a node of its own.
struct Client {
    node: RedisNode,
    id: usize,
}

impl Client {
    fn new() -> Self {
        let mut node = RedisNode::new(limits()).expect("a node can be made");
        let id = node.connect().expect("a client can connect");
        Self { node, id }
    }

    fn ask(&mut self, bytes: &[u8]) -> Vec<u8> {
        self.node.send(self.id, bytes);
        self.node.run();
        self.node.receive(self.id).expect("a client can read")
    }

    /// All keys, with what does not depend on how many entries the log has.
    fn keys(&self) -> Vec<(Bytes, Bytes, u64, Expiry)> {
        let (mut keys, mut start) = (Vec::new(), Some(Bytes::new()));
        while let Some(from) = start {
            let step = Step::Range { start: from, end: None, limit: 0, keys_only: false };
            let read = Transaction { then: vec![step], ..Transaction::default() };
            let Reply::Transacted(mut read) = self.node.query(&Query::Transact(read)) else {
                panic!("the store does not show its keys");
            };
            let Some(raftkv::kv::Outcome::Records { records, next }) = read.outcomes.pop() else {
                panic!("a range is not answered as one");
            };
            let records = records.into_iter();
            keys.extend(records.map(|(key, it)| (key, it.value, it.version, it.expiry)));
            start = next;
        }
        keys
    }
}

/// See the [module](self).
pub fn sequence(data: &[u8]) {
    let script = Script::read(data);
    let (client, answers) = one_by_one(&script);
    replay(&client.node);
    if script.is_repeatable() && !answers.iter().any(|answer| is_about_a_long_key(answer)) {
        let expected = (answers.concat(), client.keys());
        let whole = in_pieces(&script, None);
        assert_eq!(shown(&whole.1), shown(&expected.0), "in one piece");
        assert_eq!(whole.0.keys(), expected.1, "in one piece");
        if whole.0.node.log().len() < client.node.log().len() {
            reached("commands travel together");
        }
        let pieces = in_pieces(&script, Some(NEIGHBOUR));
        assert_eq!(shown(&pieces.1), shown(&expected.0), "in pieces");
        assert_eq!(pieces.0.keys(), expected.1, "in pieces");
        replay(&pieces.0.node);
        if let Some(plain) = without_transactions(&script, &answers) {
            assert_eq!(plain.keys(), expected.1, "without transactions");
        }
    }
}

/// Whether the store has refused a command, because its key is too long, that does nothing if there
/// is no such key. Among other commands the same one finds that there is none.
fn is_about_a_long_key(answer: &[u8]) -> bool {
    let kinds: [&[u8]; 2] = [b"-ERR condition 1: the key has", b"-ERR step 1: the key has"];
    kinds.iter().any(|kind| answer.starts_with(kind))
}

fn shown(bytes: &[u8]) -> String {
    bytes.escape_ascii().to_string()
}

/// Another store does what the log says, and is the same in the end.
fn replay(node: &RedisNode) {
    let mut other = Kv::new(limits());
    for (at, command) in node.log() {
        other.apply(*at, command);
    }
    assert_eq!(other.digest(), node.store().digest(), "replicas differ");
}

/// Sends each command when the one before it is answered. Returns what each one was answered.
fn one_by_one(script: &Script<'_>) -> (Client, Vec<Vec<u8>>) {
    let mut client = Client::new();
    let mut judge =
        Judge { form: Version::Two, is_choosy: false, is_numbered: false, cursor: "0".into() };
    let mut answers = Vec::new();
    for act in &script.acts {
        answers.push(match act {
            Act::Pass(ms) => {
                let before = client.node.store().gauges();
                client.node.pass(*ms);
                if before[0] != client.node.store().gauges()[0] {
                    reached("a key has expired");
                }
                Vec::new()
            }
            Act::Say(said) => {
                let answer = client.ask(said.bytes);
                if client.node.is_connected(client.id) || !answer.is_empty() {
                    judge.judge(said, &answer);
                }
                answer
            }
        });
    }
    answers.push(client.ask(script.rest));
    if !client.node.is_connected(client.id) {
        reached("a conversation ends");
    }
    (client, answers)
}

/// What a client may expect of the next answer.
struct Judge {
    /// The version of the protocol, if that is known.
    form: Version,
    /// Whether the client has said which answers it wants.
    is_choosy: bool,
    /// Whether the client has numbered a write itself.
    is_numbered: bool,
    /// Where the last scan goes on.
    cursor: String,
}

impl Judge {
    fn judge(&mut self, said: &Said<'_>, answer: &[u8]) {
        match (said.name(), answer.first()) {
            ("hello", Some(b'-')) => {}
            ("hello", Some(b'%')) => self.form = Version::Three,
            ("hello", Some(b'*')) => self.form = Version::Two,
            // In a transaction it is not told before its end.
            ("hello", _) => self.form = Version::Any,
            ("reset", Some(b'+')) => self.form = Version::Two,
            ("client", _) if said.has(1, "reply") => self.is_choosy = true,
            _ => {}
        }
        let values = all(answer, self.form);
        let count = match said.name() {
            // Each channel has an answer of its own.
            "subscribe" | "psubscribe" | "unsubscribe" | "punsubscribe" => values.len().max(1),
            _ => 1,
        };
        let is_answered = values.len() == count || self.is_choosy && values.is_empty();
        assert!(is_answered, "{} answers to {said:?}", values.len());
        // Who makes up the number of a client may have hit one of the node's own.
        self.is_numbered |= said.name() == "once";
        let inner = values.iter().copied().filter_map(items).flatten();
        for value in inner.chain(values.iter().copied()) {
            let is_lost = LOST.iter().any(|error| value.starts_with(error));
            assert!(!is_lost || self.is_numbered, "{said:?}: {}", shown(value));
        }
        if !answer.is_empty() {
            self.note(said, answer);
        }
    }

    /// Notes what the command has led to.
    fn note(&mut self, said: &Said<'_>, answer: &[u8]) {
        match (said.name(), items(answer)) {
            ("exec", Some(items)) if !items.is_empty() => reached("a transaction is executed"),
            ("exec", None) if !answer.starts_with(b"-") => reached("a watched key has changed"),
            ("exec", None) if answer.starts_with(b"-EXECABORT") => {
                reached("a transaction is refused");
            }
            ("exec", None) if shown(answer).contains("max_key_bytes") => {
                reached("one command is too large for a transaction");
            }
            ("scan", Some(items)) => {
                if self.cursor != "0" && said.has(1, &self.cursor) {
                    reached("a scan goes on");
                }
                let lines = shown(items[0]);
                self.cursor = lines.split("\\r\\n").nth(1).unwrap_or("0").into();
            }
            ("subscribe", _) if !answer.starts_with(b"-") => reached("a client subscribes"),
            _ if self.form == Version::Three => reached("the newer protocol is spoken"),
            _ => {}
        }
    }
}

/// Sends all that comes before time passes at once, or in pieces together with a neighbour.
fn in_pieces(script: &Script<'_>, neighbour: Option<(&[u8], &[u8])>) -> (Client, Vec<u8>) {
    let mut client = Client::new();
    let beside = neighbour.map(|asks| (client.node.connect().expect("it can connect"), asks));
    let mut answers = Vec::new();
    for (part, ms) in script.parts() {
        let mut bytes = &part[..];
        while let Some(first) = bytes.first() {
            let len = match beside {
                // Wherever the bytes themselves say, so that the fuzzer can choose it.
                Some(_) => bytes.len().min(1 + usize::from(*first) % 37),
                None => bytes.len(),
            };
            if let Some((id, (question, _))) = beside {
                client.node.send(id, question);
            }
            answers.extend(client.ask(&bytes[..len]));
            if let Some((id, (_, answer))) = beside {
                let told = client.node.receive(id).expect("it can read");
                assert_eq!(shown(&told), shown(answer), "to the neighbour");
            }
            bytes = &bytes[len..];
        }
        client.node.pass(ms);
    }
    (client, answers)
}

/// Sends the commands of each transaction one by one, at the moment at which `EXEC` executed them,
/// and checks that they have the same answers: a transaction must do what its commands do. Returns
/// `None` if the script has a command behind which answers cannot be compared.
fn without_transactions(script: &Script<'_>, answers: &[Vec<u8>]) -> Option<Client> {
    let mut client = Client::new();
    // The commands since `MULTI`.
    let mut queue: Option<Vec<&Said<'_>>> = None;
    for (act, answer) in script.acts.iter().zip(answers) {
        let said = match act {
            Act::Pass(ms) => {
                client.node.pass(*ms);
                continue;
            }
            Act::Say(said) => said,
        };
        match (said.name(), &answer[..], &mut queue) {
            // From here on other commands have no answers.
            ("client", _, _) if said.has(1, "reply") => return None,
            // The conversation has ended.
            (_, b"", _) => {}
            (_, b"+QUEUED\r\n", Some(queue)) => queue.push(said),
            ("multi", b"+OK\r\n", None) => queue = Some(Vec::new()),
            ("exec" | "discard", _, Some(commands))
                if !answer.starts_with(b"-ERR wrong number") =>
            {
                let commands = std::mem::take(commands);
                queue = None;
                if !one_after_the_other(&mut client, &commands, answer) {
                    return None;
                }
            }
            ("reset", b"+RESET\r\n", _) => {
                queue = None;
                client.ask(said.bytes);
            }
            // It was refused, and so is the transaction.
            (_, _, Some(_)) => {}
            ("watch" | "unwatch", _, None) => {}
            (_, _, None) => {
                let plain = client.ask(said.bytes);
                assert_eq!(shown(answer), shown(&plain), "{said:?} beside transactions");
            }
        }
    }
    Some(client)
}

/// Sends the commands of a transaction without it, if it was executed, and compares the answers.
/// Returns false if they need not be the same.
fn one_after_the_other(client: &mut Client, commands: &[&Said<'_>], answer: &[u8]) -> bool {
    let Some(items) = items(answer) else {
        return true;
    };
    assert_eq!(items.len(), commands.len(), "{}", shown(answer));
    if commands.iter().any(|said| said.differs_in_transactions()) {
        return false;
    }
    for (said, item) in commands.iter().zip(items) {
        let plain = client.ask(said.bytes);
        if is_about_a_long_key(&plain) {
            return false;
        }
        assert_eq!(shown(item), shown(&plain), "{said:?} in a transaction");
        reached("a transaction does what its commands do");
    }
    true
}

pub fn seeds() -> Vec<Vec<u8>> {
    [
        "SET a 1\nINCR a\nAPPEND a 0\nGET a\nSTRLEN a\nSETRANGE a 1 xy\nGETRANGE a 0 -1\nINCR a\n",
        "MULTI\nSET a 1\nSETNX a 2\nINCRBYFLOAT a 0.5\nRENAME a b\nEXISTS a b\nGETDEL b\nEXEC\n",
        "SET a 1\nWATCH a\nINCR a\nMULTI\nGET a\nEXEC\nWATCH a b\nMULTI\nDECRBY a 2\nKEYS *\n\
         EXEC\n",
        "MSET a 1 b 2 c 3 d 4 e 5\nSCAN 0 COUNT 2\nSCAN 6925735553673\nSCAN 2\nKEYS [a-c]\n\
         DBSIZE\n",
        "SET a 1 PX 50\nEXPIRE a 9 GT\nSET b 2 EX 1\nPTTL a\nLATER 60\nTTL a\nPERSIST b\n\
         GETEX b EX 3\nLATER 2000\nSET c 1 XX GET\nCOPY b d REPLACE\nTTL d\nLATER 5000\nEXISTS b\n",
        "MULTI\nINCR a\nSET aaaaaaaaaaaaaaaaaaaaaaaa 1\nINCR a\nEXEC\nGET a\n",
        "MULTI\nGET\nEXEC\nMULTI\nSET a 1\nDISCARD\nEXEC\nMSETNX a 1 b 2\nRENAMENX a b\n\
         FLUSHALL\n",
        "HELLO 3\nMULTI\nGET a\nMGET a b\nEXEC\nCONFIG GET save\nSUBSCRIBE x\nGET a\nRESET\n\
         GET a\n",
        "SUBSCRIBE x y\nGET a\nPING\nUNSUBSCRIBE\nGET a\nCLIENT REPLY SKIP\nGET a\nGET a\nQUIT\n\
         GET a\n",
        "SET aaaaaaaaaaaaaaaaaaaaaa 1\nSET a 1\n\nTYPE a\nLPUSH a 1\nSELECT 0\nOBJECT ENCODING a\n",
        "*3\r\n$3\r\nSET\r\n$1\r\na\r\n$2\r\n\r\n\r\n*2\r\n$3\r\nGET\r\n$1\r\na\r\n*x\r\n",
        "MULTI\nSETNX a 1\nMSETNX a 1 b 2\nCOPY a c\nRENAMENX c d\nEXPIRE d 5 NX\nGETEX d PERSIST\n\
         SET d 1 KEEPTTL GET\nSCAN 0\nINCRBYFLOAT d 1.5\nSETRANGE d 2 x\nEXEC\n",
        "SETEX a 5 1\nPSETEX b 90 2\nGETSET a 3\nDECR a\nINCRBY a 4\nSUBSTR a 0 1\nTOUCH a b\n\
         UNLINK a\nPEXPIRE b 5 LT\nMEMORY USAGE b\nWAIT 1 1\nREADONLY\n",
        "CLIENT TRACKING ON\nGET a\nSET a 1\nCLIENT CACHING YES\nCLIENT TRACKINGINFO\n\
         CLIENT SETNAME a\nCLIENT ID\nPSUBSCRIBE x*\nPUBSUB NUMSUB x\nRESET\n",
        "COMMAND DOCS get\nCOMMAND GETKEYS MSET a 1 b 2\nCONFIG SET save x\nACL WHOAMI\nAUTH a b\n\
         ECHO a\nLATENCY LATEST\nSENTINEL MASTERS\nPOST\n",
        "SET a 1\nEVAL \"return redis.call('INCR',KEYS[1])\" 1 a 2\nEXISTS a\nEVALSHA 0 1 a 1\n",
        "RPUSH a x y\nLMOVE a b LEFT LEFT\nHSET c f 1\nHINCRBY c f 2\nSADD d x\nSUNIONSTORE d d d\n\
         ZADD e 1 x 2 y\nZPOPMIN e\nXADD f 1-1 x y\nXRANGE f - +\nSORT a ALPHA\nSETBIT g 9 1\n",
        "ONCE OPEN\nONCE 11883 1 INCR a\nONCE 11883 1 INCR a\nINFO\nROLE\nCLIENT LIST\n\
         EXPIREAT a 1\n",
        "PFADD a x y\nPFMERGE b a\nPFCOUNT a b\nGEOADD c 1 2 x 1 3 y\nGEODIST c x y\n\
         GEOSEARCH c FROMMEMBER x BYRADIUS 200 km ASC\nFCALL f 1 a\n",
        "HSET a f 1 g 2\nHPEXPIRE a 50 FIELDS 1 f\nHPERSIST a FIELDS 1 g\nLATER 60\nHGETALL a\n\
         HTTL a FIELDS 2 f g\n",
    ]
    .map(|text| text.as_bytes().to_vec())
    .to_vec()
}

/// Splits replies. Panics unless each is valid in this version of the protocol.
fn all(mut bytes: &[u8], version: Version) -> Vec<&[u8]> {
    let mut values = Vec::new();
    while !bytes.is_empty() {
        let whole = bytes;
        let value = read_reply(&mut bytes, version);
        let value = value.unwrap_or_else(|error| panic!("{error}: {}", whole.escape_ascii()));
        assert!(value[0] != b'=' || value.windows(5).any(|it| it == b"\ntxt:"));
        values.push(&whole[..value.len()]);
    }
    values
}

/// The items of an array; `None` for any other reply.
fn items(mut value: &[u8]) -> Option<Vec<&[u8]>> {
    let head = Element::read(&mut value, Version::Any).ok()?;
    (head.line.starts_with('*') && !head.is_null()).then(|| all(value, Version::Any))
}
