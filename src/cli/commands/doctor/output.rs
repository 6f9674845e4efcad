//! Prints the findings, and chooses the exit code.

use serde_json::{Value, json};

use super::{Finding, Findings, Severity};
use crate::cli::error::exit;
use crate::cli::output::format::duration;
use crate::cli::output::{Forms, escape};
use crate::cli::parse::lexer;

impl Severity {
    fn name(self) -> &'static str {
        match self {
            Self::Bad => "bad",
            Self::Danger => "danger",
            Self::Warning => "warning",
        }
    }
}

impl Forms for Findings {
    fn code(&self) -> u8 {
        match self.0.first() {
            None => exit::DONE,
            Some(worst) if worst.severity == Severity::Bad => exit::UNAVAILABLE,
            Some(_) => exit::NO,
        }
    }

    fn raw(&self) -> Vec<String> {
        let line = |finding: &Finding| {
            let word = |text: &str| lexer::word(text.as_bytes()).into_owned();
            format!("{} {} {}", finding.severity.name(), word(&finding.what), word(&finding.advice))
        };
        if self.0.is_empty() { vec!["ok".into()] } else { self.0.iter().map(line).collect() }
    }

    fn json(&self) -> Value {
        let to_json = |finding: &Finding| {
            json!({
                "weight": finding.severity.name(), "what": finding.what, "meaning": finding.meaning,
                "advice": finding.advice,
            })
        };
        let mut all = json!({"findings": self.0.iter().map(to_json).collect::<Vec<_>>()});
        if let Some((node, window_ms)) = self.1 {
            all["archive"] = json!({"node": node, "window_ms": window_ms});
        }
        all
    }

    fn table(&self) -> String {
        let window = self.1.map_or(String::new(), |(node, ms)| {
            let time = duration(ms);
            format!("\n\nthe log archive of node {node} can restore any moment of the last {time}")
        });
        if self.0.is_empty() {
            return format!("all is well{window}");
        }

        let describe = |finding: &Finding| {
            let Finding { severity, what, meaning, advice } = finding;
            format!(
                "{}: {}\n  means: {meaning}\n  do: {advice}",
                severity.name(),
                escape::message(what)
            )
        };
        let all: Vec<_> = self.0.iter().map(describe).collect();
        all.join("\n\n") + &window
    }
}
