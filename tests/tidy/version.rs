//! Packages and images take their names from the version, so two releases must not share one.

use std::fs;

use crate::source::root;

/// The version of raftkv, which is the first one in its manifest.
fn version() -> String {
    let manifest = fs::read_to_string(root().join("Cargo.toml")).unwrap();
    let quoted = manifest.lines().find_map(|it| it.strip_prefix("version = "));
    quoted.unwrap().trim_matches('"').into()
}

fn numbers(version: &str) -> Vec<u32> {
    let parts = version.split(['.', '-']).take(3);
    parts.map(|part| part.parse().expect(version)).collect()
}

#[test]
fn the_version_is_above_every_pinned_release() {
    let version = version();
    let pinned = fs::read_to_string(root().join("scripts/release/pinned.txt")).unwrap();
    for line in pinned.lines() {
        let (release, _commit) = line.split_once(' ').expect(line);
        assert!(
            numbers(&version) > numbers(release),
            "{release} is released: raise the version {version} in Cargo.toml"
        );
    }
}

#[test]
fn the_packaging_and_its_instructions_name_this_version() {
    let version = version();
    for (path, before) in [
        ("docs/operate/containers.md", " raftkv:"),
        ("docs/operate/day-one.md", "raftkv_"),
        ("docs/operate/install.md", "raftkv-"),
        ("docs/operate/install.md", "raftkv_"),
        ("fuzz/Cargo.lock", "name = \"raftkv\"\nversion = \""),
        ("packaging/docker/Dockerfile", "-t raftkv:"),
        ("packaging/docker/compose.yaml", "image: raftkv:"),
        ("packaging/helm/raftkv/Chart.yaml", "\nversion: "),
        ("packaging/helm/raftkv/Chart.yaml", "\nappVersion: "),
        ("packaging/kubernetes/maintenance.yaml", "image: raftkv:"),
        ("packaging/kubernetes/raftkv.yaml", "image: raftkv:"),
    ] {
        let text = fs::read_to_string(root().join(path)).unwrap();
        let rests = text.split(before).skip(1);
        let named: Vec<_> = rests.filter(|it| it.starts_with(char::is_numeric)).collect();
        assert!(
            !named.is_empty() && named.iter().all(|it| it.starts_with(&version)),
            "{path}: write {version} after {before:?}"
        );
    }
}
