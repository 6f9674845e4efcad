//! A client that speaks RESP by hand, and sees every byte of an answer.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// Longer than anything takes here: a test that waits this long has failed.
pub const PATIENCE: Duration = Duration::from_secs(20);

pub struct Client {
    socket: TcpStream,
    input: Vec<u8>,
}

/// The words of a command, written with spaces between them. `''` is an empty word.
pub fn words(line: &str) -> Vec<Vec<u8>> {
    let words = line
        .split(' ')
        .map(|word| if word == "''" { "" } else { word });
    words.map(|word| word.as_bytes().to_vec()).collect()
}

/// A command as the array that clients send.
pub fn encoded(words: &[Vec<u8>]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        bytes.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
        bytes.extend_from_slice(word);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}

impl Client {
    pub fn connect(address: SocketAddr) -> Self {
        let socket = TcpStream::connect(address).unwrap();
        socket.set_nodelay(true).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        let input = Vec::new();
        Self { socket, input }
    }

    pub fn write(&mut self, bytes: &[u8]) {
        self.socket.write_all(bytes).unwrap();
    }

    /// Says that nothing more will be sent.
    pub fn finish(&self) {
        self.socket.shutdown(std::net::Shutdown::Write).unwrap();
    }

    /// Sends a command and returns the bytes of its answer.
    pub fn ask(&mut self, line: &str) -> String {
        self.write(&encoded(&words(line)));
        self.answer()
    }

    /// Sends a command without waiting for its answer.
    pub fn send(&mut self, line: &str) {
        self.write(&encoded(&words(line)));
    }

    /// Runs a script. `rest` is the number of keys, the keys and the arguments.
    pub fn eval(&mut self, script: &str, rest: &str) -> String {
        self.write(&encoded(
            &[vec!["EVAL".into(), script.into()], words(rest)].concat(),
        ));
        self.answer()
    }

    /// Repeats a command until its answer contains the text.
    pub fn wait_for(&mut self, line: &str, text: &str) {
        let deadline = std::time::Instant::now() + PATIENCE;
        loop {
            let answer = self.ask(line);
            if answer.contains(text) {
                return;
            }
            assert!(std::time::Instant::now() < deadline, "{line}: {answer}");
        }
    }

    /// The bytes of the next answer, as text.
    pub fn answer(&mut self) -> String {
        self.try_answer()
            .unwrap_or_else(|error| panic!("no answer: {error}"))
    }

    /// As [`answer`](Self::answer), if there is one.
    pub fn try_answer(&mut self) -> std::io::Result<String> {
        let mut at = 0;
        let mut missing = 1;
        while missing > 0 {
            let (line, next) = self.line(at)?;
            missing -= 1;
            let number = || line[1..].parse::<i64>().unwrap_or(0).max(0) as usize;
            at = match line.as_bytes()[0] {
                b'$' | b'=' if &line[1..] != "-1" => {
                    self.fill(next + number() + 2)?;
                    next + number() + 2
                }
                b'*' | b'~' | b'>' => {
                    missing += number();
                    next
                }
                b'%' => {
                    missing += 2 * number();
                    next
                }
                _ => next,
            };
        }
        let answer = self.input.drain(..at).collect::<Vec<u8>>();
        Ok(String::from_utf8_lossy(&answer).into_owned())
    }

    /// The line that begins here, and where the next one begins.
    fn line(&mut self, at: usize) -> std::io::Result<(String, usize)> {
        loop {
            let end = self.input[at..].windows(2).position(|pair| pair == b"\r\n");
            if let Some(end) = end {
                let line = String::from_utf8_lossy(&self.input[at..at + end]).into_owned();
                return Ok((line, at + end + 2));
            }
            self.fill(self.input.len() + 1)?;
        }
    }

    fn fill(&mut self, len: usize) -> std::io::Result<()> {
        let mut piece = [0; 16 << 10];
        while self.input.len() < len {
            match self.socket.read(&mut piece)? {
                0 => return Err(std::io::ErrorKind::UnexpectedEof.into()),
                count => self.input.extend_from_slice(&piece[..count]),
            }
        }
        Ok(())
    }

    /// Waits until the other side closes, and returns all that it has sent before.
    pub fn rest(mut self) -> String {
        // A reset is an end, too.
        let _ = self.socket.read_to_end(&mut self.input);
        String::from_utf8_lossy(&self.input).into_owned()
    }
}
