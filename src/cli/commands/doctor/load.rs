//! Finds expensive commands for which other requests wait. Many cheap ones are no finding.

use super::{Finding, Severity, finding};
use crate::load::report::{ClusterLoad, Row};

/// `doctor` reports a command that blocks others for this share of the time. At this share, the
/// command determines the other clients' 95th percentile.
const MIN_BLOCKING: f64 = 0.05;

pub(super) fn findings(load: &ClusterLoad) -> Vec<Finding> {
    let blocking = load.commands.iter().filter(|row| row.figures.blocking >= MIN_BLOCKING);
    blocking.map(|row| of_command(load, row)).collect()
}

fn of_command(load: &ClusterLoad, row: &Row<()>) -> Finding {
    let source = &row.source;
    let who = match (&source.user, load.client_of(source)) {
        (Some(user), Some(address)) => format!("user {user} at {address}"),
        (Some(user), None) => format!("user {user}"),
        (None, Some(address)) => format!("the client at {address}"),
        (None, None) => "a client".into(),
    };
    let is_script = ["eval", "fcall", "script"].iter().any(|name| source.command.starts_with(name));
    finding(
        Severity::Warning,
        format!(
            "{who} makes other requests wait: its {} in database {} has held them for {:.0}% of \
             the last 10 seconds",
            source.command,
            source.database,
            100.0 * row.figures.blocking
        ),
        "the cluster executes one write at a time, so every application's writes are slow",
        if is_script {
            "see kvcli top, and shorten the script. To stop it early, lower --script-time-limit"
        } else {
            "see kvcli top for its keys, and let each request handle fewer elements"
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::Figures;
    use crate::load::report::Source;

    fn found(command: &str, blocking: f64) -> Vec<Finding> {
        let source = Source { user: None, database: 0, command: command.into() };
        let figures = Figures { blocking, time: 1.0, ..Figures::default() };
        let commands = vec![Row { source, of: (), figures }];
        findings(&ClusterLoad { commands, ..ClusterLoad::of([]) })
    }

    #[test]
    fn a_command_is_reported_once_it_keeps_others_waiting_for_5_percent_of_the_time() {
        assert_eq!([0.0, 0.049, 0.05, 0.051].map(|share| found("keys", share).len()), [0, 0, 1, 1]);
    }

    #[test]
    fn the_time_limit_of_scripts_is_advised_only_for_a_script() {
        for (command, is_script) in [
            ("eval", true),
            ("evalsha", true),
            ("fcall_ro", true),
            ("keys", false),
            ("scan", false),
        ] {
            let advice = &found(command, 1.0)[0].advice;
            assert_eq!(advice.contains("--script-time-limit"), is_script, "{command}");
        }
    }
}
