//! `LCS`: the longest common subsequence of two strings.

use super::prelude::*;

#[rustfmt::skip]
pub const ROWS: Rows = &[
    row("lcs key1 key2 [LEN] [IDX] [MINMATCHLEN length] [WITHMATCHLEN]", READ | SLOW, TWO, lcs,
        "Finds the longest common subsequence of two values"),
];

/// A run of equal bytes: where it starts in each string, and its length.
type Run = (usize, usize, usize);

/// The runs of one longest common subsequence, the last one first.
fn runs(a: &[u8], b: &[u8]) -> Vec<Run> {
    // Each cell holds the length of the longest common subsequence of two prefixes.
    let width = b.len() + 1;
    let mut longest = vec![0_u32; (a.len() + 1) * width];
    for (i, x) in a.iter().enumerate() {
        for (j, y) in b.iter().enumerate() {
            let above = i * width + j;
            let cell = (i + 1) * width + j + 1;
            longest[cell] =
                if x == y { longest[above] + 1 } else { longest[above + 1].max(longest[cell - 1]) };
        }
    }

    let (mut i, mut j) = (a.len(), b.len());
    let mut runs = Vec::<Run>::new();
    while i > 0 && j > 0 {
        if a[i - 1] == b[j - 1] {
            let continued = runs.pop_if(|run| (run.0, run.1) == (i, j));
            (i, j) = (i - 1, j - 1);
            runs.push((i, j, continued.map_or(1, |run| run.2 + 1)));
        } else if longest[(i - 1) * width + j] > longest[i * width + j - 1] {
            i -= 1;
        } else {
            j -= 1;
        }
    }
    runs
}

fn lcs(cx: &mut Context, words: Words) -> Outcome {
    for key in &words[1..3] {
        if cx.value(key)?.is_some_and(|value| value.kind().is_some()) {
            return Err("ERR The specified keys must contain string values".into());
        }
    }

    let (a, b) = (cx.bytes(words[1])?, cx.bytes(words[2])?);

    let mut options = Options(&words[3..]);
    let mut only_length = false;
    let mut indexes = false;
    let mut with_lengths = false;
    let mut shortest = 0;
    while options.remain() {
        if options.flag("len") {
            only_length = true;
        } else if options.flag("idx") {
            indexes = true;
        } else if options.flag("withmatchlen") {
            with_lengths = true;
        } else {
            shortest = integer_arg(options.value("minmatchlen").ok_or(SYNTAX)?)?;
        }
    }
    if only_length && indexes {
        return Err("ERR If you want both the length and indexes, please just use IDX.".into());
    }

    let cells = (a.len() + 1) * (b.len() + 1);
    cx.charge_v5(cells)?;
    budget::allocate(4 * cells + 72 * a.len().min(b.len()));
    budget::work(3 * cells);
    budget::check()?;

    let runs = runs(&a, &b);
    let length = Value::count(runs.iter().map(|(_, _, len)| *len).sum());
    if !indexes {
        let bytes = runs.iter().rev().flat_map(|(start, _, len)| &a[*start..][..*len]);
        return Ok(if only_length { length } else { Value::Bulk(bytes.copied().collect()) });
    }

    let long_runs = runs.iter().filter(|(_, _, len)| *len as i64 >= shortest);
    let matches = long_runs.map(|(i, j, len)| {
        let span = |start: usize| Value::Array([start, start + len - 1].map(Value::count).into());
        let length = with_lengths.then(|| Value::count(*len));
        Value::Array([span(*i), span(*j)].into_iter().chain(length).collect())
    });
    Ok(Value::map([("matches", cx.room.array(matches)?), ("len", length)]))
}
