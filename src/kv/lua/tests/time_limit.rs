//! The time limit holds in every function of the sandbox, and in code without loops or calls.
//!
//! The cases are small in memory, but would take many seconds or minutes if nothing stopped them.
//! They are judged by CPU time, which a busy machine does not inflate.

use std::collections::BTreeSet;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

use super::{Value, eval, within};
use crate::kv::lua::patterns::longest_set;

const TIME_LIMIT: Duration = Duration::from_millis(100);
/// Includes loading the script and finishing one operation, unoptimised.
const MOST_CPU: Duration = Duration::from_secs(2);

/// `s` and `z` are long strings that convert to numbers and differ at their ends. `all` holds `s`
/// many times.
const DATA: &str = "local s = ('0'):rep(2^20) local z = s .. '1' \
                    local all = {} for i = 1, 7990 do all[i] = s end";

/// Functions, and the ways in which each is called as `f`.
const CASES: &[(&str, &[&str])] = &[
    // These read each of a few arguments once, or are written in Lua.
    (
        "assert error gcinfo getmetatable ipairs next pairs pcall rawequal rawget rawset select \
         setmetatable tonumber tostring type unpack xpcall \
         bit.arshift bit.bnot bit.bswap bit.lshift bit.rol bit.ror bit.rshift bit.tobit bit.tohex \
         math.abs math.acos math.asin math.atan math.atan2 math.ceil math.clamp math.cos math.cosh \
         math.deg math.exp math.floor math.fmod math.frexp math.isfinite math.isinf math.isnan \
         math.ldexp math.lerp math.log math.log10 math.map math.mod math.modf math.noise math.pow \
         math.rad math.random math.randomseed math.round math.sign math.sin math.sinh math.sqrt \
         math.tan math.tanh \
         string.byte string.len string.lower string.reverse string.sub string.upper \
         table.getn table.insert table.maxn table.remove \
         os.clock cjson.decode_invalid_numbers \
         cjson.decode_max_depth cjson.encode_invalid_numbers cjson.encode_keep_buffer \
         cjson.encode_max_depth cjson.encode_number_precision cjson.encode_sparse_array \
         redis.log redis.replicate_commands redis.set_repl redis.setresp redis.status_reply",
        &["f(unpack(all))", "f(all, unpack(all))"],
    ),
    ("math.max math.min string.char bit.band bit.bor bit.bxor", &["f(unpack(all))"]),
    (
        "redis.call redis.pcall redis.acl_check_cmd cmsgpack.pack",
        &["f(unpack(all))", "f(s:byte(1, 999000))"],
    ),
    ("string.format", &["f(('%d'):rep(#all), unpack(all))", "f(('%s'):rep(#all), unpack(all))"]),
    ("string.pack struct.pack", &["f(('d'):rep(#all), unpack(all))", "f(('x'):rep(2^22))"]),
    ("string.unpack struct.unpack string.packsize struct.size", &["f(('b'):rep(2^20), s)"]),
    ("string.rep", &["f('', 2^31 - 1)", "f(s, 1000)"]),
    (
        "string.find string.match",
        &[
            "f(s, '.-.-.-x')",
            "f(s, '[' .. ('x'):rep(2^14) .. '0]*')",
            "f(s .. s .. s .. s, z, 1, true)",
            "f(s, '%b01')",
        ],
    ),
    (
        "string.gmatch string.gfind",
        &["f(s, '.-.-.-x')()", "f(s, '[' .. ('x'):rep(2^14) .. '0]*')()"],
    ),
    (
        "string.gsub",
        &[
            "f(s, '[' .. ('x'):rep(2^14) .. '0]*', '')",
            "f(s, '(x?)', ('%1'):rep(2^18))",
            "f(s, '', s)",
        ],
    ),
    ("redis.error_reply", &["f(('\\n'):rep(2^20) .. 'x')"]),
    ("redis.sha1hex", &["f(s:rep(8))"]),
    ("table.concat", &["f(all)", "f(all, s)"]),
    ("table.sort", &["f(all, math.ldexp)", "f(all, math.randomseed)"]),
    ("table.foreach table.foreachi", &["f(all, math.randomseed)"]),
    (
        "cjson.encode cmsgpack.pack",
        &[
            "f(all)",
            "f(('\\1'):rep(2^24))",
            "local t = {} for i = 1, 40 do t = {t, t, t, t} end f(t)",
        ],
    ),
    (
        "cjson.decode",
        &["f('[' .. ('1,'):rep(2^22) .. '1]')", "f('\"' .. ('\\\\n'):rep(2^23) .. '\"')"],
    ),
    (
        "cmsgpack.unpack cmsgpack.unpack_one cmsgpack.unpack_limit",
        &["f('\\221\\0\\128\\0\\0' .. s:rep(8), f == cmsgpack.unpack_limit and 1 or 0)"],
    ),
];

/// Scripts run on the calling thread.
#[track_caller]
fn run_briefly(name: &str, body: &str) -> Result<Value, String> {
    let cpu_time = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap();
    let began = cpu_time();
    let result = within(TIME_LIMIT, &format!("{DATA} {body}"));
    let took = cpu_time() - began;
    assert!(took < MOST_CPU, "{name} overruns the time limit: {took:?}");
    let is_invalid = matches!(&result, Ok(Value::Error(text)) if text.contains("compiling"));
    assert!(!is_invalid, "{name}: {result:?}");
    result
}

#[test]
fn every_function_of_the_sandbox_has_a_case() {
    let list = "local names = {}
        local function add(prefix, library)
            for name, value in pairs(library) do
                if type(value) == 'function' then
                    names[#names + 1] = prefix .. name
                elseif type(value) == 'table' and name ~= '_G' and name ~= 'server' then
                    add(prefix .. name .. '.', value)
                end
            end
        end
        assert(server == redis and getmetatable('').__index == string)
        add('', _G)
        return table.concat(names, ' ')";
    let Ok(Value::Bulk(names)) = eval(list) else {
        panic!("{:?}", eval(list));
    };
    let offered: BTreeSet<_> = str::from_utf8(&names).unwrap().split(' ').collect();
    let tested = CASES.iter().flat_map(|(names, _)| names.split(' '));
    let tested: BTreeSet<_> = tested.collect();
    let differing: Vec<_> = offered.symmetric_difference(&tested).collect();
    assert!(differing.is_empty(), "no case or no function: {differing:?}");
}

#[test]
fn the_time_limit_holds_in_every_function() {
    for (names, calls) in CASES {
        for name in names.split(' ') {
            for call in *calls {
                let body = format!("local f = {name} {call}");
                drop(run_briefly(&format!("{name} as {call}"), &body));
            }
        }
    }
}

#[test]
fn the_time_limit_holds_without_loops_and_calls() {
    let data = "local big, x = s:rep(4), nil local other = big .. '1'";
    for statement in [
        "x = s .. z",
        "x = big < other",
        "x = s + 1",
        "x = -s",
        "for i = z, s do end",
        // A jump must not pass by the checkpoints.
        "if other < big then x = x + 1 + 1 + 1 + 1 + 1 end",
    ] {
        let body = format!("{data} {}", format!("{statement} ").repeat(10_000));
        let error = run_briefly(statement, &body).unwrap_err();
        assert!(error.contains("time limit"), "{statement}: {error}");
    }
}

#[test]
fn a_long_list_is_concatenated_in_steps_with_the_same_result() {
    for (first, last) in [(1, 4097), (1, 4098), (3, 8194), (2, 9000)] {
        let list = "local t = {} for i = 1, 9000 do t[i] = i end";
        let reply = eval(&format!("{list} return table.concat(t, ',', {first}, {last})"));
        let numbers: Vec<_> = (first..=last).map(|it| it.to_string()).collect();
        assert!(reply == Ok(Value::text(numbers.join(","))), "{first} to {last}");
    }
}

#[test]
fn sets_in_patterns_are_measured_as_luau_reads_them() {
    for (pattern, len) in [
        ("a%[bcd]", 0),
        ("[a-z]+[^,]", 3),
        ("[]abc]", 4),
        ("[^]abc]", 5),
        ("[a%]bcd]", 6),
        ("%b[][abcd]", 4),
        ("%b%%[abcd]", 4),
        ("%f[abcd]", 4),
        ("[abcd", 4),
    ] {
        assert_eq!(longest_set(pattern.as_bytes()), len, "{pattern}");
    }
}

#[test]
fn time_without_a_cpu_counts_only_towards_the_limit_on_wall_time() {
    let script =
        crate::kv::lua::Script { name: "waits", body: b"while true do redis.call('PING') end" };
    let mut calls = 0;
    let mut wait = |_: &[&[u8]]| {
        calls += 1;
        std::thread::sleep(3 * TIME_LIMIT);
        Ok(Value::OK)
    };
    let error = super::budget(TIME_LIMIT).run(script, (&[], &[]), &mut wait).unwrap_err();
    assert!(error.contains("time limit"), "{error}");
    assert!((2..=11).contains(&calls), "stopped after {calls} calls");
}
