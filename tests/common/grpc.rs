//! A gRPC client for unary calls. It ignores flow control, so its requests must fit the node's
//! windows, and its responses 64 KiB in all.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};

use flate2::read::GzEncoder;
use prost::encoding::encode_varint;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const REFUSED_STREAM: [u8; 4] = [0, 0, 0, 7];
const MAX_FRAME: usize = 16 << 10;

pub struct Client {
    socket: TcpStream,
    token: String,
    next_stream: u32,
    compresses: bool,
}

/// A protobuf field that holds bytes or a message.
pub fn field(number: u8, bytes: &[u8]) -> Vec<u8> {
    let mut field = Vec::new();
    encode_varint(u64::from(number) << 3 | 2, &mut field);
    encode_varint(bytes.len() as u64, &mut field);
    [&field, bytes].concat()
}

/// A literal HPACK header.
fn header(name: &str, value: &str) -> Vec<u8> {
    let string = |text: &str| {
        let mut bytes = vec![text.len().min(127) as u8];
        if let Some(rest) = text.len().checked_sub(127) {
            encode_varint(rest as u64, &mut bytes);
        }
        [&bytes, text.as_bytes()].concat()
    };
    [vec![0], string(name), string(value)].concat()
}

impl Client {
    /// An empty token is not sent.
    pub fn connect(address: SocketAddr, token: &str) -> Self {
        Self { token: token.into(), ..Self::over(super::connect(address)) }
    }

    pub fn over(socket: TcpStream) -> Self {
        let mut client = Self { socket, token: String::new(), next_stream: 1, compresses: false };
        client.write(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
        // Windows of 1 GiB for each stream and for the connection, so that no response waits.
        client.frame(SETTINGS, 0, 0, &[0, 4, 0x40, 0, 0, 0]);
        client.frame(WINDOW_UPDATE, 0, 0, &[0x40, 0, 0, 0]);
        client
    }

    pub fn with_gzip(self) -> Self {
        Self { compresses: true, ..self }
    }

    fn frame(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        let len = (payload.len() as u32).to_be_bytes();
        let frame = [&len[1..], &[kind, flags], &stream.to_be_bytes(), payload];
        self.write(&frame.concat());
    }

    /// After a failure, the next read fails too.
    fn write(&mut self, bytes: &[u8]) {
        let _ = self.socket.write_all(bytes);
    }

    /// Calls an etcd method, such as `KV/Put`. Returns the response, or the escaped trailers.
    pub fn call(&mut self, method: &str, request: &[u8]) -> Result<Vec<u8>, String> {
        self.send(method, request);
        self.receive()
    }

    /// Makes later calls with another token, as a proxy does.
    pub fn set_token(&mut self, token: &str) {
        self.token = token.into();
    }

    pub fn send(&mut self, method: &str, request: &[u8]) {
        let stream = self.open(&format!("/etcdserverpb.{method}"), request);
        self.frame(DATA, END_STREAM, stream, b"");
    }

    /// Begins a call with one message, and leaves it open for more. Returns its stream.
    pub fn open(&mut self, path: &str, request: &[u8]) -> u32 {
        let stream = self.next_stream;
        self.next_stream += 2;
        // The indexes of `:method: POST` and `:scheme: http`.
        let mut block = vec![0x83, 0x86];
        block.extend(header(":path", path));
        block.extend(header("content-type", "application/grpc"));
        if !self.token.is_empty() {
            block.extend(header("token", &self.token));
        }
        let mut content = request.to_vec();
        if self.compresses {
            block.extend(header("grpc-encoding", "gzip"));
            content.clear();
            GzEncoder::new(request, Default::default()).read_to_end(&mut content).unwrap();
        }
        self.frame(HEADERS, END_HEADERS, stream, &block);
        let len = (content.len() as u32).to_be_bytes();
        let message = [&[u8::from(self.compresses)][..], &len, &content].concat();
        for piece in message.chunks(MAX_FRAME) {
            self.frame(DATA, 0, stream, piece);
        }
        stream
    }

    /// Sends a plain HTTP request. Without a body, the request ends with its headers. Returns the
    /// escaped header block of the response.
    pub fn http(
        &mut self,
        method: &str,
        path: &str,
        length: Option<&str>,
        body: Option<&str>,
    ) -> String {
        let stream = self.next_stream;
        self.next_stream += 2;
        let fields = [
            (":method", method),
            (":scheme", "http"),
            (":path", path),
            (":authority", "localhost"),
        ];
        let fields = fields.into_iter().chain(length.map(|it| ("content-length", it)));
        let block: Vec<u8> = fields.flat_map(|(name, value)| header(name, value)).collect();
        if let Some(body) = body {
            self.frame(HEADERS, END_HEADERS, stream, &block);
            self.frame(DATA, END_STREAM, stream, body.as_bytes());
        } else {
            self.frame(HEADERS, END_HEADERS | END_STREAM, stream, &block);
        }
        loop {
            if let (HEADERS, _, block) = self.read_frame().unwrap() {
                return block.escape_ascii().to_string();
            }
        }
    }

    /// The type, flags and payload of the next frame.
    fn read_frame(&mut self) -> io::Result<(u8, u8, Vec<u8>)> {
        let mut head = [0; 9];
        self.socket.read_exact(&mut head)?;
        let [_, high, low, kind, flags, ..] = head;
        let mut payload = vec![0; u16::from_be_bytes([high, low]).into()];
        self.socket.read_exact(&mut payload)?;
        Ok((kind, flags, payload))
    }

    /// Waits for the headers of a call that has not ended.
    pub fn await_headers(&mut self) {
        loop {
            if let (HEADERS, flags, payload) = self.read_frame().unwrap() {
                return assert_eq!(flags & END_STREAM, 0, "{}", payload.escape_ascii());
            }
        }
    }

    pub fn receive(&mut self) -> Result<Vec<u8>, String> {
        self.try_receive().unwrap()
    }

    pub fn try_receive(&mut self) -> io::Result<Result<Vec<u8>, String>> {
        let mut response = Vec::new();
        loop {
            let (kind, flags, payload) = self.read_frame()?;
            match kind {
                DATA => response.extend(payload),
                HEADERS if flags & END_STREAM == 0 => {}
                HEADERS if payload == header("grpc-status", "0") => {
                    return Ok(Ok(response.split_off(5)));
                }
                HEADERS => return Ok(Err(payload.escape_ascii().to_string())),
                RST_STREAM if payload == REFUSED_STREAM => return Ok(Err("reset".into())),
                _ => {}
            }
        }
    }
}
