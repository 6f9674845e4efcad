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
        let line = |it: &Finding| {
            let word = |text: &str| lexer::word(text.as_bytes()).into_owned();
            format!("{} {} {}", it.severity.name(), word(&it.what), word(&it.advice))
        };
        if self.0.is_empty() { vec!["ok".into()] } else { self.0.iter().map(line).collect() }
    }

    fn json(&self) -> Value {
        let one = |it: &Finding| {
            json!({
                "weight": it.severity.name(), "what": it.what, "meaning": it.meaning,
                "advice": it.advice,
            })
        };
        let mut all = json!({"findings": self.0.iter().map(one).collect::<Vec<_>>()});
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
        let one = |it: &Finding| {
            let Finding { severity, what, meaning, advice } = it;
            format!(
                "{}: {}\n  means: {meaning}\n  do: {advice}",
                severity.name(),
                escape::message(what)
            )
        };
        let all: Vec<_> = self.0.iter().map(one).collect();
        all.join("\n\n") + &window
    }
}
