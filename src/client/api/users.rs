//! User administration.

use crate::client::clerk::Clerk;
use crate::client::error::Error;
use crate::kv::{Op, Query, Reply};
use crate::users::{Change, User};

impl Clerk {
    /// Lists users in order of creation: all for an administrator, otherwise only the caller.
    /// Password hashes are replaced by `set`.
    ///
    /// # Errors
    /// As for [`get`](Self::get), and [`Error::Denied`].
    pub fn users(&self) -> Result<Vec<User>, Error> {
        match self.query(&Query::Users)? {
            Reply::Users(users) => Ok(users),
            other => Err(Error::bad_answer(&other, "a query for users")),
        }
    }

    /// Adds, changes or removes a user. On return the change applies to open connections, too.
    ///
    /// The first user must be an administrator. From then on every client, including this one, must
    /// [log in](crate::client::Options::login).
    ///
    /// ```
    /// use raftkv::client::{Clerk, Error, Login, Options};
    /// use raftkv::users::{Change, Grant, Right, hash};
    /// # let dir = tempfile::tempdir()?;
    /// # let address = raftkv::testkit::free_addresses(1)?[0].to_string();
    /// # let config = raftkv::node::Config::new(1, [(1, address.clone())], dir.path());
    /// # let store = raftkv::kv::Kv::new(raftkv::kv::Limits::default());
    /// # let node = raftkv::node::Node::start(config, store)?;
    ///
    /// let add = |name: &str, right, prefix: &'static str| {
    ///     // Only the hash of the password leaves this program.
    ///     let password = hash(&format!("the password of {name}"))?;
    ///     let (name, prefix) = (name.to_string(), prefix.into());
    ///     let grants = vec![Grant { right, prefix }];
    ///     Ok::<_, String>(Change::Add { name, password, grants })
    /// };
    /// let log_in = |name: &str| {
    ///     let (user, password) = (name.to_string(), format!("the password of {name}"));
    ///     let login = Some(Login { user, password });
    ///     Clerk::with_options([&*address], Options { login, ..Options::default() })
    /// };
    /// let nobody = Clerk::connect([&*address])?;
    /// nobody.change_user(add("root", Right::Admin, "")?)?;
    /// assert!(matches!(nobody.get("a/1"), Err(Error::Denied { .. })));
    ///
    /// log_in("root")?.change_user(add("ann", Right::Write, "a/")?)?;
    /// let ann = log_in("ann")?;
    /// ann.put("a/1", "one")?;
    /// assert!(matches!(ann.put("b/1", "one"), Err(Error::Denied { .. })));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// Any [`Error`]. [`Error::Denied`] unless an administrator calls or users change their own
    /// password; [`Error::No`] for an invalid change. [`Error::kind`] tells whether it may have
    /// been made.
    pub fn change_user(&self, change: Change) -> Result<(), Error> {
        match self.execute(Op::ChangeUsers(change))? {
            Reply::Done => Ok(()),
            other => Err(Error::bad_answer(&other, "a change of users")),
        }
    }
}
