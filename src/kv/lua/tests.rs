use std::time::Duration;

use super::{Script, TimeBudget};
use crate::resp::{Value, sha1_hex};

mod compiling;
mod time_limit;

/// Unoptimised on a busy machine, a long text may take longer to compile than a node allows.
fn budget(time_limit: Duration) -> TimeBudget {
    let mut budget = TimeBudget::new(time_limit);
    budget.compile_limit = Duration::from_secs(600);
    budget
}

/// Runs a script whose commands are all answered with their last word.
fn within(time_limit: Duration, body: &str) -> Result<Value, String> {
    let script = Script { name: &sha1_hex(body.as_bytes()), body: body.as_bytes() };
    let mut echo = |words: &[&[u8]]| Ok(Value::copied(words[words.len() - 1]));
    budget(time_limit).run(script, (&[b"key"], &[b"argument"]), &mut echo)
}

fn eval(body: &str) -> Result<Value, String> {
    within(Duration::from_secs(600), body)
}

#[track_caller]
fn error_of(body: &str) -> String {
    match eval(body) {
        Ok(Value::Error(text)) => text.into(),
        other => panic!("{body}: {other:?}"),
    }
}

#[test]
fn endless_scripts_are_stopped_even_under_pcall() {
    for body in [
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "xpcall(function() while true do end end, function() while true do end end)",
        "pcall(function() while true do end end) return 1",
        "return string.find(string.rep('a', 20000), '.-.-.-.-.-b')",
        "return string.gsub(string.rep('a', 20000), 'a*a*a*a*b', '')",
    ] {
        let error = within(Duration::from_millis(20), body).unwrap_err();
        assert!(error.contains("time limit"), "{body}: {error}");
    }
    assert_eq!(eval("return KEYS[1] .. ARGV[1]"), Ok(Value::text("keyargument")));
}

#[test]
fn encoding_is_stopped_at_the_time_limit() {
    // Each traversal passes many empty slots and yields nothing.
    let tables = "local t = {} for i = 1, 2^18 do t[i] = 1 end for i = 1, 2^18 do t[i] = nil end \
                  local all, it = {}, {map = t} for i = 1, 500000 do all[i] = it end";
    for result in ["#cjson.encode(all)", "#cmsgpack.pack(all)", "all"] {
        let error = within(Duration::from_secs(2), &format!("{tables} return {result}"));
        assert!(error.unwrap_err().contains("time limit"), "{result}");
    }
}

#[test]
fn json_numbers_have_the_precision_that_was_set() {
    let reply = eval("cjson.encode_number_precision(3) return cjson.encode({1.23456, 12345})");
    assert_eq!(reply, Ok(Value::text("[1.23,1.23e+04]")));
}

#[test]
fn limits_on_memory_and_nesting_cannot_be_caught() {
    for (body, limit) in [
        ("pcall(string.rep, 'x', 500e6) return 1", "memory limit"),
        ("local s = 'x' while true do s = s .. s end", "memory limit"),
        ("local function f() return 1 + f() end pcall(f) return 1", "too deeply"),
        ("local function f() string.gsub('a', 'a', f) end pcall(f) return 1", "too deeply"),
        ("local t = {('x'):rep(1e5)} for i = 1, 40 do t = {t, t} end return t", "reply exceeds"),
    ] {
        let error = eval(body).unwrap_err();
        assert!(error.contains(limit), "{body}: {error}");
    }
}

#[test]
fn the_memory_limit_is_lifted_only_for_conversions_that_cannot_reach_it() {
    const LIMIT: usize = 4 << 20;
    for count in [1_usize << 8, 1 << 12, 1 << 14, 1 << 17] {
        let lua = mlua::Lua::new();
        let library = super::formats::cmsgpack(&lua, &Default::default()).unwrap();
        let unpack: mlua::Function = library.get("unpack").unwrap();
        // An array of empty tables, which take the most memory for their encoding.
        let packed = [&[0xdd][..], &(count as u32).to_be_bytes(), &vec![0x90; count]].concat();
        let packed = lua.create_string(packed).unwrap();
        lua.set_memory_limit(LIMIT).unwrap();
        let result = unpack.call::<mlua::Table>(packed);
        assert_eq!(result.is_ok(), count < 1 << 16, "{count} tables within the limit");
        assert_eq!(lua.set_memory_limit(0).unwrap(), LIMIT);
    }
}

#[test]
fn the_memory_limit_holds_after_each_conversion() {
    for conversion in [
        "redis.call('echo', 'a')",
        "cjson.decode('[1]')",
        "pcall(cjson.decode, '[1')",
        "cmsgpack.unpack('a')",
        "pcall(cmsgpack.unpack, '\\145')",
    ] {
        let error = eval(&format!("{conversion} return #('x'):rep(200e6)")).unwrap_err();
        assert!(error.contains("memory limit"), "{conversion}: {error}");
    }
}

#[test]
fn nothing_outside_the_sandbox_is_reachable() {
    let names = "io debug require load loadstring loadfile dofile getfenv setfenv newproxy \
                 coroutine print collectgarbage buffer";
    for name in names.split(' ') {
        assert!(error_of(&format!("return {name}")).contains("nonexistent global"), "{name}");
    }
    for body in [
        "x = 1",
        "rawset(_G, 'x', 1)",
        "redis.call = nil",
        "string.rep = nil",
        "cjson.encode = nil",
        "getmetatable('').__index = nil",
        "getmetatable(_G).__index = nil",
        "setmetatable(_G, {})",
    ] {
        assert!(error_of(body).contains("readonly table"), "{body}");
    }
}

#[test]
fn bytecode_and_deeply_nested_source_do_not_compile() {
    let bytecode = mlua::chunk::Compiler::new().compile("return 1").unwrap();
    let script = Script { name: "bytecode", body: &bytecode };
    assert!(budget(Duration::ZERO).compile(script).is_err());
    for body in ["(".repeat(100_000), "{".repeat(100_000), "1<".repeat(100_000)] {
        assert!(error_of(&format!("return {body}1")).contains("Error compiling"));
    }
}

#[test]
fn cyclic_and_deep_data_is_refused_by_the_encoders() {
    assert!(error_of("local t = {} t[1] = t return cjson.encode(t)").contains("nesting"));
    assert!(error_of("return cjson.decode(('['):rep(1e5))").contains("nested"));
    assert!(error_of("return cmsgpack.unpack(('\\145'):rep(1e5))").contains("nested"));
}

#[test]
fn a_script_does_not_inherit_the_settings_of_another() {
    eval("redis.setresp(3) cjson.encode_max_depth(1) KEYS[1] = 'changed'").unwrap();
    let reply = eval("return {true, cjson.encode({{KEYS[1]}})}");
    assert_eq!(reply, Ok(Value::Array(vec![Value::Int(1), Value::text("[[\"key\"]]")])));
}
