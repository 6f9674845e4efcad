//! Has no tests; see `Cargo.toml`.
