//! Generates values of every type, at the sizes and numbers where their encodings change.

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use crate::common::resp::{Client, encoded};

pub const DATABASES: [u8; 3] = [0, 3, 15];

/// Every expiry time is a multiple of this, so that rounding removes the time that a copy takes.
pub const TIME_STEP_MS: u64 = 1_000_000;

/// The length at which old and new servers encode a listpack's string differently.
pub const DISPUTED: usize = 16_378;

const LENGTHS: [usize; 10] = [1, 21, 64, 126, 254, 4096, 8192, DISPUTED, DISPUTED, 16_384];
const SCORES: [&str; 9] =
    ["0", "-1", "0.1", "inf", "-inf", "1e17", "-2.5e-300", "1.7976931348623157e308", "4097"];

struct Generator {
    random: ChaCha8Rng,
    commands: Vec<Vec<u8>>,
    key: Vec<u8>,
    /// Whether the current key has only integers, and whether it may have long strings.
    is_numeric: bool,
    has_long_words: bool,
}

impl Generator {
    fn below(&mut self, end: usize) -> usize {
        self.random.next_u32() as usize % end
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())]
    }

    fn word(&mut self) -> Vec<u8> {
        if self.is_numeric || self.below(3) == 0 {
            let edge = self.pick(&[1_i128, -1]) << self.pick(&[0_u32, 4, 7, 12, 15, 23, 31, 63]);
            return (edge - self.below(2) as i128).to_string().into();
        }
        let lengths = if self.has_long_words { &LENGTHS[..] } else { &LENGTHS[..2] };
        // Zeros are compressed, and look like a number.
        let mut word = vec![b'0'; self.pick(lengths) + self.below(3) - 1];
        if self.below(2) == 0 {
            self.random.fill_bytes(&mut word);
        }
        word
    }

    /// Adds a command, in which `#` is the key, `?` any word and `@` a time after the year 2096.
    fn add(&mut self, line: &str) {
        let words = Vec::from_iter(line.split(' ').map(|word| match word {
            "#" => self.key.clone(),
            "?" => self.word(),
            "@" => ((4_000_000 + self.below(100_000) as u64) * TIME_STEP_MS).to_string().into(),
            _ => Vec::from(word),
        }));
        self.commands.push(encoded(&words));
    }

    fn stream(&mut self, len: usize) {
        let mut ms = 0;
        self.add("XGROUP CREATE # g 0 MKSTREAM");
        for _ in 0..len {
            ms += self.pick(&[1_u64, 127, 40_000, 1 << 40]);
            let id = format!("{ms}-{}", self.pick(&[0, 5, u64::MAX]));
            let fields = self.pick(&["f ?", "f ?", "f ? f ?", "? ?"]);
            self.add(&format!("XADD # {id} {fields}"));
            match self.below(12) {
                0 => self.add(&format!("XDEL # {id}")),
                1 => self.add(&format!("XCLAIM # g ann 0 {id} FORCE RETRYCOUNT 70 JUSTID")),
                2 => self.add("XREADGROUP GROUP g bob COUNT 2 STREAMS # >"),
                _ => {}
            }
        }
        self.add("XGROUP CREATE # late $");
        self.add("XGROUP CREATECONSUMER # g idle");
        let kept = self.pick(&[0, len / 2, len, len]);
        self.add(&format!("XTRIM # MAXLEN {kept}"));
    }

    fn value(&mut self, kind: &str) {
        let len = self.pick(&[1, 2, 6, 6, 130]);
        self.is_numeric = self.below(4) == 0;
        self.has_long_words = len < 10 && self.below(2) == 0;
        match kind {
            "string" => self.add("SET # ?"),
            "sketch" => self.add(&format!("PFADD #{}", " ?".repeat(len))),
            "list" => self.add(&format!("RPUSH #{}", " ?".repeat(len))),
            "set" => self.add(&format!("SADD #{}", " ?".repeat(len))),
            "zset" => {
                let pairs =
                    String::from_iter((0..len).flat_map(|_| [" ", self.pick(&SCORES), " ?"]));
                self.add(&format!("ZADD #{pairs}"));
            }
            "stream" => self.stream(len),
            _ => self.add(&format!("HSET # a ? b ? c ?{}", " ? ?".repeat(len))),
        }
        if kind == "expiring" {
            self.add("HPEXPIREAT # @ FIELDS 1 a");
            self.add("HPEXPIREAT # @ FIELDS 1 c");
        }
        if self.below(2) == 0 {
            self.add("PEXPIREAT # @");
        }
    }
}

/// Replaces all keys. Each name begins with its kind, which is `expiring` for field TTLs.
pub fn fill(client: &mut Client, seed: u64, has_field_ttls: bool) {
    let mut generator = Generator {
        random: ChaCha8Rng::seed_from_u64(seed),
        commands: Vec::new(),
        key: Vec::new(),
        is_numeric: false,
        has_long_words: false,
    };
    let kinds = ["string", "sketch", "list", "set", "zset", "stream", "hash"];
    generator.add("FLUSHALL");
    for database in DATABASES {
        generator.add(&format!("SELECT {database}"));
        for kind in kinds.into_iter().chain(has_field_ttls.then_some("expiring")) {
            generator.key = [kind.as_bytes(), &generator.random.next_u32().to_le_bytes()].concat();
            generator.value(kind);
        }
    }
    generator.add(&format!("XADD stream 1 f {} g ?", "m".repeat(DISPUTED)));
    for batch in generator.commands.chunks(32) {
        client.write(&batch.concat());
        for _ in batch {
            let reply = client.answer();
            assert!(!reply.starts_with('-'), "{reply}");
        }
    }
}
