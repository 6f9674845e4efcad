//! HPACK and its Huffman code.

use httlib_huffman::encode;

use super::*;
use crate::frontend::grpc::huffman;

fn decoded(decoder: &mut Decoder, block: &[u8]) -> Option<Vec<String>> {
    let mut lines = Vec::new();
    let add = |name: &[u8], value: &[u8]| {
        lines.push(format!("{}={}", name.escape_ascii(), value.escape_ascii()));
    };
    decoder.decode(block, 1 << 16, add).ok()?;
    Some(lines)
}

#[test]
fn every_pair_of_bytes_survives_the_huffman_code() {
    for pair in (0..=u16::MAX).map(u16::to_be_bytes) {
        let (mut code, mut text) = (Vec::new(), Vec::new());
        encode(&pair, &mut code).unwrap();
        huffman::decode(&code, &mut text).unwrap();
        assert_eq!(text, pair);
    }
}

#[test]
fn wrong_padding_and_the_end_symbol_are_invalid() {
    for code in [&[0x00][..], &[0xff], &[0x07, 0xff], &[0xff; 4]] {
        assert_eq!(huffman::decode(code, &mut Vec::new()), None, "{code:?}");
    }
}

#[test]
fn the_dynamic_table_evicts_its_oldest_fields() {
    let mut decoder = Decoder::new();
    // Room for two fields. The third takes its name from the one that it evicts.
    let block = b"\x3f\x25\x40\x01a\x011\x40\x01b\x012\x7f\x00\x013\xbe\xbf\xbd";
    let expected = ["a=1", "b=2", "a=3", "a=3", "b=2", "www-authenticate="];
    assert_eq!(decoded(&mut decoder, block).unwrap(), expected);
    assert_eq!(decoded(&mut decoder, b"\xc0"), None);
    assert_eq!(decoded(&mut decoder, b"\x20\xbe"), None);
}

#[test]
fn invalid_blocks_are_errors() {
    for block in [
        &b"\x3f\xe2\x1f"[..],
        b"\x82\x20",
        b"\xff\x80\x80\x80\x80\x00",
        b"\x00\x7f\xff\xff\xff\x7f",
        b"\x00\x01a",
        b"\xff",
    ] {
        assert_eq!(decoded(&mut Decoder::new(), block), None, "{block:?}");
    }
}

#[test]
fn the_next_block_confirms_a_new_table_size() {
    let mut peer = Peer::new();
    peer.feed(&[settings(&[(setting::HEADER_TABLE_SIZE, 0)]), open(1), open(3)].concat());
    peer.output();
    for (id, first) in [(1, 0x20), (3, 0x88)] {
        peer.send(id, 0);
        assert_eq!(peer.written(usize::MAX)[frame::HEADER], first);
    }
}
