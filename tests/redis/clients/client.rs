//! redis-rs at one node: URL WRITES

use redis::{Commands, pipe};

fn main() -> redis::RedisResult<()> {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let [url, writes] = &words[..] else {
        panic!("two words: URL WRITES");
    };
    let client = redis::Client::open(format!("{url}?protocol=resp3"))?;
    let mut client = client.get_connection()?;
    redis::cmd("FLUSHDB").exec(&mut client)?;
    let () = client.set_ex("colour", "green", 100)?;
    let found: Vec<Option<String>> = client.mget(&["colour", "missing"])?;
    assert_eq!(found, [Some("green".into()), None]);

    let mut pipeline = pipe();
    for number in 0..1000 {
        pipeline.set(format!("key{number}"), number).ignore();
    }
    pipeline.exec(&mut client)?;

    let (sum,): (i64,) = redis::transaction(&mut client, &["sum"], |client, pipe| {
        let present: Option<i64> = client.get("sum")?;
        let put = pipe.set("sum", present.unwrap_or(0) + 10).ignore();
        put.get("sum").query(client)
    })?;
    assert_eq!(sum, 10);

    println!("counting");
    for number in 1..=writes.parse::<i64>().expect("a number") {
        assert_eq!(client.incr::<_, _, i64>("count", 1)?, number);
    }
    println!("done");
    Ok(())
}
