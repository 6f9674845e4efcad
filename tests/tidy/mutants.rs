//! Every mutant names its check. `scripts/checks/mutants.sh --check` sees that its patch applies.

use std::fs;

use crate::source::{Finding, Tree};

const DIR: &str = "verify/mutants";

/// The lines above the patch, in this order.
const FIELDS: [&str; 4] = ["what: ", "check: ", "notices: ", "why: "];

/// Every patch in `verify/mutants` begins with its fields.
pub fn headers(tree: &Tree, findings: &mut Vec<Finding>) {
    let listing = fs::read_dir(tree.root.join(DIR)).expect("the directory of mutants is there");
    for item in listing {
        let item = item.expect("the directory can be read");
        let text = fs::read_to_string(item.path()).expect("a patch can be read");
        if let Some(missing) = first_missing_field(&text) {
            findings.push(Finding {
                path: format!("{DIR}/{}", item.file_name().display()),
                line: missing + 1,
                rule: format!("this line must begin with `{}`", FIELDS[missing].trim_end()),
            });
        }
    }
}

fn first_missing_field(patch: &str) -> Option<usize> {
    let mut lines = patch.lines();
    FIELDS.iter().position(|field| !lines.next().is_some_and(|line| line.starts_with(field)))
}

#[test]
fn a_mutant_without_its_check_or_expected_message_is_reported() {
    assert_eq!(first_missing_field("what: a\ncheck: b\nnotices: c\nwhy: d\n"), None);
    assert_eq!(first_missing_field(""), Some(0));
    assert_eq!(first_missing_field("check: b"), Some(0));
    assert_eq!(first_missing_field("what: a\ncheck: b\n\ndiff"), Some(2));
    assert_eq!(first_missing_field("what: a\ncheck: b\nnotices: c\n"), Some(3));
}
