//! The command line of `kvcli`.

use std::ffi::OsString;
use std::io::{self, BufReader, BufWriter, IsTerminal};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;

use super::batch::{self, say};
use super::commands::backup::contents::Contents;
use super::commands::help;
use super::dispatch::{Session, exit};
use super::interrupt::Interrupt;
use super::login::Identity;
use super::parse::duration;
use super::parse::invocation::Invocation;
use super::parse::lexer::Word;
use super::parse::parser::{Command, Format, UsageError};
use super::{bench, shell};
use crate::client::{Clerk, Options};
use crate::tls::{Credentials, Settings};

/// Talk to a raftkv cluster. With a command, kvcli executes it. Without a command, kvcli opens a
/// shell, or executes the commands that come from a pipe or a file, one on each line.
#[derive(Debug, Parser)]
#[command(name = "kvcli", version, after_help = after_help())]
pub struct Args {
    /// The servers, separated by commas; one is enough, the others are learned from it
    #[arg(
        short,
        long,
        env = "RAFTKV_CLUSTER",
        value_name = "HOST:PORT,...",
        value_delimiter = ',',
        default_value = "127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003"
    )]
    cluster: Vec<String>,

    /// The name of the cluster that must answer; without a name, any cluster may
    #[arg(long, env = "RAFTKV_CLUSTER_NAME", value_name = "NAME")]
    cluster_name: Option<String>,

    /// Read from this file, which kvcli backup has made, instead of a cluster
    #[arg(long, value_name = "FILE")]
    backup: Option<PathBuf>,

    /// How long a command may take, retries and elections included: 500ms, 10s, 1.5s, 2m
    #[arg(
        short,
        long,
        env = "RAFTKV_TIMEOUT",
        value_name = "TIME",
        default_value = "10s",
        value_parser = timeout
    )]
    timeout: Duration,

    /// Speak TLS, and believe servers whose certificates this authority has signed (a PEM file)
    #[arg(long, env = "RAFTKV_TLS_CA", value_name = "FILE")]
    tls_ca: Option<PathBuf>,

    /// The certificate to show to servers that ask for one
    #[arg(long, env = "RAFTKV_TLS_CERT", value_name = "FILE", requires_all = ["tls_ca", "tls_key"])]
    tls_cert: Option<PathBuf>,

    /// The private key of that certificate
    #[arg(
        long,
        env = "RAFTKV_TLS_KEY",
        value_name = "FILE",
        requires = "tls_cert"
    )]
    tls_key: Option<PathBuf>,

    #[command(flatten)]
    identity: Identity,

    /// The form of the answers; by default table for a person at a terminal, else raw
    #[arg(short, long, value_enum, value_name = "FORMAT")]
    output: Option<Format>,

    /// Tell how long each answer took
    #[arg(long)]
    timing: bool,

    /// At the end, write to standard error how many requests the commands took: calls, attempts,
    /// retries, changes of leader
    #[arg(long)]
    stats: bool,

    /// When commands come from a pipe: stop at the first command that fails
    #[arg(long)]
    stop_on_error: bool,

    /// A command and its words; a word after -- is never an option
    #[arg(trailing_var_arg = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

fn after_help() -> String {
    format!(
        "\
Commands:
{}

kvcli help COMMAND explains one command. kvcli bench puts load on the cluster and measures it: see
kvcli bench --help. The words of a single command are taken as your shell passes them: the quotes
and \\xNN of kvcli work only in the shell of kvcli and in pipes. A value that no argument can
contain comes from a file or a pipe: kvcli put KEY --file PATH, with - for standard input.

In a pipe, the answer to each command is one line, (error) if the command failed; the reason goes to
standard error with the number of the line. The next commands are still executed, unless
--stop-on-error is given. Blank lines and lines that start with # are skipped.

Exit codes: 0 done; 1 the server said no (a missing key, cas with another value, a limit, a missing
right); 2 wrong usage; 3 not executed: no connection, no quorum or no room; 4 the outcome is
unknown; 130 Ctrl-C. In a pipe, the exit code is that of the first command that failed.",
        help::list()
    )
}

/// Runs `kvcli` with the arguments and the standard streams of the process.
pub fn main() -> ExitCode {
    ExitCode::from(run(&Args::parse()).unwrap_or_else(|error| {
        say(&mut io::stderr(), &format!("kvcli: {error}"));
        exit::USAGE
    }))
}

fn run(args: &Args) -> Result<u8, UsageError> {
    match &args.command[..] {
        [bench, ..] if bench == "bench" => return args.bench(),
        // `bench` has options of its own, so its help is made from these options, and not from the
        // catalogue of commands.
        [help, bench] if help == "help" && bench == "bench" => {
            bench::args::Args::parse_from(["bench", "--help"]);
        }
        _ => {}
    }
    let request = args.request()?;
    let options = args.options(request.as_ref().and_then(Invocation::command))?;
    let backup = args.backup.as_deref().map(Contents::open);
    let backup = backup.transpose().map_err(UsageError)?;
    let clerk = |options| match &backup {
        Some(backup) => Ok(backup.clerk(options)),
        None => args.clerk(options),
    };
    let session_clerk = clerk(options.clone())?;
    let (stdin, stdout, mut errors) = (io::stdin(), io::stdout(), io::stderr());
    let interactive = request.is_none() && stdin.is_terminal();
    let interrupt = Arc::new(match interactive {
        true => Interrupt::that_stays(),
        false => Interrupt::that_ends(),
    });
    if let Err(error) = interrupt.handle(session_clerk.canceller()) {
        let text = format!("kvcli: Ctrl-C ends kvcli instead of cancelling a command: {error}");
        say(&mut errors, &text);
    }
    let default = match stdout.is_terminal() && (interactive || request.is_some()) {
        true => Format::Table,
        false => Format::Raw,
    };
    let format = args.output.unwrap_or(default);
    let mut session = Session::new(session_clerk, interrupt, format, args.timing);
    session.confirms = stdin.is_terminal() && backup.is_none();
    if request.is_none()
        && let Err(failure) = session.log_in()
    {
        say(&mut errors, &format!("kvcli: {failure}"));
        return Ok(failure.code());
    }
    let mut out = BufWriter::new(&stdout);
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
        say(&mut errors, &session.stats());
    }
    Ok(code)
}

impl Args {
    /// The single command that the arguments contain; `None` if there is none.
    fn request(&self) -> Result<Option<Invocation>, UsageError> {
        // On Unix the encoded bytes are exactly those of the argument, even if they are not UTF-8.
        let words = self.command.iter();
        let words: Vec<_> = words
            .map(|word| Word::bare(word.as_encoded_bytes()))
            .collect();
        Invocation::parse(&words)
    }

    /// Runs `kvcli bench`, with the options that follow the word `bench`.
    fn bench(&self) -> Result<u8, UsageError> {
        let args = bench::args::Args::parse_from(&self.command);
        let options = self.options(None)?;
        let format = self.output.unwrap_or(Format::Table);
        let ended = bench::run(&args, &self.cluster, &options, format);
        Ok(ended.unwrap_or_else(|failure| {
            say(&mut io::stderr(), &format!("kvcli bench: {failure}"));
            failure.code()
        }))
    }

    /// The options of a Clerk for this single command, or without one for all that may come.
    fn options(&self, command: Option<&Command>) -> Result<Options, UsageError> {
        let mut options = Options {
            deadline: self.timeout,
            cluster: self.cluster_name.clone().unwrap_or_default(),
            ..Options::default()
        };
        let asks_nobody = matches!(command, Some(Command::Help(_) | Command::Tls(_)));
        // Who asks no node needs neither certificates, which may not be there yet, nor a password.
        if !asks_nobody && self.backup.is_none() {
            options.tls = self.tls()?;
            let login = self.identity.login(self.tls_cert.is_some());
            options.login = login.map_err(|failure| UsageError(failure.to_string()))?;
        }
        Ok(options)
    }

    /// With what the servers are called, if that is in TLS.
    fn tls(&self) -> Result<Option<Arc<Credentials>>, UsageError> {
        let credentials = self.tls_ca.clone().map(|authority| {
            Credentials::read(Settings {
                authority,
                own: self.tls_cert.clone().zip(self.tls_key.clone()),
                ..Settings::default()
            })
        });
        credentials.transpose().map_err(UsageError)
    }

    fn clerk(&self, options: Options) -> Result<Clerk, UsageError> {
        let servers = self.cluster.iter().map(|server| server.trim());
        Clerk::with_options(servers, options)
            .map_err(|error| UsageError(format!("{error} (in --cluster or RAFTKV_CLUSTER)")))
    }
}

/// Reads how long a command may take.
fn timeout(text: &str) -> Result<Duration, String> {
    /// Longer than anybody needs.
    const LONGEST: Duration = Duration::from_secs(24 * 3600);
    match duration::parse(text)? {
        timeout if timeout > LONGEST => Err("a timeout is at most 24h".into()),
        timeout => Ok(timeout),
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    fn parsed(words: &[&str]) -> Args {
        Args::try_parse_from([&["kvcli"], words].concat()).unwrap_or_else(|error| panic!("{error}"))
    }

    #[test]
    fn the_description_of_the_arguments_is_consistent() {
        Args::command().debug_assert();
    }

    #[test]
    fn a_timeout_is_a_day_at_the_most() {
        assert_eq!(timeout("24h"), Ok(Duration::from_secs(86_400)));
        assert!(timeout("25h").is_err());
    }

    #[test]
    fn everything_from_the_first_word_on_belongs_to_the_command() {
        let args = parsed(&[
            "-o", "json", "put", "k", "-v", "--output", "raw", "--", "-x",
        ]);
        assert_eq!(args.output, Some(Format::Json));
        assert_eq!(
            args.command,
            ["put", "k", "-v", "--output", "raw", "--", "-x"]
        );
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
