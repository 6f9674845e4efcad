//! Rewords Luau's errors to match Lua 5.1's, as far as their texts allow.

/// Replaces a place in the sandbox by `place`. A built-in function names its caller, which is often
/// a wrapper. `None` if the text names no such place.
pub fn moved(text: &str, place: &str) -> Option<String> {
    let (_, why) = text.strip_prefix("sandbox:")?.split_once(':')?;
    Some(format!("{place}{why}"))
}

/// `missing` is a field that the script has just failed to find in a library.
pub fn reworded(text: &str, missing: Option<&str>) -> String {
    let start = match text.split_once(": ") {
        Some((place, _)) if place.starts_with("user_") => place.len() + 2,
        _ => 0,
    };
    let (place, why) = text.split_at(start);
    reason(why, missing).map_or_else(|| text.into(), |why| format!("{place}{why}"))
}

fn reason(text: &str, missing: Option<&str>) -> Option<String> {
    Some(match text.split(' ').collect::<Vec<_>>()[..] {
        ["attempt", "to", "modify", ..] => "Attempt to modify a readonly table".into(),
        ["attempt", "to", "call", "a", "nil", "value"] => {
            format!("attempt to call field '{}' (a nil value)", missing?)
        }
        ["attempt", "to", "index", kind, "with", ..] => format!("attempt to index a {kind} value"),
        ["attempt", "to", "compare", left, _, right] if left == right => {
            format!("attempt to compare two {left} values")
        }
        ["attempt", "to", "compare", left, _, right] => {
            format!("attempt to compare {left} with {right}")
        }
        ["attempt", "to", "concatenate", left, "with", right] => {
            let is_valid = matches!(left, "string" | "number");
            let kind = if is_valid { right } else { left };
            format!("attempt to concatenate a {kind} value")
        }
        ["attempt", "to", "perform", _, _, "on", "number", .., right] => {
            format!("attempt to perform arithmetic on a {right} value")
        }
        ["attempt", "to", "perform", _, _, "on", left, ..] => {
            format!("attempt to perform arithmetic on a {left} value")
        }
        ["invalid", "argument", ..] => text.replacen("invalid", "bad", 1),
        ["missing", "argument", .., "expected)"] => {
            text.replacen("missing", "bad", 1).replace("expected)", "expected, got no value)")
        }
        _ => return None,
    })
}
