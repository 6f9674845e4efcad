//! Decompresses an import's input, and says what to do with the formats that are not read.

use std::fs::{self, File};
use std::io::{self, Cursor, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;

use flate2::read::MultiGzDecoder;

use crate::cli::error::Failure;
use crate::cli::interrupt::Interrupt;
use crate::cli::migrate::spool::Appender;

/// How much is unpacked between two checks for Ctrl-C.
const CHUNK_BYTES: u64 = 1 << 20;

const GZIP: [u8; 2] = [0x1f, 0x8b];

/// The first bytes of other compressed files, and the command that unpacks each.
const COMPRESSED: [(&[u8], &str); 5] = [
    (b"\x28\xb5\x2f\xfd", "zstd -dc"),
    (b"\xfd7zXZ", "xz -dc"),
    (b"BZh", "bzip2 -dc"),
    (b"\x04\x22\x4d\x18", "lz4 -dc"),
    (b"PK\x03\x04", "unzip -p"),
];

/// An append-only file holds commands, some of which only its own server can replay.
pub const AOF_ADVICE: &str = "Let Redis convert it: in an empty directory DIR, copy a single file \
    to DIR/appendonly.aof, or a directory with a manifest to DIR/appendonlydir. Start \
    `redis-server --dir DIR --appendonly yes --port 0 --unixsocket aof.sock`, and add \
    --appendfilename NAME if the manifest is NAME.manifest. Once that has loaded, run `redis-cli \
    -s DIR/aof.sock SHUTDOWN SAVE` and `kvcli import DIR/dump.rdb`";

/// The `jq` filter that turns an entry of `consul kv export` into a line.
pub const FROM_CONSUL: &str = r#"{key, value: {base64: (.value // "")}}"#;

pub fn is_gzip(file: &File) -> bool {
    let mut head = [0; 2];
    file.read_exact_at(&mut head, 0).is_ok() && head == GZIP
}

/// The input, decompressed if it is gzip.
pub fn unpacked<'a>(mut input: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let mut head = Vec::new();
    input.by_ref().take(GZIP.len() as u64).read_to_end(&mut head)?;
    let is_packed = head == GZIP;
    let whole = Cursor::new(head).chain(input);
    if is_packed {
        return Ok(Box::new(MultiGzDecoder::new(whole)));
    }
    Ok(Box::new(whole))
}

/// Copies the input to a file in `TMPDIR`. `None` after Ctrl-C.
pub fn saved(mut input: impl Read, interrupt: &Interrupt) -> io::Result<Option<File>> {
    let mut copy = Appender::new()?;
    while !interrupt.is_set() {
        if io::copy(&mut input.by_ref().take(CHUNK_BYTES), &mut copy)? == 0 {
            return Ok(Some(copy.file));
        }
    }
    Ok(None)
}

/// Why a file with these first bytes is not read, and what to do, if its format is a known one.
pub fn advice(head: &[u8]) -> Option<String> {
    if let Some((_, command)) = COMPRESSED.iter().find(|(magic, _)| head.starts_with(magic)) {
        return Some(format!("it is compressed. Run: {command} FILE | kvcli import -"));
    }

    let text = head.strip_prefix(b"\xef\xbb\xbf").unwrap_or(head);
    if let Some(elements) = text.trim_ascii_start().strip_prefix(b"[")
        && matches!(elements.trim_ascii_start(), [] | [b'{' | b']', ..])
    {
        return Some(format!(
            "it is a JSON array, so convert it to lines with jq -c '.[]' FILE or, if it is \
             Consul's export with values in base64, with: jq -c '.[] | {FROM_CONSUL}' FILE | kvcli \
             import -"
        ));
    }

    let what = match head {
        [b'*', b'1'..=b'9', ..] | [b'#', b'T', b'S', b':', ..] => "an append-only file",
        _ if head.starts_with(b"file ") => "the manifest of an append-only file",
        _ => return None,
    };
    Some(format!("it is {what} (AOF). {AOF_ADVICE}"))
}

pub fn refuse_directory(path: &Path) -> Failure {
    let mut entries = fs::read_dir(path).into_iter().flatten().flatten();
    let has_aof = entries.any(|entry| {
        let name = entry.file_name();
        let endings = [".aof", ".manifest", "appendonlydir"];
        endings.into_iter().any(|ending| name.to_string_lossy().ends_with(ending))
    });

    // An RDB file beside an append-only file is usually older.
    let why = if has_aof {
        format!("it holds an append-only file (AOF). {AOF_ADVICE}")
    } else {
        "it is a directory. Name a file, such as dump.rdb".into()
    };
    Failure::Input(format!("cannot import {}: {why}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Presses Ctrl-C when it is read.
    struct Keyboard<'a>(&'a Interrupt);

    impl Read for Keyboard<'_> {
        fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
            self.0.press();
            Ok(0)
        }
    }

    #[test]
    fn an_input_is_saved_until_its_end_or_ctrl_c() {
        let interrupt = Interrupt::that_ends();
        let _busy = interrupt.begin();
        let input = || io::repeat(7).take(CHUNK_BYTES + 1);
        let file = saved(input(), &interrupt).unwrap().unwrap();
        assert_eq!(file.metadata().unwrap().len(), CHUNK_BYTES + 1);
        let mut rest = input();
        let cancelled = saved(Keyboard(&interrupt).chain(&mut rest), &interrupt);
        assert!(cancelled.unwrap().is_none());
        assert_eq!(rest.limit(), 1);
    }
}
