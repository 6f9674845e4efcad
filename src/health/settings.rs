//! Translates the `kvnode` options in a message into the settings of an embedding program.

const SETTINGS: [(&str, &str); 17] = [
    ("--address", "Config::address"),
    ("--admin-listen", "Config::admin_listen"),
    ("--cluster", "Config::members"),
    ("--cluster-name", "Config::cluster"),
    ("--cluster-secret-file", "Credentials::of_secret"),
    ("--data", "Config::data"),
    ("--id", "Config::id"),
    ("--insecure", "Config::allows_danger"),
    ("--io-threads", "Config::io_threads"),
    ("--join", "Config::join"),
    ("--listen", "Config::listen"),
    ("--max-clients", "Node::start_for_clients"),
    ("--no-rejoin", "Config::rejoins"),
    ("--reach", "Config::reach"),
    ("--tls-ca", "Config::tls"),
    ("--tls-cert", "Config::tls"),
    ("--tls-min-version", "Credentials::read_accepting"),
];

/// Appends the setting of each option that `message` names.
pub(crate) fn explain(message: &mut String) {
    let words =
        || message.split(|character: char| !character.is_ascii_alphanumeric() && character != '-');
    let named: Vec<String> = SETTINGS
        .iter()
        .filter(|(option, _)| words().any(|word| word == *option))
        .map(|(option, setting)| format!("{setting} for kvnode's {option}"))
        .collect();
    if !named.is_empty() {
        *message += &format!(". An embedded node has {}", named.join(", and "));
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;

    const PAGE: &str = include_str!("../../docs/operate/embedded.md");

    /// The shipped code below `path`, without comments and with continued strings joined.
    fn code(path: &Path) -> String {
        if path.file_stem().unwrap() == "tests" {
            return String::new();
        }
        if let Ok(entries) = fs::read_dir(path) {
            return entries.map(|it| code(&it.unwrap().path())).collect();
        }
        let text = fs::read_to_string(path).unwrap();
        let shipped = text.split("mod tests {").next().unwrap();
        let lines = shipped.lines().map(str::trim);
        let lines: Vec<_> = lines.filter(|it| !it.starts_with("//")).collect();
        lines.join(" ").replace(" \\ ", " ")
    }

    #[test]
    fn the_manual_covers_each_option_and_command_in_the_messages_of_an_embedded_node() {
        for (option, setting) in SETTINGS {
            let row = format!("| `{option}` | `{setting}`");
            assert!(PAGE.contains(&row), "{row}");
        }
        let unrelated = ["--fsize", "--auto-tls", "kvnode that"];
        let mut missing = Vec::new();
        for module in ["embed", "health", "net", "node", "storage", "tls"] {
            let code = code(&Path::new("src").join(module));
            for prefix in ["--", "kvnode ", "kvcli "] {
                for rest in code.split(prefix).skip(1) {
                    let mut words = rest.split(|it: char| !it.is_ascii_lowercase() && it != '-');
                    let word = words.next().unwrap().trim_matches('-');
                    let remedy = format!("{prefix}{word}");
                    if !PAGE.contains(&format!("`{remedy}")) && !unrelated.contains(&&*remedy) {
                        missing.push(remedy);
                    }
                }
            }
        }
        assert!(missing.is_empty(), "embedded.md lacks {missing:?}");
    }
}
