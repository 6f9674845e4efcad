use super::*;

const RELEASE: &str = "if redis.call(\"get\",KEYS[1]) == ARGV[1] then
    return redis.call(\"del\",KEYS[1]) else return 0 end";

/// The place in the table of the script with this text.
fn index(text: &str) -> Option<usize> {
    let found = Script::recognise(text.as_bytes())?;
    SCRIPTS
        .iter()
        .position(|script| std::ptr::eq(script, found))
}

#[test]
fn a_script_is_known_in_any_layout() {
    for (number, script) in SCRIPTS.iter().enumerate() {
        let text = script.text.join("\n");
        let layouts = [
            text.clone(),
            text.split_whitespace().collect::<Vec<_>>().join(" "),
            text.replace('\'', "\"").replace('\n', "\r\n\t"),
            text.replace("'get'", "'GET'").replace("'del'", "'DEL'"),
            text.replace(" end", "; end;"),
            text.replace('\n', " -- Says why.\n"),
            format!("--[[ Says\nwhat. ]]{text}\n-- the end"),
            text.replace(", ", ",").replace(" == ", "=="),
        ];
        for layout in layouts {
            assert_eq!(index(&layout), Some(number), "{layout}");
        }
    }
}

#[test]
fn a_script_that_means_something_else_is_unknown() {
    assert_eq!(index(RELEASE), Some(0));
    for (part, other) in [
        ("==", "~="),
        ("==", "= ="),
        ("KEYS[1]) == ARGV[1]", "ARGV[1]) == KEYS[1]"),
        ("\"del\",KEYS[1]", "\"del\",KEYS[2]"),
        ("\"del\"", "\"get\""),
        ("\"del\"", "del"),
        ("\"del\"", "\"\\100el\""),
        ("\"del\"", "\"del"),
        ("keys", "KEYS"),
        ("return 0", "return 1"),
        ("return 0", "return0"),
        ("return 0", "-- return 0"),
        ("return 0", "--[[ return ]] 0"),
        (" end", ""),
        (" end", " end return 1"),
        ("if", "--[==[ if"),
        ("redis.call", "redis.pcall"),
        ("redis.call", "REDIS.call"),
    ] {
        // One of the pairs changes nothing in the text itself.
        let text = if part == "keys" {
            RELEASE.replace(other, part)
        } else {
            RELEASE.replace(part, other)
        };
        assert_eq!(index(&text), None, "{text}");
    }
    assert_eq!(index("return redis.call('set', KEYS[1], ARGV[1])"), None);
    assert_eq!(index(""), None);
    assert_eq!(index("return 1"), None);
    let compares = SCRIPTS.iter().map(|script| script.text.join(" "));
    for text in compares.filter(|text| text.contains("'yes'")) {
        assert_eq!(
            index(&text.replace("'yes'", "'YES'")),
            None,
            "another value"
        );
    }
    assert_eq!(index(&format!("{RELEASE}{}", " ".repeat(MAX_TEXT))), None);
}

#[test]
fn scripts_are_found_by_their_digests_until_there_are_too_many() {
    let known = ScriptCache::default();
    let digest = known
        .load(RELEASE.as_bytes())
        .ok()
        .map(|(name, _)| name)
        .unwrap();
    assert!(
        known
            .by_name(digest.to_ascii_uppercase().as_bytes())
            .is_some()
    );
    assert!(known.load(b"return 1").is_err());
    for spaces in 1..=MAX_KNOWN {
        assert!(
            known
                .load(format!("{RELEASE}{}", " ".repeat(spaces)).as_bytes())
                .is_ok()
        );
        assert!(known.0.lock().len() <= MAX_KNOWN);
    }
    assert!(known.by_name(digest.as_bytes()).is_none());
}
