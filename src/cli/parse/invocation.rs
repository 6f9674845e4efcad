//! A parsed command line.
//!
//! [`Command`] is a released exhaustive enum and cannot grow, so later commands are variants here.

use super::lexer::{self, Word};
use super::parser;
use super::request::{Command, Format, Request};
use super::spec::Arguments;
use crate::cli::commands::{catalog, quota, verify};
use crate::cli::error::UsageError;
use crate::kv::Quota;

/// Any command of kvcli, with its output format.
pub enum Invocation {
    Request(Request),
    Verify(Option<Format>),
    Quota(Option<Quota>, Option<Format>),
}

impl Invocation {
    /// Parses the words of a command; `None` if there are none.
    pub fn parse(words: &[Word]) -> Result<Option<Self>, UsageError> {
        let Some(first) = words.first() else {
            return Ok(None);
        };
        let request = parser::parse(words)?;
        let name = catalog::find(&first.bytes).map(|spec| spec.name);
        Ok(Some(match request.command {
            Command::Doctor if name == Some(verify::SPEC.name) => Self::Verify(request.format),
            Command::Doctor if name == Some(quota::SPEC.name) => {
                let arguments = Arguments::collect(&quota::SPEC, &words[1..]);
                let setting = arguments.and_then(|mut it| quota::setting(&mut it));
                Self::Quota(setting.map_err(UsageError)?, request.format)
            }
            _ => Self::Request(request),
        }))
    }

    /// Parses a line; `None` if it is blank or a comment.
    pub fn parse_line(line: &[u8]) -> Result<Option<Self>, UsageError> {
        Self::parse(&lexer::split(line).map_err(|error| UsageError(error.to_string()))?)
    }

    pub fn command(&self) -> Option<&Command> {
        match self {
            Self::Request(request) => Some(&request.command),
            Self::Verify(_) | Self::Quota(..) => None,
        }
    }

    pub fn format(&self) -> Option<Format> {
        match self {
            Self::Request(request) => request.format,
            Self::Verify(format) | Self::Quota(_, format) => *format,
        }
    }
}
