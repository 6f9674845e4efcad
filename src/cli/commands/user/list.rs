//! Formats the result of `user list`.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::cli::output::Forms;
use crate::cli::output::format::new_table;
use crate::cli::parse::lexer;
use crate::users::name::is_plain_name;
use crate::users::{DatabaseGrant, Grant, Right, User, UserId, UserLimits};
use crate::wire::json::text;

/// The answer to `user list`.
#[derive(Debug)]
pub(super) struct Rights {
    pub users: Vec<User>,
    pub database_grants: BTreeMap<UserId, Vec<DatabaseGrant>>,
    pub limits: BTreeMap<UserId, UserLimits>,
    /// Whether the nodes have a CA, whose certificates log in any user.
    pub has_tls: bool,
}

/// The name as one word of a command.
fn shown_name(user: &User) -> String {
    if is_plain_name(&user.name) {
        user.name.clone()
    } else {
        lexer::word(user.name.as_bytes()).into()
    }
}

impl Rights {
    fn login(&self, user: &User) -> &'static str {
        match (user.password.is_empty(), self.has_tls) {
            (true, _) => "certificate",
            (false, true) => "password,certificate",
            (false, false) => "password",
        }
    }

    fn limits(&self, user: &User) -> UserLimits {
        self.limits.get(&user.id).copied().unwrap_or_default()
    }

    /// Shows each of a user's grants. `show` also gets the database to which the grant is limited.
    fn each<T>(&self, user: &User, show: impl Fn(&Grant, Option<u8>) -> T) -> Vec<T> {
        let limited = self.database_grants.get(&user.id).into_iter().flatten();
        let general = user.grants.iter().map(|grant| show(grant, None));
        general.chain(limited.map(|scoped| show(&scoped.grant, Some(scoped.database)))).collect()
    }
}

impl Forms for Rights {
    fn raw(&self) -> Vec<String> {
        let right = |grant: &Grant, database: Option<u8>| {
            let place = database.map_or(String::new(), |number| format!(" db={number}"));
            match grant.key_prefix() {
                None => format!(" {}", grant.right_name()),
                Some(prefix) => format!(" {} {}{place}", grant.right, lexer::word(prefix)),
            }
        };
        let line = |user: &User| {
            let grants = self.each(user, right).concat();
            let UserLimits { share, connections } = self.limits(user);
            let share = share.map_or(String::new(), |share| format!(" share={share}%"));
            let most = connections.map_or(String::new(), |most| format!(" connections={most}"));
            format!("name={} login={}{share}{most}{grants}", shown_name(user), self.login(user))
        };

        if self.users.is_empty() {
            vec!["(empty)".into()]
        } else {
            self.users.iter().map(line).collect()
        }
    }

    fn json(&self) -> Value {
        let right = |grant: &Grant, database: Option<u8>| {
            let right = grant.right_name();
            let prefix = text(&grant.prefix);
            match (grant.right, database) {
                (Right::Admin, _) => json!({"right": right}),
                (_, None) => json!({"right": right, "prefix": prefix}),
                (_, Some(number)) => json!({"right": right, "prefix": prefix, "db": number}),
            }
        };
        let object = |user: &User| {
            let rights = self.each(user, right);
            let UserLimits { share, connections } = self.limits(user);
            let limits = json!({"share_percent": share, "connections": connections});
            let (id, name, login) = (user.id, &user.name, self.login(user));
            json!({"id": id, "name": name, "login": login, "rights": rights, "limits": limits})
        };

        json!({"users": self.users.iter().map(object).collect::<Vec<_>>()})
    }

    fn table(&self) -> String {
        if self.users.is_empty() {
            return "there are no users: anonymous clients have full access".into();
        }

        let right = |grant: &Grant, database: Option<u8>| {
            let place = database.map_or(String::new(), |number| format!(" in database {number}"));
            match (grant.right, &*grant.prefix) {
                _ if grant.is_backup() => "take backups".into(),
                (Right::Admin, _) => "administrator".into(),
                (right, b"") => format!("{right} all keys{place}"),
                (right, prefix) => format!("{right} {}{place}", lexer::word(prefix)),
            }
        };

        let mut table = new_table();
        let columns = if self.limits.is_empty() { 3 } else { 4 };
        table.set_header(&["name", "logs in with", "rights", "limits"][..columns]);
        for user in &self.users {
            let rights = self.each(user, right).join("\n");
            let limits = self.limits(user).to_string();
            table.add_row(&[shown_name(user), self.login(user).into(), rights, limits][..columns]);
        }
        table.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user(name: &str, password: &str, grants: &[(Right, &'static str)]) -> User {
        let grants =
            grants.iter().map(|(right, prefix)| Grant { right: *right, prefix: (*prefix).into() });
        User { id: 7, name: name.into(), password: password.into(), grants: grants.collect() }
    }

    fn list(users: Vec<User>) -> Rights {
        Rights { users, database_grants: BTreeMap::new(), limits: BTreeMap::new(), has_tls: false }
    }

    #[test]
    fn users_are_listed_with_their_login_method_and_rights() {
        let rights = [(Right::Read, ""), (Right::Write, "a b/")];
        let listing =
            list(vec![user("root", "set", &[(Right::Admin, "")]), user("web", "", &rights)]);
        assert_eq!(
            listing.raw(),
            [
                "name=root login=password admin",
                "name=web login=certificate read \"\" write \"a b/\""
            ]
        );
        assert_eq!(
            listing.json().to_string(),
            r#"{"users":[{"id":7,"limits":{"connections":null,"share_percent":null},"#.to_string()
                + r#""login":"password","name":"root","rights":[{"right":"admin"}]},"#
                + r#"{"id":7,"limits":{"connections":null,"share_percent":null},"#
                + r#""login":"certificate","name":"web","rights":[{"prefix":"","right":"read"},"#
                + r#"{"prefix":"a b/","right":"write"}]}]}"#
        );
        let with_tls = Rights { has_tls: true, ..list(listing.users.clone()) };
        assert!(with_tls.raw()[0].contains("login=password,certificate "));
        let table = listing.table();
        for part in ["administrator", "read all keys", "write \"a b/\""] {
            assert!(table.contains(part), "{table}");
        }
        assert_eq!(list(Vec::new()).raw(), ["(empty)"]);

        let limits = [(7, UserLimits { share: Some(20), connections: Some(9) })].into();
        let limited = Rights { limits, ..list(vec![user("web", "", &[])]) };
        assert_eq!(limited.raw(), ["name=web login=certificate share=20% connections=9"]);
        assert_eq!(limited.json()["users"][0]["limits"]["share_percent"], 20);
        assert!(limited.table().contains("share 20%, connections 9"));
    }
}
