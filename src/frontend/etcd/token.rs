//! The tokens that `Authenticate` issues.
//!
//! Every node must accept a token, yet a backup holds all replicated state and must not suffice to
//! forge one. So a node signs tokens with a key that never leaves its memory, and the cluster
//! stores the public key. The signature covers the user's password hash, so a new password ends all
//! tokens. A token holds nothing secret.
//!
//! The layout is [`MARK`], then in Base64 the user's id, the expiry in Unix seconds, the public key
//! and the signature.

use std::collections::HashMap;
use std::sync::OnceLock;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use parking_lot::Mutex;
use ring::rand::{SecureRandom, SystemRandom};
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};

use crate::users::{TokenKey, User, UserId, Users};

/// Names the layout. All nodes of a cluster must agree on it.
const MARK: &str = "2.";
/// The bytes that the signature follows.
const HEAD: usize = 8 + 8 + size_of::<TokenKey>();
const SIGNATURE: usize = 64;

/// What a node keeps about tokens.
#[derive(Default)]
pub(super) struct Tokens {
    /// The tokens that this node has verified.
    pub verified: Mutex<HashMap<String, Verified>>,
    pub signer: OnceLock<Option<Signer>>,
}

#[derive(Clone)]
pub(super) struct Verified {
    pub user: UserId,
    /// The user's password hash at the time.
    pub hash: String,
    pub expires_s: u64,
}

impl Verified {
    pub fn has_password_of(&self, users: &Users) -> bool {
        users.get(self.user).is_some_and(|user| user.password == self.hash)
    }
}

/// A node's key.
pub(super) struct Signer(Ed25519KeyPair);

/// A token with a correct signature. It is valid only if the cluster knows its key.
pub(super) struct Signed<'a> {
    pub user: &'a User,
    pub expires_s: u64,
    pub key: TokenKey,
}

fn message(head: &[u8], user: &User) -> Vec<u8> {
    [head, user.password.as_bytes()].concat()
}

impl Signer {
    /// Creates a signer with a random key. `None` if the system provides no random numbers.
    pub fn generate() -> Option<Self> {
        let mut seed = [0; 32];
        SystemRandom::new().fill(&mut seed).ok()?;
        Ed25519KeyPair::from_seed_unchecked(&seed).ok().map(Self)
    }

    pub fn key(&self) -> TokenKey {
        let bytes = self.0.public_key().as_ref();
        bytes.try_into().expect("an Ed25519 key has 32 bytes")
    }

    pub fn sign(&self, user: &User, expires_s: u64) -> String {
        let mut token = [user.id.to_le_bytes(), expires_s.to_le_bytes()].concat();
        token.extend(self.key());
        let signature = self.0.sign(&message(&token, user));
        token.extend(signature.as_ref());
        format!("{MARK}{}", URL_SAFE_NO_PAD.encode(token))
    }
}

/// Checks a signed token. `None` unless the token is intact, has not expired, and is for a current
/// password hash.
pub(super) fn verify<'a>(
    token: &str,
    find: impl FnOnce(UserId) -> Option<&'a User>,
    now_s: u64,
) -> Option<Signed<'a>> {
    let mut bytes = [0; HEAD + SIGNATURE];
    let len = URL_SAFE_NO_PAD.decode_slice(token.strip_prefix(MARK)?, &mut bytes);
    let (head, signature) = bytes[..len.ok()?].split_at_checked(HEAD)?;
    let (id, rest) = head.split_first_chunk()?;
    let (expires_s, key) = rest.split_first_chunk()?;
    let user = find(u64::from_le_bytes(*id))?;
    let expires_s = u64::from_le_bytes(*expires_s);

    let verifier = UnparsedPublicKey::new(&ED25519, key);
    verifier.verify(&message(head, user), signature).ok()?;
    (now_s < expires_s).then_some(Signed { user, expires_s, key: key.try_into().ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user(hash: &str) -> User {
        User { id: 7, name: "ann".into(), password: hash.into(), grants: Vec::new() }
    }

    fn is_valid(token: &str, user: &User, now_s: u64) -> bool {
        verify(token, |_| Some(user), now_s).is_some()
    }

    #[test]
    fn a_token_ends_at_its_expiry_and_with_its_password() {
        let token = Signer::generate().unwrap().sign(&user("hash"), 100);
        assert!(is_valid(&token, &user("hash"), 99));
        assert!(!is_valid(&token, &user("hash"), 100));
        assert!(!is_valid(&token, &user("new hash"), 99));
    }

    #[test]
    fn a_changed_or_shortened_token_is_refused() {
        let user = user("hash");
        let token = Signer::generate().unwrap().sign(&user, 100);
        let bytes = URL_SAFE_NO_PAD.decode(&token[MARK.len()..]).unwrap();
        for place in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[place] ^= 1;
            for wrong in [&changed[..], &bytes[..place]] {
                let wrong = format!("{MARK}{}", URL_SAFE_NO_PAD.encode(wrong));
                assert!(!is_valid(&wrong, &user, 0));
            }
        }
    }

    #[test]
    fn a_token_with_the_mark_of_another_layout_is_refused() {
        let user = user("hash");
        let token = Signer::generate().unwrap().sign(&user, 100);
        for mark in ["", "1.", "2.", "3."] {
            let marked = format!("{mark}{}", &token[MARK.len()..]);
            assert_eq!(is_valid(&marked, &user, 99), mark == "2.", "{mark}");
        }
    }
}
