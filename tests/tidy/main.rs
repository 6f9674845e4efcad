//! The style guide, executed. Each test here is one habit of this code base; what it finds is
//! named by file and line, with the rule and what to write instead.
//!
//! The rules read the text of the repository, with a small lexer (`lexer.rs`) that tells code from
//! comments and strings, and no parser: they are meant to catch habits, not adversaries. Every
//! rule has tests of its own on small strings, because a rule that finds nothing proves nothing.

mod arrows;
mod bans;
mod dependencies;
mod lexer;
mod markdown;
mod mutants;
mod pages;
mod shell;
mod source;
mod version;

use std::process::Command;

use source::{Finding, Tree};

/// Runs one rule over every file and fails with all that it found.
fn check(rule: impl Fn(&source::File, &mut Vec<Finding>)) {
    let tree = Tree::load();
    let mut findings = Vec::new();
    for file in &tree.files {
        rule(file, &mut findings);
    }
    report(&findings);
}

fn report(findings: &[Finding]) {
    let list: Vec<String> = findings.iter().map(Finding::to_string).collect();
    assert!(list.is_empty(), "{} broken rule(s):\n{}", list.len(), list.join("\n"));
}

#[test]
fn the_rules_see_the_repository() {
    let tree = Tree::load();
    for path in ["src/lib.rs", "tests/tidy/main.rs", "Cargo.toml", "scripts/lib.sh"] {
        assert!(tree.files.iter().any(|file| file.path == path), "{path} is not seen");
    }
}

#[test]
fn banned_calls_stay_out() {
    check(bans::calls);
}

#[test]
fn no_marker_is_left_over() {
    check(bans::markers);
}

#[test]
fn dependencies_bring_no_async_runtime() {
    check(dependencies::runtimes);
}

#[test]
fn every_dependency_has_its_reason() {
    let tree = Tree::load();
    let mut findings = Vec::new();
    dependencies::reasons(&tree.files, &mut findings);
    report(&findings);
}

#[test]
fn the_fuzz_lock_file_covers_all_dependencies() {
    let lock = Tree::load().root.join("fuzz/Cargo.lock");
    let lock = std::fs::read_to_string(lock).expect("the lock file can be read");
    check(|file, findings| {
        if file.path == "Cargo.toml" {
            dependencies::fuzz_lock(file, &lock, findings);
        }
    });
}

#[test]
fn module_imports_follow_the_layering() {
    check(arrows::imports);
}

#[test]
fn markdown_links_are_not_broken() {
    let tree = Tree::load();
    let mut findings = Vec::new();
    markdown::links(&tree, &mut findings);
    report(&findings);
}

/// `scripts/checks/redis_clients.sh` runs them.
#[test]
fn the_manual_shows_the_redis_client_examples_as_they_are() {
    let root = Tree::load().root;
    let read = |path: &str| std::fs::read_to_string(root.join(path)).expect("it can be read");
    let page = read("docs/clients/redis.md");
    for (language, file) in [("python", "visits.py"), ("js", "visits.mjs"), ("rust", "visits.rs")] {
        let text = read(&format!("examples/redis/{file}"));
        let block = format!("\n```{language}\n{text}```\n");
        assert!(page.contains(&block), "docs/clients/redis.md differs from {file}");
    }
}

/// The tier `clients` runs it.
#[test]
fn the_manual_shows_the_pytest_fixture_as_it_is() {
    let example = include_str!("../../examples/pytest_fixture/test_visits.py");
    let page = include_str!("../../docs/clients/recipes.md");
    assert!(page.contains(&format!("\n```python\n{example}```\n")));
}

#[test]
fn the_manual_shows_the_rust_examples_as_they_are() {
    for (page, example) in [
        ("docs/start/state-machine.md", include_str!("../../examples/embedded.rs")),
        ("docs/clients/rust.md", include_str!("../../examples/follow_config.rs")),
    ] {
        let text = std::fs::read_to_string(Tree::load().root.join(page)).expect("it can be read");
        assert!(text.contains(&format!("\n```rust\n{example}```\n")), "{page}");
    }
}

#[test]
fn the_table_of_contents_has_every_page() {
    let mut findings = Vec::new();
    markdown::index(&Tree::load().files, &mut findings);
    report(&findings);
}

#[test]
fn tests_named_in_the_docs_exist() {
    let tree = Tree::load();
    let mut findings = Vec::new();
    pages::names(&tree, &mut findings);
    report(&findings);
}

#[test]
fn mutants_name_their_check() {
    let tree = Tree::load();
    let mut findings = Vec::new();
    mutants::headers(&tree, &mut findings);
    report(&findings);
}

#[test]
fn shell_scripts_signal_only_what_they_started() {
    check(shell::signals);
}

#[test]
fn scripts_accept_every_number_within_their_stated_bounds() {
    let takes = |number: &str| {
        let script = format!("source scripts/lib.sh; need_number --seed {number} 0 2147483647");
        let status =
            Command::new("bash").current_dir(source::root()).args(["-c", &script]).output();
        status.expect("bash is there").status.success()
    };
    for number in ["0", "007", "1031993496", "2147483647"] {
        assert!(takes(number), "{number} is refused");
    }
    for number in ["2147483648", "99999999999999999999", "-1", "1.5", "''"] {
        assert!(!takes(number), "{number} is taken");
    }
}
