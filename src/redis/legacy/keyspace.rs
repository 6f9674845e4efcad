//! `SCAN`, `RANDOMKEY`, `DBSIZE` and `FLUSHDB`.

use std::sync::Arc;

use bytes::Bytes;

use super::fragment::{Translated, TxnFragment};
use crate::client::RequestKind;
use crate::frontend::forwarder::Outgoing;
use crate::kv::redis::cursor_of;
use crate::kv::redis::response::{End, JobResult};
use crate::kv::{Outcome, Page, Query, Reply, Scan, Step};
use crate::net::Replies;
use crate::redis::errors::unexpected_reply;
use crate::redis::router::Router;
use crate::redis::router::Task;
use crate::redis::time::random_number;
use crate::resp::glob::Pattern;
use crate::resp::number::integer_arg;
use crate::resp::{SYNTAX, Value};

/// How many keys one request reads.
const PAGE: u32 = 10_000;

pub fn flush_some(_: &[Bytes]) -> Translated {
    let step = Step::DeleteRange { start: Bytes::new(), end: None };
    TxnFragment::new(vec![step], |done| match done.next()? {
        Outcome::DeletedRange { more, .. } => Ok(Value::flag(more)),
        _ => Err(unexpected_reply("expected a delete result")),
    })
    .into()
}

/// Takes the reply to a query, and returns the command's reply or changes the query.
type Next = Box<dyn FnMut(Reply, &mut Query) -> Option<Value> + Send>;

/// Executes the task's first command if it is one of these. Otherwise returns the task.
pub fn run(router: &Arc<Router>, task: Task, replies: &mut Replies) -> Option<Task> {
    let is_pipeline = matches!(task.job.mode, crate::kv::redis::request::Mode::Pipeline);
    let Some(call) = task.job.calls().next().filter(|call| call.database == 0 && is_pipeline)
    else {
        return Some(task);
    };

    let start: Result<(Query, Next), Value> = match &call.words[0].to_ascii_lowercase()[..] {
        b"dbsize" => Ok((
            Query::Size,
            Box::new(|reply, _| match reply {
                Reply::Size { keys, .. } => Some(Value::Int(keys as i64)),
                _ => Some(unexpected_reply("expected a size")),
            }),
        )),
        b"randomkey" => Ok(random()),
        b"scanfrom" => scan(&call.words),
        _ => return Some(task),
    };

    match start {
        Ok((query, next)) => repeat(router.clone(), task, query, next),
        Err(error) => router.deliver(task, JobResult::of(0, vec![error], End::Stopped), replies),
    }
    None
}

fn repeat(router: Arc<Router>, task: Task, mut query: Query, mut next: Next) {
    let shared = router.clone();
    let request = Outgoing::Native(RequestKind::Read(query.clone()));
    router.forwarder.request(task.principal, request, move |answer, replies| {
        match answer.map(|reply| next(reply, &mut query)) {
            Ok(Some(reply)) => {
                shared.deliver(task, JobResult::of(0, vec![reply], End::Stopped), replies)
            }
            Ok(None) => repeat(shared, task, query, next),
            Err(error) => shared.refused(task, &error, replies),
        }
    });
}

/// `on_page` returns the reply, or changes the scan.
fn paged(
    scan: Scan,
    mut on_page: impl FnMut(Page, &mut Scan) -> Option<Value> + Send + 'static,
) -> (Query, Next) {
    let next = move |reply, query: &mut Query| match (reply, query) {
        (Reply::Page(page), Query::Scan(scan)) => on_page(page, scan),
        _ => Some(unexpected_reply("expected a page")),
    };
    (Query::Scan(scan.keys_only()), Box::new(next))
}

/// Picks a key uniformly by reservoir sampling.
fn random() -> (Query, Next) {
    let mut seen = 0;
    let mut chosen = Value::Null;
    paged(Scan::all().with_limit(PAGE), move |page, scan| {
        seen += page.items.len() as u64;
        if let Some(item) = page.items.get((random_number() % seen.max(1)) as usize) {
            chosen = Value::Bulk(item.key.clone());
        }
        scan.start = page.next.clone().unwrap_or_default();
        page.next.is_none().then(|| chosen.clone())
    })
}

/// `SCANFROM key cursor [option ...]`. Without the key, it looks for the cursor's from the start,
/// and restarts the scan if that key is gone.
fn scan(words: &[Bytes]) -> Result<(Query, Next), Value> {
    let cursor = str::from_utf8(&words[2]).ok().and_then(|text| text.parse::<u64>().ok());
    let cursor = cursor.ok_or(Value::error("ERR invalid cursor"))?;

    let mut pattern = &b"*"[..];
    let mut count = 10;
    let mut is_string = true;
    for option in words[3..].chunks(2) {
        match (&option[0].to_ascii_uppercase()[..], option.get(1)) {
            (b"MATCH", Some(value)) => pattern = value,
            (b"COUNT", Some(value)) if integer_arg(value)? > 0 => {
                count = integer_arg(value)?.min(PAGE.into()) as u32
            }
            (b"TYPE", Some(value)) => is_string = value.eq_ignore_ascii_case(b"string"),
            _ => return Err(Value::error(SYNTAX)),
        }
    }

    let pattern = Pattern::new(pattern)?;
    let (first, end) = pattern.range();
    let mut sought = (cursor != 0 && words[1].is_empty()).then_some(cursor % (1 << 43));
    let scan = Scan::range(first.clone().max(words[1].clone()), end)
        .with_limit(sought.map_or(count, |_| PAGE));

    Ok(paged(scan, move |page, scan| {
        let mut keys = page.items.into_iter().map(|item| item.key);
        if let Some(hash) = sought {
            let found = keys.find(|key| cursor_of(key) == hash);
            if found.is_some() || page.next.is_none() {
                sought = None;
                scan.limit = count;
            }
            scan.start = found.or(page.next).unwrap_or(first.clone());
            return None;
        }

        let found = keys.filter(|key| is_string && pattern.matches(key)).map(Value::Bulk);
        let cursor = Value::text(page.next.as_deref().map_or(0, cursor_of).to_string());
        let reply = Value::Array(vec![cursor, Value::Array(found.collect())]);
        Some(Value::Array(vec![reply, page.next.map_or(Value::Null, Value::Bulk)]))
    }))
}
