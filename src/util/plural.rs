//! Writes a number with its noun, in messages for people.

use std::fmt::Display;

/// "1 key" or "2 keys". The words may include a verb: `counted(n, "key was", "keys were")`.
pub(crate) fn counted(count: impl Display, one: &str, many: &str) -> String {
    let count = count.to_string();
    let words = if count == "1" { one } else { many };
    format!("{count} {words}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_takes_the_singular() {
        let all = [0, 1, 2, 11].map(|count| counted(count, "key", "keys"));
        assert_eq!(all, ["0 keys", "1 key", "2 keys", "11 keys"]);
    }
}
