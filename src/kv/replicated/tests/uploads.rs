//! Requests that enter the log in parts.

use super::client::*;
use crate::kv::Reply;
use crate::kv::redis::request::{Job, Traits};
use crate::kv::redis::state::uploads::Uploads;
use crate::kv::redis::table::GROW;
use crate::kv::redis::upload::{Name, PART, Upload};
use crate::kv::refusals::{UPLOAD_LOST, UPLOADS_FULL};
use crate::users::{Principal, Right};

/// The entries of a request that appends to the key `k`: three parts and the execution.
fn entries(byte: u8) -> Vec<Vec<u8>> {
    let words = vec!["append".into(), "k".into(), vec![byte; 2 * PART].into()];
    let body = body(Job::single(0, words));
    let name = Name::of(1, &body);
    name.parts(&body).chain([name.execution(&body)]).collect()
}

const APPENDED: &str = ":2097152";

fn lost() -> Reply {
    Reply::Refused(UPLOAD_LOST.into())
}

fn name(id: u64, len: usize) -> Name {
    Name { id, len, checksum: 0 }
}

#[test]
fn an_upload_is_executed_once_although_its_parts_are_repeated() {
    let (mut client, entries) = (Client::new(), entries(1));
    for part in [0, 0, 1, 0, 2, 1, 2] {
        assert_eq!(client.submit(&entries[part]), Reply::Done);
    }
    assert_eq!(shown(&client.submit(&entries[3])), APPENDED);
    assert_eq!(client.submit(&entries[3]), lost());
}

#[test]
fn an_upload_with_a_missing_part_is_not_executed() {
    let entries = entries(1);
    for missing in 0..3 {
        let mut client = Client::new();
        for entry in &entries[..missing] {
            assert_eq!(client.submit(entry), Reply::Done);
        }
        for entry in &entries[missing + 1..] {
            assert_eq!(client.submit(entry), lost(), "an incomplete upload");
        }
    }
}

#[test]
fn uploads_with_the_same_id_and_length_do_not_mix() {
    let (mut client, old, new) = (Client::new(), entries(1), entries(2));
    for entry in [&old[0], &old[1], &new[0], &new[1]] {
        assert_eq!(client.submit(entry), Reply::Done);
    }
    assert_eq!(client.submit(&old[2]), lost(), "a part of another upload");
    assert_eq!(client.submit(&new[2]), Reply::Done);
    assert_eq!(client.submit(&old[3]), lost());
    assert_eq!(shown(&client.submit(&new[3])), APPENDED);
    assert!(client.replica.read("k").unwrap() == vec![2; 2 * PART]);
}

#[test]
fn an_upload_expires_a_minute_after_its_last_new_part() {
    let (mut client, entries) = (Client::new(), entries(1));
    for part in &entries[..2] {
        client.submit(part);
        client.replica.at.time_ms += 60_000;
    }
    assert_eq!(client.submit(&entries[1]), Reply::Done);
    assert_eq!(client.clone().submit(&entries[2]), Reply::Done);
    client.replica.at.time_ms += 1;
    assert_eq!(client.submit(&entries[2]), lost());
}

#[test]
fn an_upload_needs_a_login_and_belongs_to_its_sender() {
    let (mut client, entries) = (Client::new(), entries(1));
    let admin = client.add_user(&[(Right::Admin, "")]);
    let reader = client.add_user(&[(Right::Read, "")]);
    assert!(matches!(client.submit(&entries[0]), Reply::Denied(_)));
    for entry in &entries[..3] {
        client.principal = admin;
        assert_eq!(client.submit(entry), Reply::Done);
        client.principal = Principal::User(2);
        assert_eq!(client.submit(&entries[1]), lost(), "another user's upload");
    }
    client.submit(&entries[3]);
    assert!(shown(&client.copy_as(reader).submit(&entries[3])).starts_with("-NOPERM"));
    assert_eq!(shown(&client.copy_as(admin).submit(&entries[3])), APPENDED);
}

#[test]
fn an_upload_cannot_hide_that_it_grows_the_store() {
    let mut client = Client::new();
    let (set, delete) = (body(job(0, "SET k v")), body(job(0, "DEL k")));
    let part = |body: &[u8]| Name::of(1, body).parts(body).next().unwrap();
    assert_eq!([&set, &delete].map(|it| Traits(part(it)[0]).are(GROW)), [true, false]);
    client.submit(&part(&set));
    client.restart();
    let disguised = client.clone().submit(&Name::of(1, &set).execution(&delete));
    assert!(matches!(disguised, Reply::Refused(_)), "{disguised:?}");
    let execution = Name::of(1, &set).execution(&set);
    assert_eq!(shown(&client.clone().submit(&execution)), "+OK");
    client.set_quota(1);
    assert!(shown(&client.submit(&execution)).starts_with("-OOM"));
}

#[test]
fn a_part_must_have_exactly_its_length() {
    for entry in entries(1) {
        assert!(Upload::open(&entry).is_some());
        assert!(Upload::open(&entry[..entry.len() - 1]).is_none());
        assert!(Upload::open(&[&entry[..], b"x"].concat()).is_none());
    }
    assert_eq!([PART, PART + 1].map(|len| name(1, len).part_len(1)), [None, Some(1)]);
}

#[test]
fn uploads_may_fill_their_room_and_each_counts_as_at_least_one_part() {
    let room = 4 * PART as u64;
    for (owner, parts) in [(0, 4), (7, 2)] {
        let begin = |all: &mut Uploads, name| all.add(owner, name, 0, b"", 0, room);
        let all = &mut Uploads::default();
        let too_large = begin(all, name(0, parts * PART + 1));
        assert!(too_large.unwrap_err().contains("exceeds the budget"));
        assert_eq!(begin(all, name(0, parts * PART)), Ok(()));
        for id in 0..parts as u64 {
            assert_eq!(begin(all, name(id, 1)), Ok(()));
        }
        assert_eq!(all.reserved(), (parts * PART) as u64);
        assert_eq!(begin(all, name(9, 1)), Err(UPLOADS_FULL.into()));
    }
}
