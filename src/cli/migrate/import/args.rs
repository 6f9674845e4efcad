//! The arguments of `kvcli import`.

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;

use crate::cli::migrate::etcd;
use crate::cli::migrate::follow::Until;
use crate::cli::migrate::{path, redis};
use crate::cli::parse::request::Command;
use crate::cli::parse::spec::{Arguments, Operand, Opt, Spec};
use crate::cli::parse::values::database;
use crate::tls::Settings;
use crate::util::input;

pub const SPEC: Spec = Spec {
    name: "import",
    usage: "import FILE | import - | import URL",
    summary: "load keys from a file, Redis or etcd",
    details: "FILE, or standard input, is an RDB file, or the output of kvcli export or etcdctl \
              get -w json. redis://[USER:PASSWORD@]HOST[:PORT][/DB] copies one database of a \
              running Redis, with all types and TTLs. etcd://[USER:PASSWORD@]HOST[:PORT] copies \
              one revision of a running etcd with its leases, and continues above that revision. \
              REDISCLI_AUTH or ETCDCTL_PASSWORD may hold the password. Keys keep their database \
              number. Existing keys are overwritten, so an interrupted import is safe to repeat; \
              with --follow, check the source and empty the target database first. --follow ends \
              by comparing both sides. A difference, or a skipped key or line, gives exit code 1. \
              Keys that have expired by the cluster's clock are left out. If the keys exceed the \
              memory quota, nothing is written.",
    examples: &["import keys.jsonl", "import redis://db1 --follow"],
    options: &[
        Opt::taking("--prefix", "P", "only keys with this prefix"),
        Opt::taking("--db", "N", "write all keys to this database"),
        Opt::flag("--dry-run", "check keys and rights, but write nothing"),
        Opt::flag("--follow", "keep up with a URL until Ctrl-C"),
        Opt::taking("--until-idle", "TIME", "stop following after this long without a change"),
        Opt::taking("--leased-ttl", "TIME", "import leased keys, with this TTL"),
        Opt::flag("--remaining-ttls", "keys get the TTL they had left, even if expired"),
        Opt::flag("--empty-values", "accept etcd output without any value"),
        Opt::taking("--redis-ca", "FILE", "the CA certificate for rediss://"),
        Opt::taking("--redis-cert", "FILE", "a client certificate for rediss://"),
        Opt::taking("--redis-key", "FILE", "its private key"),
        Opt::taking("--etcd-ca", "FILE", "the CA certificate for etcds://"),
        Opt::taking("--etcd-cert", "FILE", "a client certificate for etcds://"),
        Opt::taking("--etcd-key", "FILE", "its private key"),
    ],
    operands: &[Operand::Value],
    required: 1,
    build: |arguments| Args::parse(arguments).map(Command::Import),
    ..Spec::BASE
};

#[cfg_attr(test, derive(Debug, PartialEq))]
pub struct Args {
    pub(super) source: Source,
    pub prefix: Bytes,
    pub(super) database: Option<u8>,
    pub(super) is_dry_run: bool,
    pub(super) leased_ttl: Option<Duration>,
    pub(super) keeps_ttls: bool,
    pub(super) allows_empty_values: bool,
    pub(super) follow: Option<Until>,
}

#[cfg_attr(test, derive(Debug, PartialEq))]
pub(super) enum Source {
    /// `None`: standard input.
    File(Option<PathBuf>),
    Redis(redis::Url),
    Etcd(etcd::client::Url),
}

impl Source {
    fn parse(arguments: &mut Arguments) -> Result<Self, String> {
        let word = arguments.required("FILE")?;
        let redis_tls = tls(arguments, "redis")?;
        let etcd_tls = tls(arguments, "etcd")?;

        let url = str::from_utf8(&word).ok().filter(|text| text.contains("://"));
        let is_etcd =
            url.is_some_and(|url| url.starts_with("etcd://") || url.starts_with("etcds://"));
        if redis_tls.is_some() && (is_etcd || url.is_none()) {
            return Err("--redis-ca is for rediss:// only".into());
        }

        Ok(match url {
            Some(url) if is_etcd => Self::Etcd(etcd::client::Url::parse(url, etcd_tls)?),
            _ if etcd_tls.is_some() => return Err("--etcd-ca is for etcds:// only".into()),
            Some(url) => Self::Redis(redis::Url::parse(url, redis_tls)?),
            None => Self::File(path(&word)),
        })
    }
}

/// The options `--SERVER-ca`, `--SERVER-cert` and `--SERVER-key`.
fn tls(arguments: &mut Arguments, server: &str) -> Result<Option<Settings>, String> {
    let files = ["ca", "cert", "key"].map(|file| arguments.take(&format!("--{server}-{file}")));
    let (authority, own) = match files.map(|file| file.and_then(|word| path(&word))) {
        [None, None, None] => return Ok(None),
        [Some(ca), None, None] => (ca, None),
        [Some(ca), Some(certificate), Some(key)] => (ca, Some((certificate, key))),
        _ => {
            return Err(format!(
                "give --{server}-ca alone, or with --{server}-cert and --{server}-key"
            ));
        }
    };
    Ok(Some(Settings { authority, own, ..Settings::default() }))
}

impl Args {
    pub fn parse(arguments: &mut Arguments) -> Result<Self, String> {
        let source = Source::parse(arguments)?;

        let mut time = |option: &str| {
            let parse = |text: Bytes| {
                let time = input::duration(&String::from_utf8_lossy(&text), Duration::from_secs(1));
                let time = time.filter(|time| !time.is_zero());
                time.ok_or(format!("{option} must be a time such as 30s or 1h"))
            };
            arguments.take(option).map(parse).transpose()
        };
        let leased_ttl = time("--leased-ttl")?;
        let idle = time("--until-idle")?;

        let prefix = arguments.take("--prefix");
        if prefix.as_ref().is_some_and(Bytes::is_empty) {
            return Err("the prefix is empty. To import all keys, leave out --prefix".into());
        }

        let args = Self {
            source,
            prefix: prefix.unwrap_or_default(),
            database: arguments.take("--db").map(|word| database(&word)).transpose()?,
            is_dry_run: arguments.flag("--dry-run"),
            leased_ttl,
            keeps_ttls: arguments.flag("--remaining-ttls"),
            allows_empty_values: arguments.flag("--empty-values"),
            follow: arguments.flag("--follow").then_some(Until { idle }),
        };

        match (&args.source, args.follow) {
            (_, None) if idle.is_some() => Err("--until-idle needs --follow".into()),
            (Source::Redis(_), _) if leased_ttl.is_some() => {
                Err("Redis has no leases: leave out --leased-ttl".into())
            }
            (Source::Redis(_) | Source::Etcd(_), _) if args.allows_empty_values => {
                Err("--empty-values is for the output of etcdctl: leave it out".into())
            }
            (Source::Redis(_) | Source::Etcd(_), _) if args.keeps_ttls => {
                Err("--remaining-ttls is for a file: leave it out".into())
            }
            (_, None) => Ok(args),
            (Source::File(_), _) => Err("--follow needs the URL of a running server".into()),
            (Source::Redis(_), _) if !args.prefix.is_empty() => Err(
                "--follow takes no --prefix for Redis, whose commands can name keys of any prefix"
                    .into(),
            ),
            (Source::Etcd(_), _) if args.database.is_some_and(|number| number != 0) => {
                Err("--follow copies etcd only to database 0, where etcd's clients look".into())
            }
            _ => Ok(args),
        }
    }
}
