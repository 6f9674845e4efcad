//! Random conditional transactions under concurrent writes.

use super::*;

const LINES: &[&str] = &[
    "SET _ 1",
    "SET _ 1 EX 50",
    "SET _ 1 XX KEEPTTL",
    "SETNX _ 1",
    "EXPIRE _ 50",
    "EXPIRE _ 60 NX",
    "EXPIRE _ 60 XX",
    "EXPIRE _ 55 GT",
    "EXPIRE _ 55 LT",
    "EXPIRE _ 0 XX LT",
    "PERSIST _",
    "COPY _ _",
    "COPY _ _ REPLACE",
    "RENAME _ _",
    "RENAMENX _ _",
    "DEL _",
    "APPEND _ 1",
    "SETRANGE _ 2 1",
    "INCRBYFLOAT _ 0.5",
    "INCRBYFLOAT _ x",
    "INCR _",
];

fn some_lines(most: usize) -> impl Strategy<Value = Vec<String>> {
    let key = || prop::sample::select(vec!["a", "b", "c"]);
    let line = (prop::sample::select(LINES), key(), key());
    let line =
        line.prop_map(|(line, first, second)| line.replacen('_', first, 1).replace('_', second));
    prop::collection::vec(line, 0..most)
}

/// Executes commands one by one. The store itself decides on the conditions of each.
fn one_by_one(store: &mut Store, lines: &[String]) -> String {
    lines.iter().map(|line| store.run(&[line])).collect()
}

fn state(store: &mut Store) -> String {
    store.run(&["MGET a b c", "PTTL a", "PTTL b", "PTTL c"])
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1000))]

    #[test]
    fn a_transaction_is_done_at_one_moment_whatever_others_do_between_its_rounds(
        before in some_lines(6),
        lines in some_lines(6),
        others in some_lines(3),
    ) {
        let begun = || {
            let mut store = Store::new();
            one_by_one(&mut store, &before);
            store
        };
        let mut store = begun();
        let args: Vec<&str> = lines.iter().map(String::as_str).collect();
        let mut rounds = 0;
        let answer = store.advance(&mut transaction(&args, &[]), |store| {
            rounds += 1;
            if rounds == 2 {
                one_by_one(store, &others);
            }
        });
        if rounds < 2 {
            one_by_one(&mut store, &others);
        }
        let found = (answer, state(&mut store));

        let told = |answers| format!("*{} {answers}", lines.len());
        let mut first = begun();
        let answers = one_by_one(&mut first, &lines);
        one_by_one(&mut first, &others);
        let first = (told(answers), state(&mut first));
        let mut last = begun();
        one_by_one(&mut last, &others);
        let last = (told(one_by_one(&mut last, &lines)), state(&mut last));
        prop_assert!(found == first || found == last, "{:?}: {:?} or {:?}", found, first, last);
    }
}
