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
        self.change(AddUser {
            name: name.clone(),
            password,
        });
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
    let grant = |role: &str| GrantRole {
        name: "ann".into(),
        role: role.into(),
    };
    table.change(grant("other"));
    assert_eq!(table.grants(), ["0:b/"]);
    table.change(grant("one"));
    assert_eq!(table.grants().len(), 2);
}

#[test]
fn authentication_needs_root_and_stays_enabled() {
    let mut table = Table::default();
    let enable = |table: &mut Table| table.try_change(Principal::Nobody, Enable).unwrap_err();
    assert_eq!(enable(&mut table), refusal::NO_ROOT);
    table.add_user(ROOT, &[]);
    assert_eq!(enable(&mut table), refusal::ROOT_LACKS_ROLE);

    let (mut table, name) = (Table::enabled(), || ROOT.to_string());
    let revoke = RevokeRole {
        name: name(),
        role: name(),
    };
    for change in [Disable, RemoveUser { name: name() }, revoke] {
        assert!(table.try_change(Principal::Node, change).is_err());
    }
}

#[test]
fn a_user_changes_only_its_own_password() {
    let mut table = Table::enabled();
    let ann = Principal::NodeFor(table.users.named("ann").unwrap().id);
    let password = |name: &str| Password {
        name: name.into(),
        password: String::new(),
    };
    table.try_change(ann, password("ann")).unwrap();
    let promote = GrantRole {
        name: "ann".into(),
        role: ROOT.into(),
    };
    for change in [password(ROOT), promote, AddRole { role: "r".into() }] {
        assert!(
            table.try_change(ann, change).is_err(),
            "a user has changed roles"
        );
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
        grants: vec![administrator()],
    };
    table.users.change(9, Principal::Node, &add).unwrap();
    table.change(Enable);
    let listing = table.users.list_roles(Principal::Node);
    assert_eq!(Vec::from_iter(listing.users.keys()), ["admin"]);
}
