//! The Debian package and the archive: what they install.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use crate::common::processes::text;

fn run(command: &mut Command) -> Output {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    output
}

/// With programs that do nothing: to compress the real ones takes a minute.
#[test]
#[ignore = "needs dpkg-shlibdeps"]
fn the_debian_package_installs_the_service_settings_and_monitoring_files() {
    let dir = tempfile::tempdir().unwrap();
    let (programs, tree) = (dir.path().join("bin"), dir.path().join("tree"));
    fs::create_dir(&programs).unwrap();
    for name in ["kvnode", "kvcli"] {
        fs::copy("/bin/true", programs.join(name)).unwrap();
    }
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut script = Command::new(root.join("scripts/package.sh"));
    // The script runs cargo. Build scripts watch these variables, so everything would be rebuilt.
    script.env_remove("RUSTC_BOOTSTRAP");
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            script.env_remove(&name);
        }
    }
    let made = run(script.arg(dir.path()).env("RAFTKV_BIN_DIR", &programs));
    let package = text(&made.stdout).trim();
    let field = run(Command::new("dpkg-deb").args(["--field", package, "Depends"]));
    let depends = text(&field.stdout);
    // Unlike the real programs, these need no C++ library.
    assert!(depends.starts_with("libc6 (>= "), "{depends}");
    assert!(!depends.contains("libstdc++"), "{depends}");
    run(Command::new("dpkg-deb").args(["-x", package]).arg(&tree));
    for (file, source) in [
        ("usr/share/raftkv/kvnode.toml", "packaging/kvnode.toml"),
        ("lib/systemd/system/raftkv.service", "packaging/raftkv.service"),
        ("usr/share/raftkv/raftkv.rules.yml", "packaging/prometheus/raftkv.rules.yml"),
        ("usr/share/raftkv/raftkv.dashboard.json", "packaging/prometheus/raftkv.dashboard.json"),
    ] {
        let installed = fs::read(tree.join(file)).unwrap_or_else(|why| panic!("{file}: {why}"));
        assert_eq!(installed, fs::read(root.join(source)).unwrap(), "{file}");
    }
    for file in [
        "usr/bin/kvnode",
        "usr/bin/kvcli",
        "usr/share/man/man1/kvnode.1.gz",
        "usr/share/bash-completion/completions/kvcli",
    ] {
        assert!(tree.join(file).exists(), "{file}");
    }

    let in_dir = |line: &str| run(Command::new("sh").args(["-c", line]).current_dir(&dir));
    let checked = in_dir("sha256sum --check SHA256SUMS");
    assert_eq!(text(&checked.stdout).lines().count(), 2);
    in_dir("mkdir archive && tar -xzf raftkv-*.tar.gz -C archive --strip-components 1");
    for file in [
        "bin/kvnode",
        "bin/kvcli",
        "share/man/man1/kvcli.1.gz",
        "share/raftkv/kvnode.toml",
        "share/raftkv/raftkv.service",
        "share/doc/raftkv/LICENSE-MIT",
    ] {
        assert!(dir.path().join("archive").join(file).exists(), "{file}");
    }
}
