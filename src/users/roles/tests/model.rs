//! Random changes against etcd's model, which derives rights from roles at each request.

use super::*;
use crate::raft::tests::dice::Dice;
use crate::users::Range;

const USERS: [&str; 3] = [ROOT, "ann", "bob"];
const ROLES: [&str; 3] = [ROOT, "one", "two"];
const PREFIXES: [&str; 3] = ["a", "ab", "b"];

#[derive(Default)]
struct Model {
    is_enabled: bool,
    /// The roles of each user.
    users: BTreeMap<String, BTreeSet<String>>,
    passwords: BTreeMap<String, String>,
    roles: BTreeMap<String, Role>,
}

impl Model {
    fn is_admin(&self, name: &str) -> bool {
        self.users.get(name).is_some_and(|it| it.contains(ROOT))
    }

    /// `None` if the change is refused.
    fn change(&mut self, sender: &str, change: RoleChange) -> Option<()> {
        let is_allowed = match &change {
            Disable => false,
            RemoveUser { name } | RemoveRole { role: name } if name == ROOT => false,
            RevokeRole { name, role } if name == ROOT && role == ROOT => false,
            Password { name, .. } if name == sender => true,
            _ => self.is_admin(sender),
        };
        match change {
            _ if self.is_enabled && !is_allowed => return None,
            Enable => self.is_enabled = self.is_admin(ROOT).then_some(true)?,
            Disable => {}
            AddUser { name, .. } if self.users.contains_key(&name) => return None,
            AddUser { name, password } => {
                self.users.insert(name.clone(), BTreeSet::new());
                self.passwords.insert(name, password);
            }
            RemoveUser { name } => {
                self.users.remove(&name)?;
                self.passwords.remove(&name);
            }
            Password { name, password } => *self.passwords.get_mut(&name)? = password,
            GrantRole { role, .. } if role != ROOT && !self.roles.contains_key(&role) => {
                return None;
            }
            GrantRole { name, role } => _ = self.users.get_mut(&name)?.insert(role),
            RevokeRole { name, role } => _ = self.users.get_mut(&name)?.take(&role)?,
            AddRole { role } if self.roles.contains_key(&role) => return None,
            AddRole { role } => _ = self.roles.insert(role, Role::new()),
            RemoveRole { role } => {
                self.roles.remove(&role)?;
                self.users.values_mut().for_each(|it| _ = it.remove(&role));
            }
            RoleChange::Grant { role, grant } => {
                self.roles.get_mut(&role)?.insert(grant.prefix, grant.right);
            }
            Revoke { role, prefix } => _ = self.roles.get_mut(&role)?.remove(&prefix)?,
        }
        Some(())
    }

    fn right_on(&self, name: &str, key: &str) -> Option<Right> {
        if self.is_admin(name) {
            return Some(Right::Write);
        }
        let grants = self.users[name].iter().flat_map(|role| &self.roles[role]);
        let covering = grants.filter(|(prefix, _)| key.as_bytes().starts_with(prefix));
        covering.map(|(_, right)| *right).max()
    }

    fn compare(&self, users: &Users, user: &User) {
        let principal = Principal::NodeFor(user.id);
        let name = &user.name;
        let is_admin = self.is_admin(name);
        assert_eq!(user.password, self.passwords[name]);
        assert_eq!(users.allow_all(principal).is_ok(), is_admin);
        assert_eq!(
            users.allow_database(principal, 1).is_ok(),
            is_admin,
            "a user of etcd reaches another database"
        );
        for key in PREFIXES {
            let allows =
                |right: &Right| users.allow(principal, *right, Range::one(key.as_bytes())).is_ok();
            let right = [Right::Write, Right::Read].into_iter().find(allows);
            assert_eq!(right, self.right_on(name, key), "the right of {name} on {key}");
        }
        let listing = users.list_roles(principal);
        assert_eq!(listing.is_complete, is_admin);
        let visible = self.users.iter().filter(|it| is_admin || it.0 == name);
        assert!(visible.eq(&listing.users), "{name} sees {listing:?}");
        let visible = self.roles.iter().filter(|it| is_admin || self.users[name].contains(it.0));
        assert!(visible.eq(&listing.roles), "{name} sees {listing:?}");
    }
}

fn random_change(dice: &mut Dice) -> RoleChange {
    let name = dice.pick(&USERS).to_string();
    let role = dice.pick(&ROLES).to_string();
    let prefix = Bytes::from(dice.pick(&PREFIXES));
    let right = dice.pick(&[Right::Read, Right::Write]);
    let password = dice.below(100).to_string();
    match dice.below(26) {
        0 | 1 => Enable,
        2 => Disable,
        3..6 => AddUser { name, password },
        6 => RemoveUser { name },
        7 => Password { name, password },
        8..12 => GrantRole { name, role },
        12..15 => RevokeRole { name, role },
        15..18 => AddRole { role },
        18 => RemoveRole { role },
        19 | 20 => Revoke { role, prefix },
        _ => RoleChange::Grant { role, grant: crate::users::Grant { right, prefix } },
    }
}

#[test]
fn users_have_exactly_the_rights_of_their_roles_after_any_changes() {
    for seed in 0..12 {
        let mut dice = Dice::new(seed);
        let mut table = Table::default();
        let mut model = Model::default();
        let mut steps_left = 200;
        while steps_left > 0 {
            let change = random_change(&mut dice);
            let sender = dice.pick(&[ROOT, ROOT, ROOT, ROOT, "ann", "anonymous"]);
            let user = table.users.named(sender);
            let principal = user.map_or(Principal::Anonymous, |it| Principal::NodeFor(it.id));
            let result = table.try_change(principal, change.clone());
            let expected = model.change(sender, change.clone());
            assert_eq!(result.ok(), expected, "seed {seed}: {sender} sends {change:?}");
            assert_eq!(table.users.is_empty(), !model.is_enabled);
            for user in table.users.iter() {
                model.compare(&table.users, user);
            }
            steps_left -= u32::from(model.is_enabled);
        }
    }
}
