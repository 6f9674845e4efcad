//! Finds the user who delays the others or holds their connections, and the limit that ends it.

use super::{Finding, Severity, finding};
use crate::cli::output::format::size;
use crate::load::report::{ClusterLoad, Row, User};
use crate::users::name::is_plain_name;
use crate::wire::client::Status;
use crate::wire::replica::gauge;

/// `doctor` reports a command that blocks others for this share of the time. At this share, the
/// command determines the other clients' 95th percentile.
const MIN_BLOCKING: f64 = 0.05;
/// Writes that take this share of the time are a flood, if somebody else waits.
const MIN_FLOOD: f64 = 0.1;
/// A user whose requests are quicker does not suffer.
const MIN_LATENCY_MS: f64 = 0.5;
/// The advised shares, in percent. Each is below the threshold of its finding. A blocking command
/// still blocks for as long, so its share is lower.
const FLOOD_SHARE: u8 = 5;
const BLOCKING_SHARE: u8 = 1;

const EFFECT: &str = "the cluster executes one write at a time, so other applications are slow";

pub(super) fn findings(load: &ClusterLoad) -> Vec<Finding> {
    // The figures outlast the removal or suspension of their user.
    let is_active = |row: &&Row<()>| {
        row.source.user.is_none()
            || load.user_of(&row.source).is_some_and(|user| !user.limits.is_suspended())
    };
    let blocking =
        load.commands.iter().filter(|row| row.figures.blocking >= MIN_BLOCKING && is_active(row));
    let findings = Vec::from_iter(blocking.map(|row| of_command(load, row)));
    // A blocking command is a flood too, and one remedy is enough.
    if findings.is_empty() { flood(load).into_iter().collect() } else { findings }
}

fn of_command(load: &ClusterLoad, row: &Row<()>) -> Finding {
    let source = &row.source;
    let is_script = ["eval", "fcall", "script"].iter().any(|name| source.command.starts_with(name));
    let mut advice = String::from(if is_script {
        "shorten the script, or lower --script-time-limit"
    } else {
        "see kvcli top for its keys, and let each request handle fewer elements"
    });
    // A share does not limit reads.
    if row.figures.write_time > row.figures.time / 2.0 {
        let user = load.user_of(source);
        let share = if has_share(user, BLOCKING_SHARE) { 0 } else { BLOCKING_SHARE };
        advice += &format!(". {}", remedy(user, &format!("--share {share}%")));
    }
    let what = format!(
        "{} makes other requests wait: its {} in database {} has held them for {:.0}% of the last \
         10 seconds",
        who(load, row),
        source.command,
        source.database,
        100.0 * row.figures.blocking
    );
    finding(Severity::Warning, what, EFFECT, advice)
}

/// Reports only the heaviest writer, because the next one may be its victim.
fn flood(load: &ClusterLoad) -> Option<Finding> {
    // Without users, the databases tell the applications apart.
    let application = |row: &Row<()>| row.source.user.clone().ok_or(row.source.database);
    let sum = |row: &Row<()>, figure: fn(&Row<()>) -> f64| -> f64 {
        load.users.iter().filter(|other| application(other) == application(row)).map(figure).sum()
    };
    let share = |row: &Row<()>| sum(row, |row| row.figures.write_time);
    let writers = load.commands.iter().filter(|row| row.figures.write_time > 0.0);
    // Of a user's equal rows, the first has its most expensive write.
    let row = writers.rev().max_by(|left, right| share(left).total_cmp(&share(right)))?;
    let user = load.user_of(&row.source);
    if share(row) < MIN_FLOOD || has_share(user, FLOOD_SHARE) {
        return None;
    }

    let victim = if row.source.user.is_some() {
        // A user whose share is used up waits for its own limit.
        let is_paused = |other: &User| {
            let own = load.users.iter().filter(|row| row.source.user.as_ref() == Some(&other.name));
            let percent = 100.0 * own.map(|row| row.figures.write_time).sum::<f64>();
            other.limits.share.is_some_and(|share| percent >= f64::from(share) / 2.0)
        };
        let culprit = &user?.name;
        let others =
            load.by_name.values().filter(|other| other.name != *culprit && !is_paused(other));
        let waits = others.filter_map(|other| Some((&other.name, other.latency_ms()?)));
        let (name, ms) = waits.max_by(|left, right| left.1.total_cmp(&right.1))?;
        (ms >= MIN_LATENCY_MS).then(|| format!("those of user {name} take {ms:.1} ms"))?
    } else {
        let other = load.users.iter().find(|other| application(other) != application(row))?;
        format!("database {} is in use too", other.source.database)
    };
    let what = format!(
        "{} makes other requests wait: its writes, mostly {} in database {}, take {:.0}% of the \
         time with {:.0} calls and {} a second, and {victim}",
        who(load, row),
        row.source.command,
        row.source.database,
        100.0 * share(row),
        sum(row, |row| row.figures.calls),
        size(sum(row, |row| row.figures.bytes) as u64),
    );
    Some(finding(Severity::Warning, what, EFFECT, remedy(user, &format!("--share {FLOOD_SHARE}%"))))
}

/// Reports a node that is nearly full, and a user who holds more than a quarter of its room.
pub(super) fn many_clients(status: &Status, load: Option<&ClusterLoad>) -> Option<Finding> {
    let (clients, limit) = (status.gauge(gauge::CLIENTS)?, status.gauge(gauge::MAX_CLIENTS)?);
    if clients < limit - limit / 10 {
        return None;
    }

    let mut what = format!("node {} has {clients} of at most {limit} clients", status.id);
    let mut advice =
        "look for clients that leak connections, or raise --max-clients and ulimit -n".to_string();
    let fair = limit.div_ceil(4);
    if let Some(load) = load
        && let Some((name, held)) = load.most_connected.get(&status.id)
        && u64::from(*held) > fair
    {
        what += &format!(", and user {name} holds {held}");
        let user = load.by_name.get(name);
        if user?.limits.connections.is_none_or(|most| u64::from(most) > fair) {
            advice += &format!(". {}", remedy(user, &format!("--connections {fair}")));
        }
    }
    Some(finding(Severity::Warning, what, "at the limit, it refuses new clients", advice))
}

fn who(load: &ClusterLoad, row: &Row<()>) -> String {
    match (&row.source.user, load.client_of(&row.source)) {
        (Some(user), Some(address)) => format!("user {user} at {address}"),
        (Some(user), None) => format!("user {user}"),
        (None, Some(address)) => format!("the client at {address}"),
        (None, None) => "a client".into(),
    }
}

fn has_share(user: Option<&User>, at_most: u8) -> bool {
    user.and_then(|user| user.limits.share).is_some_and(|share| share <= at_most)
}

/// Ends with the command, so that the rest of the line can be copied into a shell.
fn remedy(user: Option<&User>, option: &str) -> String {
    let Some(User { name, is_admin: false, .. }) = user else {
        return "Anonymous clients and administrators cannot be limited: stop the application, or \
                give it a user of its own (kvcli help user)"
            .into();
    };
    let word = if is_plain_name(name) {
        name.clone()
    } else {
        format!("'{}'", name.replace('\'', r"'\''"))
    };
    let purpose = if option == "--share 0%" {
        "Its share is limited already. To suspend the user if this finding stays"
    } else {
        "To limit the user"
    };
    let words = if name.starts_with('-') {
        format!("{option} -- {word}")
    } else {
        format!("{word} {option}")
    };
    format!("{purpose}, run: kvcli user limit {words}")
}

#[cfg(test)]
mod tests;
