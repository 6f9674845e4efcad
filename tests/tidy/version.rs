//! Packages and images take their names from the version, so two releases must not share one.

use std::fs;
use std::path::Path;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");
const VERSION: &str = env!("CARGO_PKG_VERSION");

fn numbers(version: &str) -> Vec<u32> {
    let parts = version.split(['.', '-']).take(3);
    parts.map(|part| part.parse().expect(version)).collect()
}

#[test]
fn the_version_is_above_every_pinned_release() {
    for release in fs::read_dir(Path::new(ROOT).join("tests/api")).unwrap() {
        let release = release.unwrap().file_name().into_string().unwrap();
        assert!(
            numbers(VERSION) > numbers(&release),
            "{release} is released: raise the version {VERSION} in Cargo.toml"
        );
    }
}

#[test]
fn the_packaging_and_its_instructions_name_this_version() {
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
        let text = fs::read_to_string(Path::new(ROOT).join(path)).unwrap();
        let rests = text.split(before).skip(1);
        let named: Vec<_> = rests
            .filter(|it| it.starts_with(char::is_numeric))
            .collect();
        assert!(
            !named.is_empty() && named.iter().all(|it| it.starts_with(VERSION)),
            "{path}: write {VERSION} after {before:?}"
        );
    }
}
