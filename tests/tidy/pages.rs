//! Checks that the tests and paths named in the testing pages exist.

use std::collections::BTreeSet;
use std::path::Path;

use crate::source::{File, Finding, Tree};

/// Where every name in `code` is looked up.
const PAGES: [&str; 4] = [
    "docs/internals/failures.md",
    "docs/internals/simulator.md",
    "docs/internals/soak.md",
    "docs/internals/testing.md",
];

/// The page whose tables name a test in their last column, in whatever form.
const NAMES_TESTS: &str = "docs/internals/failures.md";

/// The list of the scenarios that are run as tests, each in a line of the form `name: 3;`.
const SCENARIOS: &str = "verify/src/course/mod.rs";

/// What a word in `code` claims to be.
#[derive(Debug, PartialEq, Eq)]
enum Claim<'a> {
    /// A test, by the name of its function.
    Test(&'a str),
    /// The tests of this name in the directory `tests`.
    TestFile(&'a str),
    /// A file or a directory.
    Path(&'a str),
}

/// Every test, file and directory that the pages name is there.
pub fn names(tree: &Tree, findings: &mut Vec<Finding>) {
    let tests: BTreeSet<_> = tree.files.iter().flat_map(tests_in).collect();
    for page in tree.files.iter().filter(|file| PAGES.contains(&&*file.path)) {
        let tables = page.path == NAMES_TESTS;
        for (line, claim) in claims(&page.text, tables) {
            if let Some(problem) = refuted(&claim, tree, &tests) {
                findings.push(page.finding(line, problem));
            }
        }
    }
}

fn refuted(claim: &Claim<'_>, tree: &Tree, tests: &BTreeSet<&str>) -> Option<String> {
    let exists = |path: &str| Path::new(&tree.root).join(path).exists();
    match claim {
        Claim::Test(name) if !tests.contains(name) => {
            Some(format!("there is no test `{name}`: name the one that shows this"))
        }
        Claim::TestFile(name)
            if !exists(&format!("tests/{name}.rs"))
                && !exists(&format!("tests/{name}/main.rs"))
                && !exists(&format!("verify/tests/{name}.rs"))
                && !exists(&format!("verify/tests/{name}/main.rs")) =>
        {
            Some(format!("there are no tests `{name}` in tests"))
        }
        Claim::Path(path) if !exists(path) => Some(format!("`{path}` is not there")),
        _ => None,
    }
}

/// The functions of a file that the test runner calls, or the scenarios, of each of which a macro
/// makes such a function.
fn tests_in(file: &File) -> Vec<&str> {
    if !file.is_rust() {
        return Vec::new();
    }
    let lines: Vec<&str> = file.text.lines().map(str::trim_ascii_start).collect();
    if file.path == SCENARIOS {
        let entries = lines.iter().filter(|line| line.ends_with(';'));
        return entries.filter_map(|line| Some(line.split_once(": ")?.0)).collect();
    }
    // Within this macro the attribute is optional.
    let has_macro = lines.iter().any(|line| line.ends_with("proptest! {"));
    let test_at = |at: usize| {
        if let Some(rest) = lines[at].strip_prefix("on_store_and_bank!(") {
            // rustfmt gives a long name its own line.
            return Some(rest.strip_suffix(");").unwrap_or_else(|| lines[at + 1]));
        }
        let (name, _) = lines[at].strip_prefix("fn ")?.split_once('(')?;
        let above = lines[..at].iter().rev();
        // Attributes and comments belong to what follows them.
        let mut own = above.take_while(|line| line.starts_with('#') || line.starts_with("//"));
        (has_macro || own.any(|line| *line == "#[test]")).then_some(name)
    };
    (0..lines.len()).filter_map(test_at).collect()
}

/// What a page claims, with line numbers. In the last column of its tables, if they name tests, any
/// word is one; elsewhere those that are made of several words.
fn claims(text: &str, tables: bool) -> Vec<(usize, Claim<'_>)> {
    let mut found = Vec::new();
    for (number, line) in text.lines().enumerate() {
        let cells = line.trim().strip_prefix('|').and_then(|row| row.strip_suffix('|'));
        let last = cells.filter(|_| tables).and_then(|row| row.rsplit_once('|'));
        let last = last.map_or("", |(_, last)| last);
        let shows: Vec<&str> = spans(last)
            .filter(|(before, _)| !before.ends_with("target "))
            .map(|(_, span)| span)
            .collect();
        for (_, span) in spans(line) {
            if let Some(claim) = claim(span, shows.contains(&span)) {
                found.push((number + 1, claim));
            }
        }
    }
    found
}

/// What stands in backquotes, each with the text between it and the one before.
fn spans(line: &str) -> impl Iterator<Item = (&str, &str)> {
    let parts: Vec<&str> = line.split('`').collect();
    let pairs = parts.as_chunks().0.iter().map(|&[before, code]| (before, code));
    pairs.collect::<Vec<_>>().into_iter()
}

fn claim(span: &str, shows: bool) -> Option<Claim<'_>> {
    let word = span.split(' ').next().unwrap_or_default();
    let dirs = ["src/", "tests/", "scripts/", "docs/", "fuzz/", "examples/", "verify/"];
    if dirs.iter().any(|dir| word.starts_with(dir)) {
        return Some(Claim::Path(word));
    }
    if let Some((_, name)) = span.split_once("--test ") {
        return name.split(' ').next().map(Claim::TestFile);
    }
    let is_name = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
    let named = !span.is_empty() && span.chars().all(is_name);
    (named && (shows || span.contains('_'))).then_some(Claim::Test(span))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tests_files_and_directories_are_distinguished() {
        let text = "see `a_b`, `word`, `tests/x.rs`, `scripts/run.sh SECONDS`, `NOT_ONE`\n\
                    run `cargo test --test course -- -q`";
        let expected = [
            (1, Claim::Test("a_b")),
            (1, Claim::Path("tests/x.rs")),
            (1, Claim::Path("scripts/run.sh")),
            (2, Claim::TestFile("course")),
        ];
        assert_eq!(claims(text, false), expected);
    }

    #[test]
    fn in_the_last_column_of_a_table_a_single_word_is_a_test_too() {
        let text = "| `one` | `two` and the target `core` |";
        assert_eq!(claims(text, true), [(1, Claim::Test("two"))]);
        assert_eq!(claims(text, false), []);
    }

    #[test]
    fn a_function_without_a_test_attribute_is_not_a_test() {
        let file = |text: &str| File { path: "tests/x.rs".into(), text: text.into() };
        let has_test = |file: &File, name| tests_in(file).contains(&name);
        let test = file("#[test]\n// Why.\n#[should_panic]\nfn a_b() {}");
        assert!(has_test(&test, "a_b") && !has_test(&test, "a_"));
        assert!(!has_test(&file("#[test]\nfn c() {}\nfn a_b() {}"), "a_b"));
        assert!(has_test(&file("proptest! {\n    fn a_b(seed in 0..9) {}\n}"), "a_b"));
        let list = File {
            path: SCENARIOS.into(),
            text: "elections {\n    a_b: 3;\n}\npub fn c() {}".into(),
        };
        assert!(has_test(&list, "a_b") && !has_test(&list, "b") && !has_test(&list, "c"));
    }
}
