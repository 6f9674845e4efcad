//! The tokens below cluster version 7, whose state has no place for keys.
//!
//! Such a token carries the password, sealed under a key derived from the user's stored hash, and a
//! node that opens it still has to verify the password. A token and a backup together reveal it.
//!
//! The layout is the user's id, the expiry in Unix seconds, a nonce, and the sealed password.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::rand::{SecureRandom, SystemRandom};

use crate::users::{MAX_PASSWORD, User, UserId};

/// Passwords are padded to a multiple of this, to hide their length.
const BLOCK: usize = 32;
/// Separates the password from its padding of zeros.
const END: u8 = 1;
const MAX_TOKEN: usize = 2 * MAX_PASSWORD + 256;

pub(in crate::etcd) struct Opened<'a> {
    pub user: &'a User,
    pub password: String,
    pub expires_s: u64,
}

fn key(user: &User) -> Option<LessSafeKey> {
    // A user without a password has no secret to derive a key from.
    let hash = Some(user.password.as_bytes()).filter(|hash| !hash.is_empty())?;
    let secret = Salt::new(HKDF_SHA256, b"raftkv etcd token").extract(hash);
    let key = secret.expand(&[], &CHACHA20_POLY1305).ok()?;
    Some(LessSafeKey::new(UnboundKey::from(key)))
}

pub(in crate::etcd) fn seal(user: &User, password: &str, expires_s: u64) -> Option<String> {
    let head = [user.id.to_le_bytes(), expires_s.to_le_bytes()].concat();
    let mut nonce = [0; NONCE_LEN];
    SystemRandom::new().fill(&mut nonce).ok()?;

    let mut sealed = [password.as_bytes(), &[END]].concat();
    sealed.resize(sealed.len().next_multiple_of(BLOCK), 0);
    let unique = Nonce::assume_unique_for_key(nonce);
    key(user)?.seal_in_place_append_tag(unique, Aad::from(&head), &mut sealed).ok()?;
    Some(URL_SAFE_NO_PAD.encode([&head, &nonce[..], &sealed].concat()))
}

/// Decrypts a sealed token. `None` unless the token is intact, has not expired, and is for a
/// current password hash.
pub(in crate::etcd) fn open<'a>(
    token: &str,
    find: impl FnOnce(UserId) -> Option<&'a User>,
    now_s: u64,
) -> Option<Opened<'a>> {
    let token = Some(token).filter(|token| token.len() <= MAX_TOKEN)?;
    let mut bytes = URL_SAFE_NO_PAD.decode(token).ok()?;
    let (head, rest) = bytes.split_first_chunk_mut::<16>()?;
    let (nonce, sealed) = rest.split_first_chunk_mut::<NONCE_LEN>()?;
    let user = find(UserId::from_le_bytes(*head.first_chunk()?))?;
    let expires_s = u64::from_le_bytes(*head.last_chunk()?);

    let nonce = Nonce::assume_unique_for_key(*nonce);
    let padded = key(user)?.open_in_place(nonce, Aad::from(head), sealed).ok()?;
    let end = padded.iter().rposition(|byte| *byte == END)?;
    let password = String::from_utf8(padded[..end].to_vec()).ok()?;

    // An empty password would be taken for a verified client certificate.
    (now_s < expires_s && !password.is_empty()).then_some(Opened { user, password, expires_s })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcd::token::tests::user;

    fn password(token: &str, user: &User, now_s: u64) -> Option<String> {
        open(token, |_| Some(user), now_s).map(|it| it.password)
    }

    #[test]
    fn a_token_ends_at_its_expiry_and_with_its_password() {
        for secret in ["secret", "\u{1}\0", &"x".repeat(MAX_PASSWORD)] {
            let token = seal(&user("hash"), secret, 100).unwrap();
            assert_eq!(password(&token, &user("hash"), 99).unwrap(), secret);
            assert_eq!(password(&token, &user("hash"), 100), None);
            assert_eq!(password(&token, &user("new hash"), 99), None);
        }
    }

    #[test]
    fn a_changed_token_is_refused() {
        let user = user("hash");
        let token = seal(&user, "secret", 100).unwrap();
        let bytes = URL_SAFE_NO_PAD.decode(token).unwrap();
        for place in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[place] ^= 1;
            assert_eq!(password(&URL_SAFE_NO_PAD.encode(changed), &user, 0), None);
        }
    }

    #[test]
    fn a_token_cannot_stand_for_a_certificate() {
        assert_eq!(seal(&user(""), "secret", 100), None);
        let token = seal(&user("hash"), "", 100).unwrap();
        assert_eq!(password(&token, &user("hash"), 0), None);
    }
}
