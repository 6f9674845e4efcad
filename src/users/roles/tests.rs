mod model;

use super::RoleChange::*;
use super::*;

#[derive(Default)]
struct Table {
    users: Users,
    index: u64,
}

impl Table {
    fn try_change(&mut self, principal: Principal, change: RoleChange) -> Result<(), String> {
        self.index += 1;
        self.users.change_roles(self.index, principal, &change)
    }

    fn change(&mut self, change: RoleChange) {
        self.try_change(Principal::Node, change).unwrap();
    }

    fn add_user(&mut self, name: &str, roles: &[&str]) {
        let (name, password) = (name.to_string(), String::new());
        self.change(AddUser { name: name.clone(), password });
        for role in roles {
            let (name, role) = (name.clone(), role.to_string());
            self.change(GrantRole { name, role });
        }
    }

    fn add_role(&mut self, role: &str, right: Right, prefix: &'static str) {
        let (role, prefix) = (role.to_string(), prefix.into());
        self.change(AddRole { role: role.clone() });
        let grant = crate::users::Grant { right, prefix };
        self.change(RoleChange::Grant { role, grant });
    }

    fn enabled() -> Self {
        let mut table = Self::default();
        table.add_role("one", Right::Write, "a/");
        table.add_role("two", Right::Write, "a/");
        table.add_user("ann", &["one", "two"]);
        table.add_user(ROOT, &[ROOT]);
        assert!(table.users.is_empty(), "the users must be inactive");
        table.change(Enable);
        table
    }

    /// Ann's grants, as `database:prefix`.
    fn grants(&self) -> Vec<String> {
        let ann = self.users.named("ann").unwrap();
        assert_eq!(ann.grants, [], "a role must not reach other databases");
        let grants = self.users.database_grants(ann.id).iter();
        Vec::from_iter(
            grants.map(|it| format!("{}:{}", it.database, it.grant.prefix.escape_ascii())),
        )
    }
}

#[test]
fn a_grant_lasts_as_long_as_any_role_gives_it() {
    let mut table = Table::enabled();
    assert!(table.users.named(ROOT).unwrap().is_admin());
    assert_eq!(table.grants(), ["0:a/"]);
    table.change(RemoveRole { role: "one".into() });
    assert_eq!(table.grants(), ["0:a/"]);
    let (role, prefix) = ("two".into(), "a/".into());
    table.change(Revoke { role, prefix });
    assert!(table.grants().is_empty(), "a revoked grant has stayed");
}

#[test]
fn granting_a_role_again_restores_what_kvcli_has_revoked() {
    let mut table = Table::enabled();
    let id = table.users.named("ann").unwrap().id;
    table.users.set_database_grants(id, Vec::new()).unwrap();
    table.add_role("other", Right::Read, "b/");
    let grant = |role: &str| GrantRole { name: "ann".into(), role: role.into() };
    table.change(grant("other"));
    assert_eq!(table.grants(), ["0:b/"]);
    table.change(grant("one"));
    assert_eq!(table.grants().len(), 2);
}

#[test]
fn authentication_needs_root_and_stays_enabled() {
    let mut table = Table::default();
    let enable = |table: &mut Table| table.try_change(Principal::Anonymous, Enable).unwrap_err();
    assert_eq!(enable(&mut table), refusal::NO_ROOT);
    table.add_user(ROOT, &[]);
    assert_eq!(enable(&mut table), refusal::ROOT_LACKS_ROLE);

    let (mut table, name) = (Table::enabled(), || ROOT.to_string());
    let revoke = RevokeRole { name: name(), role: name() };
    for change in [Disable, RemoveUser { name: name() }, revoke] {
        assert!(table.try_change(Principal::Node, change).is_err());
    }
}

#[test]
fn a_user_changes_only_its_own_password() {
    let mut table = Table::enabled();
    let ann = Principal::NodeFor(table.users.named("ann").unwrap().id);
    let password = |name: &str| Password { name: name.into(), password: String::new() };
    table.try_change(ann, password("ann")).unwrap();
    let promote = GrantRole { name: "ann".into(), role: ROOT.into() };
    for change in [password(ROOT), promote, AddRole { role: "r".into() }] {
        assert!(table.try_change(ann, change).is_err(), "a user has changed roles");
    }
    let listing = table.users.list_roles(ann);
    assert_eq!(Vec::from_iter(listing.users.keys()), ["ann"]);
}

#[test]
fn the_first_native_user_drops_the_inactive_ones() {
    let mut table = Table::default();
    table.add_user(ROOT, &[ROOT]);
    let add = Change::Add {
        name: "admin".into(),
        password: String::new(),
        grants: vec![crate::users::Grant::admin()],
    };
    table.users.change(9, Principal::Node, &add).unwrap();
    table.change(Enable);
    let listing = table.users.list_roles(Principal::Node);
    assert_eq!(Vec::from_iter(listing.users.keys()), ["admin"]);
}

fn grant_to(role: &str, right: Right, prefix: String) -> RoleChange {
    let prefix = prefix.into();
    RoleChange::Grant { role: role.into(), grant: crate::users::Grant { right, prefix } }
}

#[test]
fn a_native_user_inherits_no_role_from_an_inactive_user_of_its_name() {
    let mut table = Table::default();
    table.add_role("one", Right::Write, "a/");
    table.add_user("ann", &["one"]);
    table.index += 1;
    table.users.begin(table.index, "admin", "").unwrap();
    let listing = table.users.list_roles(Principal::Node);
    assert_eq!(Vec::from_iter(listing.users.keys()), ["admin"]);
    table.add_user("ann", &[]);
    table.change(grant_to("one", Right::Write, "b/".into()));
    assert!(table.grants().is_empty());
}

#[test]
fn a_change_of_a_role_keeps_what_kvcli_has_granted_or_revoked() {
    let mut table = Table::enabled();
    let id = table.users.named("ann").unwrap().id;
    let mut grants = table.users.database_grants(id).to_vec();
    grants[0].database = 1;
    table.users.set_database_grants(id, grants).unwrap();
    table.add_user("bob", &["one"]);
    assert_eq!(table.grants(), ["1:a/"]);
    table.change(grant_to("one", Right::Write, "b/".into()));
    assert_eq!(table.grants(), ["0:b/", "1:a/"]);
    table.change(RemoveRole { role: "one".into() });
    assert_eq!(table.grants(), ["1:a/"]);
}

#[test]
fn a_change_beyond_a_limit_is_refused_and_changes_nothing() {
    let mut table = Table::enabled();
    table.add_role("unused", Right::Read, "a/");
    let add_role = |len| AddRole { role: "r".repeat(len) };
    table.change(add_role(256));
    table.change(grant_to("unused", Right::Read, "p".repeat(MAX_PREFIX)));
    table.add_role("full", Right::Read, "a/");
    for number in 1..MAX_GRANTS {
        table.change(grant_to("one", Right::Read, number.to_string()));
        table.change(grant_to("full", Right::Read, number.to_string()));
    }
    let before = table.users.clone();
    for change in [
        add_role(0),
        add_role(257),
        grant_to("unused", Right::Admin, String::new()),
        grant_to("unused", Right::Read, "p".repeat(MAX_PREFIX + 1)),
        grant_to("full", Right::Read, "more".into()),
        // The role has room, but its member has none.
        grant_to("two", Right::Read, "more".into()),
    ] {
        assert!(table.try_change(Principal::Node, change.clone()).is_err(), "{change:?}");
        assert_eq!(table.users, before);
    }
}

#[test]
fn debug_omits_the_password_hash_of_an_inactive_user() {
    let hash = crate::users::hash("open sesame").unwrap();
    let mut table = Table::default();
    table.change(AddUser { name: "ann".into(), password: hash.clone() });

    let text = format!("{:?}", table.users);
    assert!(text.contains("ann") && !text.contains(&hash), "{text}");
}
