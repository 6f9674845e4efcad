//! Merges the settings: flags override environment variables, which override the config file.
//!
//! The file's keys are the option names, and its values replace the options' defaults. So it needs
//! no schema of its own.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::{env, fs};

use clap::builder::BoolishValueParser;
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command, CommandFactory, FromArgMatches};
use toml::de::DeTable;

use super::args::Args;
use super::{dev, paths, temporary};
use crate::util::input::quote;

/// Options that are not allowed in the config file.
const FLAGS_ONLY: [&str; 5] = ["dev", "temporary", "config", "check_config", "print_config"];

const NO_PORT_OPTION: &str = "there is no option --port. A node listens on its own address in \
    --cluster, as in --id 1 --cluster 1=127.0.0.1:7000. With --dev or --join, or to listen on \
    another address, use --listen HOST:PORT";

pub(super) enum Action {
    Run(Args),
    Check(Args),
    Print(String),
}

/// Reads this process's settings. Exits on a usage error or after printing help.
pub(super) fn read() -> Result<Action, String> {
    let words: Vec<OsString> = env::args_os().collect();
    if words.iter().any(is_port_option) {
        return Err(NO_PORT_OPTION.into());
    }

    // The help would otherwise print the variables' values, one of which may be a misplaced secret.
    let mut command =
        Args::command().mut_args(|option| with_lenient_variable(option).hide_env_values(true));

    let is_dev = words.iter().any(|word| word == "--dev");
    let is_temporary = words.iter().any(|word| word == "--temporary");
    // clap waives `requires` beside an option that conflicts with --dev, such as --config. A real
    // member would then start empty, and lose the writes that it acknowledges.
    if is_temporary && !is_dev {
        return Err("--temporary needs --dev".into());
    }

    let mut listen = None;
    if is_dev {
        command = dev::without_environment(command);
        listen = leniently(&command, &words)
            .and_then(|mut matches| matches.remove_one::<String>("listen"));
        if is_temporary {
            listen = Some(temporary::with_free_port(listen.as_deref().unwrap_or("127.0.0.1:0"))?);
        }
        command = dev::with_defaults(command, listen.as_deref())?;
    }

    let file = file_of(&command, &words).filter(|_| !is_dev);
    if let Some(path) = &file {
        let values = read_file(&command, path)?;
        command = with_values(command, values);
    }

    if is_asked_to_print(&command, &words) {
        command = command.mut_args(|arg| arg.required(false));
        let matches = command.clone().try_get_matches_from(words);
        let matches = matches.unwrap_or_else(|error| quote::for_clap(error).exit());
        return Ok(Action::Print(printed(&command, &matches)));
    }

    let matches = command.clone().try_get_matches_from(words).unwrap_or_else(|error| {
        let error = quote::for_clap(error);
        let is_mistake = error.use_stderr();
        let _ = error.print();
        if let Some(path) = file.filter(|_| is_mistake) {
            eprintln!("\nSettings come from {}, too.", path.display());
        } else if error.kind() == ErrorKind::MissingRequiredArgument {
            eprintln!("\nTo try raftkv with one local node, run: kvnode --dev");
        }
        std::process::exit(error.exit_code());
    });

    paths::check_all(&command, &matches)?;
    let mut args = Args::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    if is_dev {
        args.auth.admin_password = None;
        args.listen = listen.or(args.listen);
    } else {
        args.auth.check_variable(args.is_first_start())?;
    }
    Ok(if args.check_config { Action::Check(args) } else { Action::Run(args) })
}

/// Whether the word is the option with which other servers choose their port.
fn is_port_option(word: &OsString) -> bool {
    let name = word.to_str().and_then(|word| word.split('=').next());
    matches!(name, Some("--port" | "-p"))
}

/// Accepts 1, 0, yes, no, on and off in the environment variable of a boolean option, and treats an
/// empty variable as unset. clap alone accepts only true and false, so the node would not start.
fn with_lenient_variable(option: Arg) -> Arg {
    let value = option.get_env().and_then(env::var_os);
    match value.filter(|_| takes_no_value(&option)) {
        Some(value) if value.is_empty() => option.env(None),
        Some(_) => option.value_parser(BoolishValueParser::new()),
        None => option,
    }
}

/// The config file, if any. Usage errors are reported later.
fn file_of(command: &Command, words: &[OsString]) -> Option<PathBuf> {
    let matches = leniently(command, words)?;
    matches.get_one::<PathBuf>("config").cloned()
}

fn is_asked_to_print(command: &Command, words: &[OsString]) -> bool {
    // With a mistake on the command line the flag may have no value at all.
    let asks = |matches: ArgMatches| matches!(matches.try_get_one("print_config"), Ok(Some(true)));
    leniently(command, words).is_some_and(asks)
}

fn leniently(command: &Command, words: &[OsString]) -> Option<ArgMatches> {
    let command = command.clone().ignore_errors(true);
    command.try_get_matches_from(words).ok()
}

/// Gives a subcommand's options the values of the node's settings of the same names, if this
/// process has a config file.
pub(super) fn for_subcommand(command: Command, name: &str) -> Result<Command, String> {
    let lenient = |option| with_lenient_variable(option).hide_env_values(true);
    let command = command.mut_subcommand(name, |subcommand| subcommand.mut_args(lenient));
    let matches = leniently(&command, &Vec::from_iter(env::args_os()));
    let matches = matches.as_ref().and_then(|matches| matches.subcommand_matches(name));
    let Some(Ok(Some(path))) = matches.map(|matches| matches.try_get_one::<PathBuf>("config"))
    else {
        return Ok(command);
    };
    let values = read_file(&Args::command(), path)?;
    Ok(command.mut_subcommand(name, |subcommand| with_values(subcommand, values)))
}

/// The command with these values as the defaults of its options.
fn with_values(command: Command, mut values: Values) -> Command {
    command.mut_args(|option| match values.remove(option.get_id().as_str()) {
        Some(words) => option.default_values(words).required(false),
        None => option,
    })
}

/// The command-line values of settings, by the ids of their options.
type Values = BTreeMap<String, Vec<String>>;

fn read_file(command: &Command, path: &Path) -> Result<Values, String> {
    paths::check_expanded("config", path)?;
    let shown = path.display();
    let text = fs::read(path).and_then(crate::util::input::text);
    let text = text.map_err(|error| format!("cannot read {shown}: {error}"))?;
    let at = |span: Range<usize>| {
        let line = text[..span.start].matches('\n').count() + 1;
        format!("{shown}, line {line}")
    };

    // The error's own text quotes the line, which may hold a secret.
    let mistake = |error: &toml::de::Error, why: &str| {
        let place = error.span().map_or_else(|| shown.to_string(), at);
        format!("{place} is not valid TOML: {why}")
    };
    // Parsed twice: once for the keys' positions, once for the values.
    let positions = DeTable::parse(&text).map_err(|error| mistake(&error, error.message()))?;
    let values = text.parse::<toml::Table>();
    let mut values = values.map_err(|error| mistake(&error, "the number is out of range"))?;

    let mut given = Values::new();
    for (name, _) in positions.get_ref() {
        let place = at(name.span());
        let id = name.get_ref().replace('-', "_");
        let is_option = |arg: &&Arg| arg.get_id() == id.as_str() && arg.get_long().is_some();
        let option = command.get_arguments().find(is_option);
        let setting = option.filter(|_| !FLAGS_ONLY.contains(&id.as_str()));
        let Some(option) = setting else {
            let names = settings(command).filter_map(Arg::get_long);
            return Err(format!(
                "{place}: \"{}\" is not a setting; the settings are {}",
                name.get_ref(),
                names.collect::<Vec<_>>().join(", ")
            ));
        };

        if given.contains_key(&id) {
            return Err(format!("{place}: \"{}\" is set twice: keep one line", name.get_ref()));
        }

        let value = values.remove(&**name.get_ref());
        let words = value.and_then(|value| words_of(&value, option));
        let words = words.ok_or_else(|| {
            let kind = if takes_no_value(option) {
                "true or false"
            } else if takes_list(option) {
                "a string or a list of strings"
            } else {
                "an integer or a string"
            };
            format!("{place}: \"{}\" takes {kind}", name.get_ref())
        })?;
        given.insert(id, words);
    }
    Ok(given)
}

/// The options that are allowed in the config file.
fn settings(command: &Command) -> impl Iterator<Item = &Arg> {
    command.get_arguments().filter(|arg| {
        let id = arg.get_id().as_str();
        arg.get_long().is_some() && !FLAGS_ONLY.contains(&id)
    })
}

fn takes_no_value(option: &Arg) -> bool {
    matches!(option.get_action(), ArgAction::SetTrue)
}

fn takes_list(option: &Arg) -> bool {
    placeholder(option).ends_with(",...")
}

/// Converts a TOML value to command-line values; `None` if its type does not fit the option.
fn words_of(value: &toml::Value, option: &Arg) -> Option<Vec<String>> {
    let word = |value: &toml::Value| match value {
        toml::Value::String(text) => Some(text.clone()),
        toml::Value::Integer(number) => Some(number.to_string()),
        // A version, such as 1.2.
        toml::Value::Float(number) if !option.get_possible_values().is_empty() => {
            Some(number.to_string())
        }
        _ => None,
    };

    if takes_no_value(option) {
        return value.as_bool().map(|flag| vec![flag.to_string()]);
    }
    let words = match value {
        toml::Value::Array(elements) if elements.len() != 1 && !takes_list(option) => return None,
        toml::Value::Array(elements) => elements.iter().map(word).collect::<Option<Vec<_>>>()?,
        one => vec![word(one)?],
    };

    Some(match option.get_value_delimiter() {
        // An option with a list of its own kind, such as --cluster, takes it as one word.
        None => vec![words.join(",")],
        Some(delimiter) => {
            let parts = words.iter().flat_map(|word| word.split(delimiter));
            parts.map(str::to_string).collect()
        }
    })
}

/// Renders a commented config file. Defaults are commented out.
fn printed(command: &Command, matches: &ArgMatches) -> String {
    let mut out = String::from("# Settings of a node, for kvnode --config FILE.\n");
    for option in settings(command) {
        let id = option.get_id().as_str();
        let name = option.get_long().unwrap_or_default();
        out.push('\n');
        let help = option.get_help().map(ToString::to_string);
        for line in wrapped(&help.unwrap_or_default()) {
            out.push_str(&format!("# {line}\n"));
        }

        let values = matches.get_raw(id);
        let values = values.into_iter().flatten();
        let values: Vec<String> = if takes_no_value(option) {
            vec![matches.get_flag(id).to_string()]
        } else {
            values.map(|value| value.to_string_lossy().into_owned()).collect()
        };

        // clap sees settings from a file or --dev as defaults, so compare with the built-in ones.
        let is_default = match matches.value_source(id) {
            None => true,
            Some(ValueSource::DefaultValue) => values == defaults(id),
            Some(_) => false,
        };
        let mark = if is_default { "# " } else { "" };
        let value = match &values[..] {
            [] => in_toml(&placeholder(option)),
            values => in_toml(&values.join(",")),
        };
        out.push_str(&format!("{mark}{name} = {value}\n"));
    }
    out
}

/// The defaults of an option without a file.
fn defaults(id: &str) -> Vec<String> {
    let command = Args::command();
    let option = command.get_arguments().find(|arg| arg.get_id() == id);
    let defaults = option.into_iter().flat_map(Arg::get_default_values);
    let defaults: Vec<String> =
        defaults.map(|value| value.to_string_lossy().into_owned()).collect();
    if option.is_some_and(takes_no_value) { vec!["false".to_string()] } else { defaults }
}

/// What the help text has in the place of a value, such as `HOST:PORT`.
fn placeholder(option: &Arg) -> String {
    let names = option.get_value_names().unwrap_or_default();
    names.iter().map(ToString::to_string).collect()
}

fn in_toml(value: &str) -> String {
    if value.parse::<i64>().is_ok() || value == "true" || value == "false" {
        value.to_string()
    } else {
        toml::Value::from(value).to_string()
    }
}

/// Breaks a text into lines of at most 80 characters, if its words allow it.
fn wrapped(text: &str) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.len() + word.len() < 80 => {
                line.push(' ');
                line.push_str(word);
            }
            _ => lines.push(word.to_string()),
        }
    }
    lines
}
