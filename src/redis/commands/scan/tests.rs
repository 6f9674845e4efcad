use super::*;
use crate::client::RequestKind;
use crate::kv::{Expiry, Item, Query, Transacted, Versioned};
use crate::redis::commands::keyspace::random;

const ANN: Principal = Principal::NodeFor(1);

fn place(key: impl Into<Bytes>, rank: u64) -> Place {
    let key = key.into();
    Place { key, rank }
}

#[test]
fn a_cursor_leads_to_its_key_until_it_is_forgotten() {
    let cursors = Cursors::default();
    let first = cursors.issue(ANN, place("a", 0));
    let second = cursors.issue(ANN, place("b", u64::MAX));
    assert_eq!(first, cursor_at(&place("a", 0)), "as at every node");
    assert!(first != second && first > 0 && second < 1 << BITS);
    assert_eq!(cursors.place(ANN, first), Some(place("a", 0)));
    assert_eq!(
        cursors.place(Principal::NodeFor(2), first),
        None,
        "it is hers"
    );
    assert_eq!(cursors.place(ANN, second), Some(place("b", u64::MAX)));
    assert_eq!(cursors.place(ANN, 0), None);
    for number in 0..70 {
        let mut key = vec![b'k'; 64 << 10];
        key[0] = number;
        cursors.issue(ANN, place(key.clone(), 0));
        cursors.issue(ANN, place(key, 0));
    }
    assert_eq!(cursors.place(ANN, first), None);
    let state = cursors.state.lock();
    let bytes: usize = state.keys.values().map(|place| place.key.len()).sum();
    assert_eq!((state.bytes, state.order.len()), (bytes, state.keys.len()));
    assert!(bytes <= MAX_CURSORS.0 && bytes > MAX_CURSORS.0 / 2);
}

fn key(number: u64) -> Bytes {
    format!("{number:08}").into()
}

/// A leader whose keys are consecutive numbers, and which counts how many it returns.
struct Leader {
    numbers: Range<u64>,
    can_seek: bool,
    read: u64,
}

impl Leader {
    fn new(numbers: Range<u64>, can_seek: bool) -> Self {
        let read = 0;
        Self {
            numbers,
            can_seek,
            read,
        }
    }

    fn page(&mut self, from: u64, limit: u32) -> (impl Iterator<Item = Bytes>, Option<Bytes>) {
        let to = self.numbers.end.min(from + u64::from(limit));
        self.read += to.saturating_sub(from);
        (
            (from..to).map(key),
            (to < self.numbers.end).then(|| key(to)),
        )
    }

    fn seek(&mut self, seek: &Seek) -> Result<Reply, Error> {
        if !self.can_seek {
            let (server, reason) = ("old".into(), "unknown query".into());
            return Err(Error::No { server, reason });
        }
        let count = self.numbers.end - self.numbers.start;
        let skip = if seek.wraps {
            seek.skip % count
        } else {
            seek.skip
        };
        let (keys, next) = self.page(self.numbers.start + skip, seek.limit);
        let value = Bytes::new;
        let items = keys
            .map(|key| Item {
                key,
                value: value(),
            })
            .collect();
        Ok(Reply::Page(Page { items, next }))
    }

    fn range(&mut self, step: &Step) -> Reply {
        let Step::Range { start, limit, .. } = step else {
            panic!("{step:?}");
        };
        let from = str::from_utf8(start)
            .unwrap()
            .parse()
            .unwrap_or(self.numbers.start);
        let record = Versioned {
            value: Bytes::new(),
            version: 1,
            created: 1,
            modified: 1,
            expiry: Expiry::Never,
        };
        let (keys, next) = self.page(from, *limit);
        let records = keys.map(|key| (key, record.clone())).collect();
        Reply::Transacted(Transacted {
            revision: 1,
            held: true,
            outcomes: vec![Outcome::Records { records, next }],
        })
    }

    fn run(&mut self, plan: Plan) -> Value {
        let (Plan::Operation(mut operation), mut answer) = (plan, None) else {
            panic!("expected an operation");
        };
        loop {
            answer = Some(match operation.next(answer) {
                Round::Reply(mut values) => return values.remove(0),
                Round::Seek(seek) => self.seek(&seek),
                Round::Request(RequestKind::Read(Query::Transact(read))) => {
                    Ok(self.range(&read.then[0]))
                }
                _ => panic!("expected a read"),
            });
        }
    }

    /// Asserts that an uncached cursor resumes at `expected`, and yields one with the true rank.
    #[track_caller]
    fn assert_resumes(&mut self, cursor: &Place, expected: u64) {
        let args = ["SCAN", &cursor_at(cursor).to_string(), "COUNT", "1"];
        let args = args.map(|arg| Bytes::from(arg.to_string()));
        let next = place(key(expected + 1), expected + 1 - self.numbers.start);
        let reply = vec![
            Value::text(cursor_at(&next).to_string()),
            Value::Array(vec![Value::Bulk(key(expected))]),
        ];
        assert_eq!(
            self.run(scan(&Arc::default(), ANN, &args)),
            Value::Array(reply)
        );
    }
}

#[test]
fn an_uncached_cursor_is_found_near_its_rank() {
    for (number, rank, most) in [
        (7, 7, 2_000),
        (900_000, 900_500, 2_100),
        (900_000, 899_500, 2_100),
        (PERIOD - 1, PERIOD - 1, 2_100),
        (PERIOD, PERIOD, 4_200),
        (9_900_000, 9_900_000, 21_000),
        (900_000, 930_000, 90_000),
        (900_000, 870_000, 90_000),
    ] {
        let mut leader = Leader::new(0..10_000_000, true);
        leader.assert_resumes(&place(key(number), rank), number);
        assert!(leader.read <= most, "{} keys for {number}", leader.read);
    }
}

#[test]
fn a_wrong_rank_or_an_older_leader_only_costs_time() {
    for can_seek in [true, false] {
        let mut leader = Leader::new(100..60_000, can_seek);
        leader.assert_resumes(&place(key(55_000), 0), 55_000);
        leader.assert_resumes(&place(key(200), 500_000), 200);
        // This key was deleted.
        leader.assert_resumes(&place(key(5), 30_000), 100);
    }
}

#[test]
fn a_random_key_takes_one_read_unless_the_leader_is_older() {
    let mut leader = Leader::new(0..10_000_000, true);
    let drawn: Vec<Value> = (0..5).map(|_| leader.run(random(&[]))).collect();
    assert!(drawn.iter().any(|key| *key != drawn[0]));
    assert_eq!(leader.read, 5);
    assert_eq!(
        Leader::new(3..4, false).run(random(&[])),
        Value::Bulk(key(3))
    );
}
