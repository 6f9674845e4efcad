//! A Redis client that sees every byte of a reply.

use std::io::{self, BufReader, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};

pub use raftkv::testkit::resp::encoded;
use raftkv::testkit::resp::{Element, Version, read_reply};

pub struct Client(BufReader<TcpStream>);

/// The words of a command, written with spaces between them. `''` is an empty word.
pub fn words(line: &str) -> Vec<Vec<u8>> {
    let word = |word| if word == "''" { "" } else { word };
    line.split(' ').map(word).map(Vec::from).collect()
}

/// The reply that is this bulk string.
pub fn bulk(text: &str) -> String {
    format!("${}\r\n{text}\r\n", text.len())
}

/// The elements of replies, without the headers of arrays.
pub fn elements(mut replies: &[u8]) -> impl Iterator<Item = Element> {
    let next = move || (!replies.is_empty()).then(|| Element::read(&mut replies, Version::Any));
    let all = std::iter::from_fn(next).map(Result::unwrap);
    all.filter(|it| it.is_null() || !it.line.starts_with('*'))
}

/// The strings and numbers of a reply.
pub fn strings(reply: &str) -> Vec<String> {
    let present = elements(reply.as_bytes()).filter(|it| !it.is_null());
    present.map(|it| it.text()).collect()
}

impl Client {
    pub fn connect(address: SocketAddr) -> Self {
        Self(BufReader::new(super::connect(address)))
    }

    pub fn socket(&self) -> &TcpStream {
        self.0.get_ref()
    }

    pub fn write(&mut self, bytes: &[u8]) {
        self.socket().write_all(bytes).unwrap();
    }

    /// Says that nothing more will be sent.
    pub fn finish(&self) {
        self.socket().shutdown(Shutdown::Write).unwrap();
    }

    /// Sends a command without waiting for its reply.
    pub fn send(&mut self, line: &str) {
        self.write(&encoded(&words(line)));
    }

    /// Sends a command and returns its reply.
    #[track_caller]
    pub fn ask(&mut self, line: &str) -> String {
        self.call(&words(line))
    }

    /// As [`ask`](Self::ask), for words that may contain spaces.
    #[track_caller]
    pub fn call(&mut self, words: &[impl AsRef<[u8]>]) -> String {
        self.write(&encoded(words));
        self.answer()
    }

    /// Runs a script. `rest` is the number of keys, the keys and the arguments.
    #[track_caller]
    pub fn eval(&mut self, script: &str, rest: &str) -> String {
        self.call(&[vec!["EVAL".into(), script.into()], words(rest)].concat())
    }

    /// Repeats a command until its reply contains the text.
    #[track_caller]
    pub fn wait_for(&mut self, line: &str, text: &str) {
        super::wait_for(|| match self.ask(line) {
            reply if reply.contains(text) => Ok(()),
            reply => Err(format!("{line}: {reply}")),
        });
    }

    /// The bytes of the next reply, as text.
    #[track_caller]
    pub fn answer(&mut self) -> String {
        self.try_answer().expect("no answer")
    }

    /// As [`answer`](Self::answer), if there is one.
    pub fn try_answer(&mut self) -> io::Result<String> {
        Ok(String::from_utf8_lossy(&self.read()?).into_owned())
    }

    /// The bytes of the next reply.
    pub fn read(&mut self) -> io::Result<Vec<u8>> {
        read_reply(&mut self.0, Version::Any)
    }

    /// Waits until the other side closes, and returns all that it has sent before.
    #[track_caller]
    pub fn rest(mut self) -> String {
        String::from_utf8_lossy(&super::read_until_closed(&mut self.0)).into_owned()
    }
}
