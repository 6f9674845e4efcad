//! Recognises lines that may hold a password, which the history must not keep.
//!
//! Mistyped lines count too, so this works on the text and not on the parsed command.

use crate::cli::parse::invocation::Invocation;
use crate::cli::parse::parser::intended_command;

/// Words that stand before a password in Redis commands or in the options of other clients.
const MARKERS: [&str; 7] = [
    "--password",
    "--new-password",
    "--new-user-password",
    "--pass",
    "--user",
    "requirepass",
    "masterauth",
];

pub fn has_secret(line: &str) -> bool {
    let lower = line.to_ascii_lowercase();
    let words = lower.split(|c: char| c.is_whitespace() || c == '"' || c == '\'');
    let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
    let is_marker = |word: &&str| {
        let (name, has_value) =
            word.split_once('=').map_or((*word, false), |parts| (parts.0, true));
        let ends_with = |ends: &[&str]| ends.iter().any(|end| name.ends_with(end));
        MARKERS.contains(&name) || has_value && ends_with(&["password", "_auth"])
    };
    has_url_login(&lower)
        || words.iter().any(is_marker)
        || is_login_command(&words, line)
        || has_misplaced_password(line.as_bytes())
}

/// `user` and `import` take no password as an argument, so one that is typed is a usage error.
fn has_misplaced_password(line: &[u8]) -> bool {
    matches!(intended_command(line), Some("user" | "import"))
        && Invocation::parse_line(line).is_err()
}

/// Whether a URL has a login or a password parameter. An unencoded password may contain anything.
fn has_url_login(line: &str) -> bool {
    line.split_once(":/").is_some_and(|(_, rest)| rest.contains('@') || rest.contains("password="))
}

fn is_login_command(words: &[&str], line: &str) -> bool {
    match words {
        ["auth" | "login" | "hello" | "acl" | "migrate" | "redis-cli", _, ..] => true,
        // A URL without its scheme.
        ["import", ..] => line.contains('@'),
        // etcdctl takes NAME:PASSWORD.
        ["user" | "users", _, name, ..] => name.contains(':'),
        // A pasted or commented-out command line.
        ["kvcli" | "#" | "$", rest @ ..] => {
            let commands = ["auth", "import", "user", "users"];
            rest.iter().any(|word| commands.contains(word))
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_with_passwords_are_secret_even_if_mistyped() {
        for line in [
            "import redis://:pw@host",
            "import 'REDISS://ann:p w@host/1",
            "improt redis://pw@host",
            "import ann:pw@host:6379",
            "import redis://host?db=1&password=pw",
            "put dsn postgres://ann:pw@host/db",
            "REDISCLI_AUTH=pw import redis://host",
            "import redis://host -a pw",
            "import redis://ann:pw",
            "import etcd://ann:pw@host:2379",
            "import etcd://ann:pw",
            "ETCDCTL_PASSWORD=pw import etcd://host",
            "improt ann:pw@host:6379",
            "usr add ann pw",
            "user add ann pw",
            "user add ann:pw",
            "user passwd ann --password=pw",
            "kvcli user passwd ann pw",
            "get k --user ann:pw",
            "AUTH ann pw",
            "hello 3 auth ann pw",
            "acl setuser ann >pw",
            "config set requirepass pw",
        ] {
            assert!(has_secret(line), "{line}");
        }
    }

    #[test]
    fn lines_without_passwords_are_not_secret() {
        for line in [
            "import redis://host:6379/2",
            "import etcd://host:2379",
            "put mail ann@example.com",
            "get password",
            "get auth",
            "user add ann --read a:b --new-password-file f",
            "user passwd ann",
        ] {
            assert!(!has_secret(line), "{line}");
        }
    }
}
