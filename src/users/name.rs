//! The names of users.
//!
//! From cluster version 8 a name is almost any text, because etcd's users are named by the common
//! names of their certificates. Output that separates fields with spaces must escape it.

/// How long a name can be, in bytes. A certificate's common name fits, with its 64 characters.
pub(crate) const MAX_TEXT_NAME: usize = 256;
/// How long a name can be at every cluster version, in bytes. Version 8 accepts up to 256.
pub const MAX_NAME: usize = 64;

/// Checks that a user can have this name. The audit log has placeholders such as `(node)`.
pub(crate) fn check_name(name: &str) -> Result<(), String> {
    let is_placeholder = name.starts_with('(') && name.ends_with(')');
    if !(1..=MAX_TEXT_NAME).contains(&name.len())
        || name.contains(char::is_control)
        || is_placeholder
    {
        return Err(format!(
            "\"{}\" cannot be a user's name: it has 1 to {MAX_TEXT_NAME} bytes without control \
             characters, and is not enclosed in parentheses",
            super::shortened(name.as_bytes())
        ));
    }
    Ok(())
}

/// Whether every cluster version accepts this name.
pub(crate) fn is_plain_name(name: &str) -> bool {
    let is_fine = |byte: u8| byte.is_ascii_alphanumeric() || b"._-@".contains(&byte);
    (1..=MAX_NAME).contains(&name.len()) && name.bytes().all(is_fine)
}

/// Writes each byte of a name's special characters as `mark` and two hexadecimal digits.
pub(crate) fn escape_name(name: &str, mark: &str, is_special: fn(char) -> bool) -> String {
    let mut escaped = String::new();
    for character in name.chars() {
        if is_special(character) {
            let text = character.to_string();
            escaped.extend(text.bytes().map(|byte| format!("{mark}{byte:02x}")));
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// A name as one field of a line for Redis clients.
pub(crate) fn name_as_field(name: &str) -> String {
    escape_name(name, "\\x", |character| character.is_whitespace() || "\\=".contains(character))
}
