//! The command line of `kvcli`.

use std::ffi::OsString;
use std::io::{self, BufReader, BufWriter, IsTerminal, Write};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;

use super::commands::backup::contents::Contents;
use super::commands::backup::uses_stream;
use super::commands::{database, help};
use super::dispatch::{Backend, Session};
use super::error::{UsageError, exit, tell, warn, write_line};
use super::interrupt::Interrupt;
use super::parse::invocation::Invocation;
use super::parse::lexer::Word;
use super::parse::request::Format;
use super::parse::values;
use super::{batch, bench, login, shell};
use crate::client::settings::{self, DEFAULT_SERVERS, Names, Settings, VARIABLES};
use crate::client::{Clerk, Options, Tcp};
use crate::util::input::quote;

#[cfg(test)]
mod global_options;

const SECURITY: &str = "Login and TLS";
const SCRIPTS: &str = "Scripts and timing";

/// The files often come from variables that a login script has set, so errors name both.
const OPTIONS: Names = Names {
    servers: "--cluster",
    tls_ca: "--tls-ca or RAFTKV_TLS_CA",
    tls_cert: "--tls-cert or RAFTKV_TLS_CERT",
    tls_key: "--tls-key or RAFTKV_TLS_KEY",
    user: "--user",
    password_file: "--password-file or RAFTKV_PASSWORD_FILE",
    ..VARIABLES
};

/// Command-line client for raftkv. Without a command, kvcli opens an interactive shell, or reads
/// one command per line from standard input.
#[derive(Debug, Parser)]
#[command(name = "kvcli", version, after_help = after_help())]
pub struct Args {
    /// Comma-separated server addresses; one is enough to discover the others
    #[arg(
        short,
        long,
        alias = "endpoints",
        env = VARIABLES.servers,
        hide_env_values = true,
        value_name = "HOST:PORT,...",
        value_delimiter = ',',
        default_value = DEFAULT_SERVERS
    )]
    cluster: Vec<String>,

    /// Timeout per command, including retries and elections: 500ms, 10s, 1.5s, 2m
    #[arg(
        short,
        long,
        env = VARIABLES.timeout,
        value_name = "TIME",
        default_value = "10s",
        value_parser = settings::timeout
    )]
    timeout: Duration,

    /// Output format; the default is table at a terminal, otherwise raw
    #[arg(short, long, value_enum, value_name = "FORMAT")]
    output: Option<Format>,

    /// Select a database for the key commands, quota and the grants of user: 0 to 15
    #[arg(short = 'n', long, value_name = "N", value_parser = database_number)]
    db: Option<u8>,

    /// Read from this backup file instead of a cluster; - is standard input
    #[arg(long, value_name = "FILE")]
    backup: Option<PathBuf>,

    /// Log in as this user, with the password from --password-file, RAFTKV_PASSWORD or a prompt;
    /// --tls-cert needs no password
    #[arg(
        long,
        env = VARIABLES.user,
        hide_env_values = true,
        value_name = "NAME",
        help_heading = SECURITY
    )]
    user: Option<String>,

    /// Read the password from the first line of this file; - is standard input
    #[arg(
        long,
        env = VARIABLES.password_file,
        hide_env_values = true,
        value_name = "FILE",
        help_heading = SECURITY
    )]
    password_file: Option<PathBuf>,

    /// Use TLS, and verify servers with this CA certificate (PEM)
    #[arg(long, env = VARIABLES.tls_ca, value_name = "FILE", help_heading = SECURITY)]
    tls_ca: Option<PathBuf>,

    /// Client certificate for mutual TLS (PEM)
    #[arg(long, env = VARIABLES.tls_cert, value_name = "FILE", help_heading = SECURITY)]
    tls_cert: Option<PathBuf>,

    /// Private key of the client certificate (PEM)
    #[arg(
        long,
        env = VARIABLES.tls_key,
        hide_env_values = true,
        value_name = "FILE",
        help_heading = SECURITY
    )]
    tls_key: Option<PathBuf>,

    /// Connect only to a cluster with this name
    #[arg(long, env = VARIABLES.cluster_name, value_name = "NAME", help_heading = SECURITY)]
    cluster_name: Option<String>,

    /// Print the latency of each command
    #[arg(long, help_heading = SCRIPTS)]
    timing: bool,

    /// On exit, print the counts of calls, attempts, retries and leader changes to standard error
    #[arg(long, help_heading = SCRIPTS)]
    stats: bool,

    /// In a pipe, stop at the first failed command
    #[arg(long, help_heading = SCRIPTS)]
    stop_on_error: bool,

    /// A command and its arguments; nothing after -- is an option
    #[arg(trailing_var_arg = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

fn after_help() -> String {
    format!(
        "\
Commands:
{}

Run kvcli help COMMAND for details, and kvcli bench --help for the load generator. Arguments are
used as your shell passes them; kvcli's own quoting and \\xNN apply only in its shell and in pipes.
For binary values, use kvcli put KEY --file PATH, where - is standard input.

In a pipe, each command prints one line. A failed command prints (error), and writes the reason and
line number to standard error. Later commands still run, except with --stop-on-error, after an
unmatched quote, or after a mistake in select or in a txn that may continue. Blank lines and #
comment lines are skipped.

Exit codes: 0 success; 1 negative result (missing key, failed comparison, limit exceeded, permission
denied); 2 usage error; 3 not executed (no connection, quorum or capacity); 4 outcome unknown or
incomplete; 130 Ctrl-C. A pipe exits with the code of its first failed command.",
        help::list()
    )
}

/// Runs `kvcli` with the arguments and the standard streams of the process.
pub fn main() -> ExitCode {
    let args = Args::try_parse().unwrap_or_else(|error| quote::for_clap(error).exit());
    ExitCode::from(run(&args).unwrap_or_else(|error| {
        tell(&format!("kvcli: {error}"));
        exit::USAGE
    }))
}

fn run(args: &Args) -> Result<u8, UsageError> {
    match &args.command[..] {
        [bench, ..] if bench == "bench" => return args.bench(),
        // `bench` is parsed by clap and is not in the catalog.
        [help, bench] if help == "help" && bench == "bench" => {
            bench::args::Args::parse_from(["bench", "--help"]);
        }
        _ => {}
    }

    let request = args.request()?;
    if let Some(request) = &request
        && let Some(number) = database::chosen(request, args.db)
        && let Some(warning) = database::check_option(request, number)?
    {
        warn(&warning);
    }

    // Local commands need no password and no certificates, which may not exist yet.
    let is_local = request.as_ref().is_some_and(Invocation::is_local);
    let options = args.options(!is_local && args.backup.is_none())?;
    if let Some(file) = &args.backup {
        uses_stream(file, io::stdin(), request.is_some())
            .map_err(|failure| UsageError(failure.to_string()))?;
    }
    let backup = args.backup.as_deref().map(Contents::open);
    let backup = backup.transpose().map_err(UsageError)?;

    let stdin = io::stdin();
    let stdout = io::stdout();
    let mut errors = io::stderr();
    let interactive = request.is_none() && stdin.is_terminal();
    let is_operator = interactive || request.as_ref().is_some_and(Invocation::is_administrative);
    let clerk = |options| match &backup {
        Some(backup) => Ok(backup.clerk(options)),
        None => args.clerk(options, is_operator),
    };
    let session_clerk = clerk(options.clone())?;

    let interrupt =
        Arc::new(if interactive { Interrupt::that_stays() } else { Interrupt::that_ends() });
    if let Err(error) = interrupt.handle(session_clerk.canceller()) {
        let text = format!("kvcli: Ctrl-C ends kvcli instead of cancelling a command: {error}");
        write_line(&mut errors, &text);
    }

    let is_human = stdout.is_terminal() && (interactive || request.is_some());
    let default = if is_human { Format::Table } else { Format::Raw };
    let format = args.output.unwrap_or(default);
    let mut session = Session::new(session_clerk, interrupt, format, args.timing);
    session.confirms = stdin.is_terminal() && backup.is_none();
    session.is_terminal = stdout.is_terminal();
    session.selected = args.db;
    session.password_file.clone_from(&args.password_file);
    session.backend = backup.clone().map_or(Backend::Tcp, Backend::Backup);

    if request.is_none()
        && let Err(failure) = session.log_in()
    {
        write_line(&mut errors, &format!("kvcli: {failure}"));
        return Ok(failure.code());
    }

    let mut out = BufWriter::new(Unbuffered(stdout));
    let code = match request {
        Some(request) => batch::invoke(&mut session, &request, &mut out, &mut errors),
        None if interactive => {
            let keys = clerk(shell::for_keys(options))?;
            shell::run(&mut session, keys, &mut out)
        }
        None => {
            let mut input = BufReader::with_capacity(1 << 16, stdin.lock());
            let stop = args.stop_on_error;
            batch::run(&mut session, &mut input, &mut out, &mut errors, stop)
        }
    };

    if args.stats {
        write_line(&mut errors, &session.stats());
    }
    Ok(code)
}

/// Standard output without its line buffer, which would make an export that is killed end with a
/// whole line.
struct Unbuffered(io::Stdout);

impl Write for Unbuffered {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(rustix::io::write(&self.0, bytes)?)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Args {
    /// Parses the command on the command line, if there is one.
    fn request(&self) -> Result<Option<Invocation>, UsageError> {
        // On Unix the encoded bytes are exactly those of the argument, even if they are not UTF-8.
        let words = self.command.iter();
        let words: Vec<_> = words.map(|word| Word::bare(word.as_encoded_bytes())).collect();
        Invocation::parse(&words)
    }

    /// Runs `kvcli bench`, with the options that follow the word `bench`.
    fn bench(&self) -> Result<u8, UsageError> {
        let args = bench::args::Args::try_parse_from(&self.command);
        let args = args.unwrap_or_else(|error| quote::for_clap(error).exit());
        if let Some(warning) = self.check_for_bench()? {
            warn(warning);
        }

        let options = self.options(true)?;
        let format = self.output.unwrap_or(Format::Table);
        let result = bench::run(&args, &self.servers()?, &options, format);
        Ok(result.unwrap_or_else(|failure| {
            tell(&format!("kvcli bench: {failure}"));
            failure.code()
        }))
    }

    /// Returns a warning if `bench` ignores one of the global options.
    fn check_for_bench(&self) -> Result<Option<&'static str>, UsageError> {
        if self.db.is_some_and(|number| number != 0) {
            return Err(UsageError("bench uses only database 0: omit --db".into()));
        }
        if self.backup.is_some() {
            let why = "bench cannot use a backup, and would write to the cluster: omit --backup";
            return Err(UsageError(why.into()));
        }
        let is_ignored = self.timing || self.stats || self.stop_on_error;
        Ok(is_ignored.then_some("--timing, --stats and --stop-on-error have no effect on bench"))
    }

    fn settings(&self) -> Settings {
        Settings {
            names: &OPTIONS,
            servers: self.cluster.clone(),
            cluster_name: self.cluster_name.clone(),
            timeout: self.timeout,
            tls_ca: self.tls_ca.clone(),
            tls_cert: self.tls_cert.clone(),
            tls_key: self.tls_key.clone(),
            user: self.user.clone(),
            password_file: self.password_file.clone(),
        }
    }

    /// The client's options, with credentials if it `connects` to a cluster.
    fn options(&self, connects: bool) -> Result<Options, UsageError> {
        if !connects {
            return Ok(self.settings().options());
        }
        let prompt = |name: &str| {
            login::ask(&format!("Password of {name}: ")).map_err(|failure| failure.to_string())
        };
        self.settings().options_with_credentials(prompt).map_err(UsageError)
    }

    fn servers(&self) -> Result<Vec<String>, UsageError> {
        self.settings().servers().map_err(UsageError)
    }

    fn clerk(&self, options: Options, is_operator: bool) -> Result<Clerk, UsageError> {
        let tcp = Tcp::new(options.cluster.clone())
            .speaking(options.tls.clone())
            .as_user(options.login.clone());
        let tcp = if is_operator { tcp.for_operator() } else { tcp };
        Clerk::over(Arc::new(tcp), self.servers()?, options)
            .map_err(|error| UsageError(format!("{error} (in --cluster or RAFTKV_CLUSTER)")))
    }
}

fn database_number(text: &str) -> Result<u8, String> {
    values::database(text.as_bytes())
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    fn parsed(words: &[&str]) -> Args {
        Args::try_parse_from([&["kvcli"], words].concat()).unwrap_or_else(|error| panic!("{error}"))
    }

    #[test]
    fn the_argument_definitions_are_consistent() {
        Args::command().debug_assert();
    }

    #[test]
    fn arguments_after_the_first_word_belong_to_the_command() {
        let args = parsed(&["-o", "json", "put", "k", "-v", "--output", "raw", "--", "-x"]);
        assert_eq!(args.output, Some(Format::Json));
        assert_eq!(args.command, ["put", "k", "-v", "--output", "raw", "--", "-x"]);
    }

    #[test]
    fn servers_are_separated_by_commas() {
        let args = parsed(&["--cluster", "a:1,b:2", "status"]);
        assert_eq!(args.cluster, ["a:1", "b:2"]);
    }

    #[test]
    fn unknown_flags_and_formats_are_refused() {
        for words in [&["--frob"][..], &["-o", "xml"], &["--timeout", "soon"]] {
            let error = Args::try_parse_from([&["kvcli"], words].concat()).unwrap_err();
            assert_eq!(error.exit_code(), i32::from(exit::USAGE), "{words:?}");
        }
    }
}
