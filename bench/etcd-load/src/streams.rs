//! Leases and watches: etcd answers them over streams, on which several messages go each way.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use http::uri::PathAndQuery;
use prost::Message as _;
use tokio::sync::mpsc::{Sender, channel};
use tokio_stream::wrappers::ReceiverStream;
use tonic::client::Grpc;
use tonic::{Request, Streaming};
use tonic_prost::ProstCodec;

use crate::Failure;
use crate::etcd::{self, Answer, Lease, Line, Message};
use crate::plan::Plan;
use crate::tally::Tally;

/// How long leases last, in seconds: longer than any measurement.
const TTL: i64 = 3600;
/// How long nothing happens between two puts that are watched, so that all wait for the second one.
const PAUSE: Duration = Duration::from_millis(2);
/// The key that is watched, by its number.
const WATCHED: u64 = 0;

/// Grants leases with the ids from 1 to `count`. Those that are there already stay.
pub async fn grant(line: &Line, count: i64) -> Result<(), Failure> {
    for id in 1..=count {
        let mut grpc = Grpc::new(line.channel().await.0);
        grpc.ready().await?;
        let request = Request::new(Lease { first: TTL, second: id });
        let path = PathAndQuery::from_static("/etcdserverpb.Lease/LeaseGrant");
        let codec = ProstCodec::<Lease, Answer>::default();
        match grpc.unary(request, path, codec).await {
            Err(status) if status.code() != tonic::Code::FailedPrecondition => {
                return Err(status.into());
            }
            _ => {}
        }
    }
    Ok(())
}

/// A stream of which the first message is sent already: etcd does not answer before.
async fn open<M: prost::Message + Default + 'static>(
    line: &Line,
    path: &'static str,
    first: M,
) -> Result<(Sender<M>, Streaming<Answer>), Failure> {
    let (sender, messages) = channel(1);
    sender.try_send(first)?;
    let mut grpc = Grpc::new(line.channel().await.0);
    grpc.ready().await?;
    let request = Request::new(ReceiverStream::new(messages));
    let codec = ProstCodec::<M, Answer>::default();
    let path = PathAndQuery::from_static(path);
    let answers = grpc.streaming(request, path, codec).await?;
    Ok((sender, answers.into_inner()))
}

async fn answer(answers: &mut Streaming<Answer>) -> Result<(), Failure> {
    let answer = answers.message().await?;
    answer.map(|_| ()).ok_or_else(|| "etcd has ended a stream".into())
}

/// One client: renews its lease again and again until the time is up.
pub async fn renew(client: usize, line: &Line, tally: &RefCell<Tally>) -> Result<(), Failure> {
    let lease = || Lease { first: client as i64 + 1, second: 0 };
    let path = "/etcdserverpb.Lease/LeaseKeepAlive";
    let (sender, mut answers) = open(line, path, lease()).await?;
    answer(&mut answers).await?;
    loop {
        let Some((_, begun)) = tally.borrow_mut().next(Instant::now()) else {
            return Ok(());
        };
        sender.send(lease()).await?;
        answer(&mut answers).await?;
        tally.borrow_mut().ended(client, begun, Instant::now(), true);
    }
}

/// Watches the key [`WATCHED`]. Each answer of the returned stream is the event of one put.
async fn open_watch(line: &Line) -> Result<(Sender<Message>, Streaming<Answer>), Failure> {
    let key = format!("b{WATCHED:015}").into();
    let create = Message { key, ..Message::default() };
    let create = Message { key: create.encode_to_vec().into(), ..Message::default() };
    let (sender, mut answers) = open(line, "/etcdserverpb.Watch/Watch", create).await?;
    // The first answer confirms the watch.
    answer(&mut answers).await?;
    Ok((sender, answers))
}

async fn put(plan: &Plan, line: &Line, key: u64) -> Result<(), Failure> {
    let (channel, _) = line.channel().await;
    let put = line.call(channel, etcd::Request::new(plan, key));
    put.await.map_err(|_| "etcd does not take a put".into())
}

/// Puts two keys in a row and waits for the event of the second, until the time is up. Measures
/// the time from sending the first put.
pub async fn await_events(plan: &Rc<Plan>, line: &Line) -> Result<String, Failure> {
    let (_sender, mut events) = open_watch(line).await?;
    let mut tally = Tally::new(Rc::clone(plan), Instant::now())?;
    while let Some((_, begun)) = tally.next(Instant::now()) {
        put(plan, line, WATCHED + 1).await?;
        put(plan, line, WATCHED).await?;
        answer(&mut events).await?;
        tally.ended(0, begun, Instant::now(), true);
    }
    Ok(tally.report(Instant::now()))
}

/// Has all clients watch one key, and puts it again once all have been notified. Measures
/// the time from sending the put to each notification. Counting from its reply would favour a
/// server that replies late.
pub async fn watch(plan: &Rc<Plan>, lines: &[Rc<Line>]) -> Result<String, Failure> {
    let (tell, mut told) = channel(plan.clients);
    let mut open_streams = Vec::new();
    for client in 0..plan.clients {
        let (sender, mut answers) = open_watch(&lines[client % lines.len()]).await?;
        open_streams.push(sender);
        let tell = tell.clone();
        tokio::task::spawn_local(async move {
            while answer(&mut answers).await.is_ok()
                && tell.send((client, Instant::now())).await.is_ok()
            {}
        });
    }
    let mut tally = Tally::new(Rc::clone(plan), Instant::now())?;
    while tally.next(Instant::now()).is_some() {
        tokio::time::sleep(PAUSE).await;
        let sent = Instant::now();
        put(plan, &lines[0], WATCHED).await?;
        for _ in 0..plan.clients {
            let (client, at) = told.recv().await.ok_or("nobody watches any more")?;
            tally.ended(client, sent, at, true);
        }
    }
    Ok(tally.report(Instant::now()))
}
