//! Uses the `etcd-client` crate: etcd-rust-client URL [USER PASSWORD]
//!
//! The user must have write permission on `rust/`, and no other.

use etcd_client::{
    Client, Compare, CompareOp, ConnectOptions, Error, EventType, GetOptions, LockOptions,
    PutOptions, ResponseHeader, Txn, TxnOp, WatchOptions,
};

const TTL: i64 = 3600;

fn revision(header: Option<&ResponseHeader>) -> i64 {
    header.expect("every response has a header").revision()
}

fn assert_refused<T>(result: Result<T, Error>, message: &str) {
    match result.err() {
        Some(Error::GRpcStatus(status)) => assert_eq!(status.message(), message),
        other => panic!("got {other:?}, expected {message:?}"),
    }
}

async fn values(client: &mut Client, key: &str, options: GetOptions) -> Result<String, Error> {
    let response = client.get(key, Some(options)).await?;
    response.kvs().iter().map(|kv| kv.value_str()).collect()
}

async fn log_in(url: &str, user: &str, password: &str) -> Result<Client, Error> {
    let connect = |password| {
        let options = ConnectOptions::new().with_user(user, password);
        Client::connect([url], Some(options))
    };
    assert_refused(
        connect("wrong").await,
        "etcdserver: authentication failed, invalid user ID or password",
    );
    let mut client = connect(password).await?;
    assert_refused(client.put("other", "", None).await, "etcdserver: permission denied");
    Ok(client)
}

async fn keys_and_leases(client: &mut Client) -> Result<(), Error> {
    let first = revision(client.put("rust/key/a", "1", None).await?.header());
    let options = WatchOptions::new().with_prefix().with_prev_key();
    let mut watch = client.watch("rust/key/", Some(options.with_start_revision(first))).await?;
    for (value, succeeds) in [("2", true), ("3", false)] {
        let replace = Txn::new()
            .when([Compare::value("rust/key/a", CompareOp::Equal, "1")])
            .and_then([TxnOp::put("rust/key/a", value, None)]);
        assert_eq!(client.txn(replace).await?.succeeded(), succeeds);
    }
    let past = GetOptions::new().with_revision(first);
    assert_eq!(values(client, "rust/key/a", past).await?, "1");

    let lease = client.lease_grant(TTL, None).await?.id();
    let leased = PutOptions::new().with_lease(lease);
    client.put("rust/key/b", "4", Some(leased)).await?;
    let (mut keeper, mut renewals) = client.lease_keep_alive(lease).await?;
    for _ in 0..2 {
        keeper.keep_alive().await?;
        let renewal = renewals.message().await?.expect("the stream stays open");
        assert_eq!((renewal.id(), renewal.ttl()), (lease, TTL));
    }
    let prefix = GetOptions::new().with_prefix();
    assert_eq!(values(client, "rust/key/", prefix.clone()).await?, "24");
    client.lease_revoke(lease).await?;
    assert_eq!(values(client, "rust/key/", prefix).await?, "2");

    let expected = [
        (EventType::Put, "1", None),
        (EventType::Put, "2", Some("1")),
        (EventType::Put, "4", None),
        (EventType::Delete, "", Some("4")),
    ];
    let mut events = Vec::new();
    while events.len() < expected.len() {
        let response = watch.message().await?.expect("the stream stays open");
        assert!(!response.canceled(), "{response:?}");
        events.extend_from_slice(response.events());
    }
    let mut seen = Vec::new();
    for event in &events {
        let value = event.kv().expect("every event has a key").value_str()?;
        let previous = event.prev_kv().map(|kv| kv.value_str()).transpose()?;
        seen.push((event.event_type(), value, previous));
    }
    assert_eq!(seen, expected);
    Ok(())
}

/// Appends to a value ten times under a lock. A lost update shows in the value's length.
async fn append(mut client: Client) -> Result<(), Error> {
    let lease = client.lease_grant(TTL, None).await?.id();
    for _ in 0..10 {
        let options = LockOptions::new().with_lease(lease);
        let held = client.lock("rust/lock", Some(options)).await?;
        let value = values(&mut client, "rust/count", GetOptions::new()).await?;
        client.put("rust/count", value + "x", None).await?;
        client.unlock(held.key()).await?;
    }
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let mut client = match arguments.as_slice() {
        [url] => Client::connect([url], None).await?,
        [url, user, password] => log_in(url, user, password).await?,
        _ => panic!("usage: etcd-rust-client URL [USER PASSWORD]"),
    };
    keys_and_leases(&mut client).await?;
    tokio::try_join!(append(client.clone()), append(client.clone()))?;
    let count = values(&mut client, "rust/count", GetOptions::new()).await?;
    assert_eq!(count.len(), 20);
    println!("done");
    Ok(())
}
