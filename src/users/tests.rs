use super::*;

const ADMIN: UserId = 7;

fn grant(right: Right, prefix: &str) -> Grant {
    let prefix = Bytes::copy_from_slice(prefix.as_bytes());
    Grant { right, prefix }
}

/// An administrator, and "ann" with these permissions, as user 8.
fn with(grants: &[Grant]) -> Users {
    let mut users = Users::default();
    users.begin(ADMIN, "admin", "hash").unwrap();
    let add = Change::Add { name: "ann".into(), password: "hash".into(), grants: grants.to_vec() };
    users.change(8, Principal::User(ADMIN), &add).unwrap();
    users
}

fn refusal(users: &mut Users, by: Principal, change: Change) -> String {
    let before = users.clone();
    let refusal = users.change(99, by, &change).unwrap_err();
    assert_eq!(*users, before, "what is refused changes nothing");
    refusal
}

#[test]
fn anonymous_clients_have_full_access_only_until_the_first_user_exists() {
    let mut users = Users::default();
    assert_eq!(users.allow(Principal::Anonymous, Right::Write, Range::ALL), Ok(()));
    assert_eq!(users.allow_all(Principal::Anonymous), Ok(()));
    users.begin(ADMIN, "admin", "hash").unwrap();
    for judged in [
        users.allow(Principal::Anonymous, Right::Read, Range::one(b"k")),
        users.allow_any(Principal::Anonymous),
        users.allow_all(Principal::Anonymous),
    ] {
        assert_eq!(judged, Err(LOG_IN.to_string()));
    }
    assert_eq!(users.allow(Principal::User(ADMIN), Right::Write, Range::ALL), Ok(()));
}

#[test]
fn the_first_administrator_is_added_once() {
    let mut users = Users::default();
    users.begin(ADMIN, "admin", "one").unwrap();
    let begun = users.clone();
    users.begin(8, "other", "two").unwrap();
    assert_eq!(users, begun);
}

#[test]
fn a_right_covers_exactly_the_keys_with_its_prefix() {
    let users = with(&[grant(Right::Write, "a/"), grant(Right::Read, "b/")]);
    let may = |right, start: &str, end: Option<&str>| {
        let end = end.map(str::as_bytes);
        let range = Range::new(start.as_bytes(), end);
        users.allow(Principal::User(8), right, range).is_ok()
    };
    let one = |right, name: &str| may(right, name, Some(name));
    assert!(one(Right::Write, "a/1") && one(Right::Read, "a/1") && one(Right::Read, "b/1"));
    assert!(!one(Right::Write, "b/1") && !one(Right::Read, "a") && !one(Right::Read, "c"));
    // All names of the prefix, a part of them, and one name too many at either end.
    assert!(may(Right::Read, "a/", Some("a0")) && may(Right::Read, "a/3", Some("a/5")));
    assert!(!may(Right::Read, "a/", Some("a1")) && !may(Right::Read, "a", Some("a0")));
    assert!(!may(Right::Read, "a/", None) && !may(Right::Read, "a/", Some("b/5")));
}

#[test]
fn the_end_of_a_prefix_that_ends_in_0xff_is_found() {
    let prefix = b"a\xff";
    let range = |end| Range::new(b"a\xff1", Some(end)).is_within(prefix);
    assert!(range(b"b") && !range(b"b\0") && !range(b"c"));
    assert!(!Range::new(b"\xff\xff", None).is_within(b"\xff"));
}

/// Every range of short names over two letters: a user who may read it as a whole may read each
/// name in it.
#[test]
fn a_range_is_allowed_only_if_every_key_in_it_is() {
    let letters = [b'a', b'b', 0xff];
    let mut names = vec![Vec::new()];
    for at in 0..40 {
        let longer = letters.map(|letter| [&names[at][..], &[letter]].concat());
        names.extend(longer);
    }
    names.sort();
    for prefix in names.iter().filter(|name| name.len() < 3) {
        for start in &names {
            let ends = names.iter().map(|end| Some(&end[..])).chain([None]);
            for end in ends.filter(|end| end.is_none_or(|end| end > &start[..])) {
                let covered = Range::new(start, end).is_within(prefix);
                let mut inside = names
                    .iter()
                    .filter(|name| *name >= start && end.is_none_or(|end| &name[..] < end));
                let all = inside.all(|name| name.starts_with(prefix));
                assert!(!covered || all, "{prefix:?} {start:?} {end:?}");
            }
        }
    }
}

#[test]
fn a_non_administrator_can_change_only_their_own_password() {
    let mut users = with(&[grant(Right::Write, "")]);
    let password = |name: &str| Change::Password { name: name.into(), password: "new".into() };
    let own = grant(Right::Admin, "");
    let grant = Change::Grant { name: "ann".into(), grant: own };
    for change in [password("admin"), grant, Change::Remove { name: "ann".into() }] {
        let refusal = refusal(&mut users, Principal::User(8), change);
        assert!(refusal.contains("is no administrator"), "{refusal}");
    }
    users.change(9, Principal::User(8), &password("ann")).unwrap();
    assert_eq!(users.get(8).unwrap().password, "new");
}

#[test]
fn there_is_always_an_administrator() {
    let mut users = with(&[grant(Right::Read, "")]);
    let by = Principal::User(ADMIN);
    let remove = || Change::Remove { name: "admin".into() };
    assert!(refusal(&mut users, by, remove()).contains("there must be an administrator"));
    let revoke = Change::Revoke { name: "admin".into(), grant: grant(Right::Admin, "") };
    assert!(refusal(&mut users, by, revoke).contains("there must be an administrator"));
    let ann = Change::Remove { name: "ann".into() };
    users.change(9, by, &ann).unwrap();
    assert!(refusal(&mut users, by, remove()).contains("the last user stays"));
    let first = Change::Add {
        name: "ann".into(),
        password: String::new(),
        grants: vec![grant(Right::Write, "")],
    };
    let refused = refusal(&mut Users::default(), Principal::Anonymous, first);
    assert!(refused.contains("there must be an administrator"));
}

#[test]
fn a_recreated_user_is_a_different_user() {
    let mut users = with(&[]);
    let by = Principal::User(ADMIN);
    users.change(9, by, &Change::Remove { name: "ann".into() }).unwrap();
    let add = Change::Add {
        name: "ann".into(),
        password: "hash".into(),
        grants: vec![grant(Right::Admin, "")],
    };
    users.change(10, by, &add).unwrap();
    assert!(users.allow_any(Principal::User(8)).is_err());
    assert!(users.allow_all(Principal::User(10)).is_ok());
}

#[test]
fn the_public_limit_on_names_keeps_its_released_value() {
    assert_eq!(MAX_NAME, 64);
    assert!(name::is_plain_name(&"x".repeat(MAX_NAME)));
    assert_eq!(name::check_name(&"x".repeat(256)), Ok(()));
}

#[test]
fn invalid_changes_are_refused() {
    let mut users = with(&[]);
    let add = |name: &str, grants: Vec<Grant>| Change::Add {
        name: name.into(),
        password: String::new(),
        grants,
    };
    let many = |count: usize| {
        let prefixes = 0..count;
        prefixes.map(|prefix| grant(Right::Read, &prefix.to_string())).collect()
    };
    for (change, why) in [
        (add("ann", vec![]), "there is a user \"ann\" already"),
        (add("a\nb", vec![]), "cannot be a user's name"),
        (add("(node)", vec![]), "cannot be a user's name"),
        (add("", vec![]), "cannot be a user's name"),
        (add(&"x".repeat(name::MAX_TEXT_NAME + 1), vec![]), "cannot be a user's name"),
        (add("bob", vec![grant(Right::Admin, "a")]), "leave the prefix out"),
        (add("bob", many(MAX_GRANTS + 1)), "at most 64 rights"),
        (add("bob", vec![grant(Right::Read, &"x".repeat(MAX_PREFIX + 1))]), "at most 1024 bytes"),
        (Change::Remove { name: "bob".into() }, "there is no user \"bob\""),
    ] {
        let refusal = refusal(&mut users, Principal::User(ADMIN), change);
        assert!(refusal.contains(why), "{refusal}");
    }
}

#[test]
fn a_signature_round_trips() {
    let asked = Bytes::from_static(b"\x03rest");
    for by in
        [Principal::Anonymous, Principal::Node, Principal::User(3), Principal::NodeFor(u64::MAX)]
    {
        let signed = by.with_header(&asked);
        assert_eq!(Principal::read(&signed), Ok((by, &asked[..])));
        assert_eq!(Principal::has_header(&signed), by != Principal::Anonymous);
    }
    assert!(Principal::read(b"\xfa\x00\x01").is_err(), "cut short");
    assert!(Principal::read(b"\xfa\x03\x01\0\0\0\0\0\0\0").is_err(), "no such kind");
}

#[test]
fn a_backup_user_is_no_administrator() {
    let mut users = Users::default();
    users.begin(1, "root", "").unwrap();
    let add =
        Change::Add { name: "cron".into(), password: String::new(), grants: vec![Grant::backup()] };
    users.change(2, Principal::User(1), &add).unwrap();
    let cron = Principal::User(2);
    assert_eq!(users.allow_backup(cron), Ok(()));
    let has_full_access = users.allow_all(cron).is_ok();
    assert!(!has_full_access, "a backup user has full access");
    assert!(users.lacks_grants(cron));
}
