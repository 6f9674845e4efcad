//! Password hashing with argon2id, so that a stolen log or backup reveals no password. One guess
//! costs 19 MiB of memory and about 20 ms.

use argon2::Argon2;
use argon2::password_hash::phc::PasswordHash;
use argon2::password_hash::{PasswordHasher, PasswordVerifier};

use crate::util::input::BOM;

/// The longest password, in bytes.
pub const MAX_PASSWORD: usize = 1024;

/// The memory that a hash may take, so that no hash can stop a node. The library chooses 19 MiB.
const MAX_MEMORY_KIB: u32 = 64 << 10;
/// The passes over that memory that a hash may take. The library chooses 2.
const MAX_PASSES: u32 = 4;

/// Hashes a password with a random salt, as a PHC string.
///
/// ```
/// use raftkv::users::{hash, is_password};
///
/// let kept = hash("correct horse")?;
/// assert!(is_password("correct horse", &kept));
/// assert!(!is_password("battery staple", &kept));
/// # Ok::<(), String>(())
/// ```
///
/// # Errors
/// If the password is empty or too long.
pub fn hash(password: &str) -> Result<String, String> {
    if password.is_empty() || password.len() > MAX_PASSWORD {
        return Err(format!("a password has 1 to {MAX_PASSWORD} bytes"));
    }
    let hash = Argon2::default().hash_password(password.as_bytes());
    let hash = hash.map_err(|error| format!("cannot hash a password: {error}"))?;
    Ok(hash.to_string())
}

/// A hash that no known password matches, and that takes as long to verify as those of [`hash`].
pub(crate) const UNMATCHED: &str = "$argon2id$v=19$m=19456,t=2,p=1$AAAAAAAAAAAAAAAAAAAAAA$\
                                    AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";

/// Verifies a password against a hash. A leading byte-order mark does not count on either side:
/// it comes from the editor that saved a password file.
pub fn is_password(password: &str, hash: &str) -> bool {
    let Ok(hash) = PasswordHash::new(hash) else {
        return false;
    };

    let cost = |name| hash.params.get_decimal(name).unwrap_or(u32::MAX);
    let is_cheap = cost("m") <= MAX_MEMORY_KIB && cost("t") <= MAX_PASSES;
    let fits = |text: &str| Argon2::default().verify_password(text.as_bytes(), &hash).is_ok();
    let other_form = || match password.strip_prefix(BOM) {
        Some(rest) => rest.to_string(),
        None => format!("{BOM}{password}"),
    };
    let is_legal = password.len() <= MAX_PASSWORD && !password.trim_start_matches(BOM).is_empty();
    is_cheap && is_legal && (fits(password) || fits(&other_form()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_is_not_part_of_a_password() {
        for kept in ["secret", "\u{feff}secret"].map(|it| hash(it).unwrap()) {
            assert!(is_password("secret", &kept) && is_password("\u{feff}secret", &kept));
            assert!(!is_password("\u{feff}secre", &kept));
        }
        assert!(!is_password("", &hash("\u{feff}").unwrap()));
    }

    #[test]
    fn the_unmatched_hash_costs_what_a_real_one_does() {
        let cost = |text: &str| {
            let hash = PasswordHash::new(text).unwrap();
            (hash.algorithm, hash.version, hash.params, text.len())
        };
        assert_eq!(cost(UNMATCHED), cost(&hash("secret").unwrap()));
        assert!(!is_password("secret", UNMATCHED));
    }
}
