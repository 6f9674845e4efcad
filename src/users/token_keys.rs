//! Stores each node's public key, from cluster version 7, so that every node can verify the etcd
//! tokens that another node has signed. A token signed with any other key is refused.
//!
//! The keys are part of the user table, so a node that has confirmed its users knows every key.

use std::sync::Arc;

use super::Users;

/// An Ed25519 public key.
pub(crate) type TokenKey = [u8; 32];

/// Each start of a node can add a key. Dropping the oldest only makes its clients log in again.
const MAX_TOKEN_KEYS: usize = 1024;

impl Users {
    /// Oldest first.
    pub(crate) fn token_keys(&self) -> &[TokenKey] {
        &self.0.token_keys
    }

    pub(crate) fn add_token_key(&mut self, key: TokenKey) {
        if !self.token_keys().contains(&key) {
            let keys = &mut Arc::make_mut(&mut self.0).token_keys;
            if keys.len() == MAX_TOKEN_KEYS {
                keys.remove(0);
            }
            keys.push(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_keys_are_kept() {
        let key = |number: usize| std::array::from_fn(|at| (number >> (at % 2 * 8)) as u8);
        let mut users = Users::default();
        for number in (0..=MAX_TOKEN_KEYS).chain([1]) {
            users.add_token_key(key(number));
        }
        assert_eq!(users.token_keys(), Vec::from_iter((1..=MAX_TOKEN_KEYS).map(key)));
    }
}
