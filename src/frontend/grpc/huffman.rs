//! Decodes HPACK's Huffman code (RFC 7541, section 5.2).
//!
//! The code is canonical: codes of one length are consecutive, and sort after all shorter ones.

use std::sync::LazyLock;

use httlib_huffman::encoder::table::ENCODE_TABLE;

/// The codes of one length.
struct Group {
    bits: u32,
    first: u32,
    symbols: Vec<usize>,
}

/// The shortest, and so the most frequent, codes come first.
static GROUPS: LazyLock<Vec<Group>> = LazyLock::new(|| {
    let mut codes: Vec<_> = ENCODE_TABLE.into_iter().zip(0..).collect();
    codes.sort_unstable();
    let group = |codes: &[((u8, u32), usize)]| Group {
        bits: codes[0].0.0.into(),
        first: codes[0].0.1,
        symbols: codes.iter().map(|(_, symbol)| *symbol).collect(),
    };
    codes.chunk_by(|a, b| a.0.0 == b.0.0).map(group).collect()
});

/// Appends the decoded bytes, at most 8/5 as many as `input` has. `None` if it is invalid.
pub fn decode(input: &[u8], out: &mut Vec<u8>) -> Option<()> {
    let groups = &*GROUPS;
    let mut input = input.iter();
    // The `count` highest bits of `window` are the next ones.
    let (mut window, mut count) = (0_u64, 0);
    loop {
        while count <= 56
            && let Some(&byte) = input.next()
        {
            window |= u64::from(byte) << (56 - count);
            count += 8;
        }

        let mut complete = groups.iter().take_while(|group| group.bits <= count);
        let found = complete.find_map(|group| {
            let code = (window >> (64 - group.bits)) as u32;
            let symbol = group.symbols.get(code.wrapping_sub(group.first) as usize)?;
            Some((*symbol, group.bits))
        });
        let Some((symbol, bits)) = found else {
            // Only padding may remain: less than a byte, all ones.
            return (count < 8 && window.leading_ones() == count).then_some(());
        };

        // Symbol 256 marks the end, and must not be sent.
        out.push(u8::try_from(symbol).ok()?);
        window <<= bits;
        count -= bits;
    }
}
