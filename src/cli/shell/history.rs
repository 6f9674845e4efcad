//! The shell's history file. Unlike the editor's history, it omits lines with passwords.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use rustyline::Config;
use rustyline::error::ReadlineError;
use rustyline::history::{FileHistory, History};

use super::secrets::has_secret;
use crate::cli::error::tell;

pub struct HistoryFile {
    /// `None` if the history cannot be kept.
    path: Option<PathBuf>,
    lines: FileHistory,
}

impl HistoryFile {
    pub fn open(config: &Config) -> Self {
        let variable = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
        Self::at(history_path(variable), config)
    }

    fn at(path: Option<PathBuf>, config: &Config) -> Self {
        let lines = FileHistory::with_config(config);
        let mut file = Self { path, lines };
        file.access("load", load);
        file
    }

    pub fn lines(&self) -> impl Iterator<Item = &String> {
        self.lines.iter()
    }

    /// Adds a line and writes it at once, so that it is not lost if the program is killed.
    pub fn add(&mut self, line: &str) {
        if !has_secret(line) {
            self.access("save", |lines, path| {
                lines.add(line)?;
                lines.append(path)
            });
        }
    }

    /// After the first error, warns and stops using the file.
    fn access(
        &mut self,
        verb: &str,
        action: impl FnOnce(&mut FileHistory, &Path) -> rustyline::Result<()>,
    ) {
        if let Some(path) = &self.path
            && let Err(error) = action(&mut self.lines, path)
        {
            tell(&format!("kvcli: cannot {verb} the history: {}: {error}", path.display()));
            self.path = None;
        }
    }
}

fn load(lines: &mut FileHistory, path: &Path) -> rustyline::Result<()> {
    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent)?;
    }
    match lines.load(path) {
        Err(ReadlineError::Io(error)) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        loaded => loaded.and_then(|()| remove_secrets(lines, path)),
    }
}

/// Rewrites the file without the passwords that earlier releases have saved in it.
fn remove_secrets(lines: &mut FileHistory, path: &Path) -> rustyline::Result<()> {
    let (secret, kept): (Vec<String>, _) = lines.iter().cloned().partition(|line| has_secret(line));
    if secret.is_empty() {
        return Ok(());
    }

    lines.clear()?;
    // `save` does not write an empty history.
    fs::write(path, "")?;
    for line in kept {
        lines.add_owned(line)?;
    }
    lines.save(path)
}

/// `RAFTKV_HISTORY`, or `raftkv/history` in the user's data directory if there is one.
fn history_path(variable: impl Fn(&str) -> Option<std::ffi::OsString>) -> Option<PathBuf> {
    if let Some(path) = variable("RAFTKV_HISTORY") {
        return Some(path.into());
    }
    let data = match variable("XDG_DATA_HOME") {
        Some(data) => data.into(),
        None => PathBuf::from(variable("HOME")?).join(".local/share"),
    };
    Some(data.join("raftkv/history"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(path: &Path) -> HistoryFile {
        HistoryFile::at(Some(path.into()), &Config::default())
    }

    #[test]
    fn the_history_path_follows_the_environment() {
        let path = |set: &[&str]| {
            let set: Vec<_> = set.iter().filter_map(|pair| pair.split_once('=')).collect();
            let value = |name: &str| set.iter().find(|(known, _)| *known == name);
            history_path(|name| value(name).map(|(_, value)| value.into()))
        };
        assert_eq!(path(&[]), None);
        let home = "HOME=/home/u";
        for (set, expected) in [
            (&[home][..], "/home/u/.local/share/raftkv/history"),
            (&[home, "XDG_DATA_HOME=/data"], "/data/raftkv/history"),
            (&[home, "RAFTKV_HISTORY=/h"], "/h"),
        ] {
            assert_eq!(path(set), Some(expected.into()), "{set:?}");
        }
    }

    #[test]
    fn the_history_keeps_no_password_and_loses_those_of_earlier_releases() {
        const SECRET: &str = "import redis://:hunter2@host";
        for old in ["", "get old\n"] {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("history");
            fs::write(&path, format!("#V2\n{old}{SECRET}\n")).unwrap();
            let mut history = open(&path);
            assert!(!fs::read_to_string(&path).unwrap().contains("hunter2"));
            history.add(SECRET);
            history.add("get new");
            let written = fs::read_to_string(&path).unwrap();
            assert_eq!(written, format!("#V2\n{old}get new\n"));
        }
    }

    #[test]
    fn an_unwritable_history_file_warns_and_a_missing_one_is_created() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("new/folder/history");
        let mut history = open(&path);
        history.add("get a");
        history.add("get a");
        history.add("get b");
        let written = fs::read_to_string(&path).unwrap();
        assert_eq!(written.matches("get").count(), 2, "{written}");

        history.path = Some(dir.path().into());
        history.add("get c");
        assert_eq!(history.path, None);
    }
}
