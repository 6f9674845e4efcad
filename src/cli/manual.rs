//! Converts the command catalog to clap, only to generate man pages and shell completions.

use clap::{Arg, ArgAction, Command, CommandFactory};

use super::args::Args;
use super::bench;
use super::commands::catalog;
use super::parse::spec::{COMMON, Opt, Spec};

/// Describes `kvcli`.
pub fn command() -> Command {
    let args = Args::command();
    let options = args.get_arguments().filter(|arg| !arg.is_positional());
    let options: Vec<Arg> = options.cloned().collect();
    let about = args.get_about().cloned().unwrap_or_default();
    let bench = bench::args::Args::command().name("bench");
    Command::new("kvcli")
        .version(env!("CARGO_PKG_VERSION"))
        // The catalog has its own `help`.
        .disable_help_subcommand(true)
        .about(about)
        .args(options)
        .subcommands(catalog::commands().map(subcommand))
        .subcommand(bench)
}

fn subcommand(spec: &Spec) -> Command {
    let options = spec.options.iter().chain(COMMON);
    Command::new(spec.name)
        .visible_aliases(spec.aliases.iter().copied())
        // Each command has its own `--help`, from `COMMON`.
        .disable_help_flag(true)
        .about(spec.summary)
        .long_about(format!("{}\n\n{}", spec.summary, spec.details))
        .override_usage(format!("kvcli {}", spec.usage))
        .after_help(format!("Examples:\n  {}", spec.examples.join("\n  ")))
        .args(options.map(option))
}

fn option(option: &Opt) -> Arg {
    let name = option.name.trim_start_matches('-');
    let short = option.short.and_then(|short| short.chars().last());
    let arg = Arg::new(name).long(name).short(short).help(option.summary);
    match option.value {
        Some(value) if option.repeats => arg.value_name(value).action(ArgAction::Append),
        Some(value) => arg.value_name(value),
        None => arg.action(ArgAction::SetTrue),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_command_description_is_consistent() {
        super::command().debug_assert();
    }
}
