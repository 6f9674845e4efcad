//! Compiling on a thread, and the meaning of code with checkpoints.

use std::time::Duration;

use super::{Script, Value, budget, error_of, eval, sha1_hex};

#[test]
fn chains_of_operators_on_many_levels_do_not_overflow_the_stack() {
    for link in ["+a", " or a", " and a", "<a", ".a", "()", "''", "[a]", ":a()"] {
        let chain = format!("{})", link.repeat(900)).repeat(20);
        let body = format!("local a = #ARGV return {}a{chain}", "(".repeat(20));
        match eval(&body) {
            Ok(Value::Error(text)) => assert!(text.contains("user_script:1"), "{link}: {text}"),
            other if link == "+a" => assert_eq!(other, Ok(Value::Int(18_001))),
            other => assert_eq!(other, Ok(Value::Int(1)), "{link}"),
        }
    }
}

#[test]
fn script_source_cannot_enable_the_optimizer() {
    // The optimizer would use instructions for this call that are refused.
    for directive in ["--!optimize 2", "--!native"] {
        let body = format!("{directive}\nreturn math.abs(-1)");
        assert_eq!(eval(&body), Ok(Value::Int(1)));
    }
    assert!(error_of("@native function f() end").contains("got '@'"));
    assert_eq!(eval("return '@native' -- @"), Ok(Value::text("@native")));
}

#[test]
fn the_scripts_of_a_request_share_one_compile_time_limit() {
    let mut budget = budget(Duration::from_secs(600));
    let mut compile = |body: &str, limit| {
        budget.compile_limit = limit;
        let (name, body) = (&sha1_hex(body.as_bytes()), body.as_bytes());
        budget.compile(Script { name, body })
    };
    assert_eq!(compile("return 1", Duration::from_secs(600)), Ok(()));
    let refusal = compile("return 2", Duration::from_micros(1)).unwrap_err();
    assert!(format!("{refusal:?}").contains("too long to compile"));
    assert_eq!(compile("return 1", Duration::ZERO), Ok(()), "it is cached");
}

/// Every kind of jump across `padding`, and most other instructions.
fn program(padding: &str) -> String {
    format!(
        "local n, log = 0, {{}}
        local function note(...) log[#log + 1] = table.concat({{n, ...}}, ':') end
        local object = {{size = 2, name = 'o', twice = function(self, ...) return 2 * ... end}}
        for i = 1, 3 do
            if i == 2 then {padding} elseif i < 2 and not (n > 5) then n = -n else n += 7 end
            note(i, tostring(i <= 2), object:twice(select(2, i, i % 2, 0)) ^ 2 // 3)
        end
        for key, value in pairs({{5}}) do {padding} note(key, value) end
        for _, value in ipairs({{1, 2, 3}}) do if value == 2 then continue end {padding} end
        local rounds = 0
        while true do rounds = rounds + 1 if rounds >= 3 then break end {padding} end
        repeat local left = rounds - 1 rounds = left {padding} until (function() return left end)() < 1
        note(`{{rounds}}`, if n ~= 0 then n / 2 else 0, object.missing or object.name)
        return table.concat(log, ' ') .. 1 .. n .. 2 .. n .. 3 .. n .. 4 .. n .. 5 .. n .. 6 .. n"
    )
}

#[test]
fn checkpoints_do_not_change_what_a_script_computes() {
    // From jumps that stay short to jumps that the compiler itself has to extend.
    for statements in [0, 1, 2, 3, 5, 1100, 3000, 7000] {
        let body = program(&"n = (n * 3 + 1) % 1009 ".repeat(statements));
        let expected: String = mlua::Lua::new().load(&body).eval().unwrap();
        assert_eq!(eval(&body), Ok(Value::text(expected)), "{statements}");
    }
}

#[test]
fn errors_name_their_line() {
    let lines = "n = n + 1 + n * 0\n".repeat(700);
    for (fault, error) in [
        ("n = n + {}", "ERR user_script:702: attempt to perform"),
        ("string.format('%d', {})", "ERR user_script:702: bad argument"),
        ("n = = 1", "(new function): user_script:702: Expected"),
    ] {
        let text = error_of(&format!("local n = 0\n{lines}{fault}\n{lines}"));
        assert!(text.contains(error), "{text}");
    }
}

#[test]
fn long_chains_of_arithmetic_keep_their_meaning() {
    let terms = [
        "n",
        "-n",
        "1e+1",
        "0x1e",
        ".5 * 2",
        "2 ^ -1 * 4",
        "#'a-b+\\''",
        "#[=[ ]] + ]=]",
        "#{n + 1, 2}",
        "t.x",
        "t['x'] % 2",
        "t:f'+'",
        "t.f{}",
        "(n - 1)",
        "(function(...) return ... + 1 end)(1)",
        "select('#', ...)",
        "n -- a + comment\n",
        "n --[[ ( ]]",
    ];
    let contexts = [
        "r = CHAIN",
        "r = CHAIN s = 1",
        "r = CHAIN + 1 (t.f)()",
        "r = CHAIN .. ''",
        "r = 0 < CHAIN and CHAIN",
        "r = ({k = CHAIN, CHAIN})[1]",
        "for i = CHAIN, CHAIN do r = i end",
        "r = 1 r += CHAIN",
    ];
    for (term, context) in terms.iter().flat_map(|it| contexts.map(|all| (it, all))) {
        let script = |chain: &str| {
            let body = context.replace("CHAIN", chain);
            format!(
                "local n, t, r, s = 3, {{x = 5, f = function() return 7 end}}
                local function run(...) {body} end run(1, 2) return tostring(r)"
            )
        };
        let value = eval(&script(&format!("1000 + 100 * ({term})"))).unwrap();
        let product = format!("1000{}", " * 1".repeat(300));
        let chain = format!("{product}{}", format!(" + {term} - {term} + {term}").repeat(100));
        assert_eq!(eval(&script(&chain)), Ok(value), "{term} in {context}");
    }
}

#[test]
fn an_error_in_a_long_chain_names_its_line() {
    let text = error_of(&format!("return 0{} + {{}} + 1", "\n + 1".repeat(400)));
    assert!(text.contains("user_script:401: attempt to"), "{text}");
}

#[test]
fn only_the_chains_that_do_not_compile_are_split() {
    let ones = |count| " + 1".repeat(count);
    let body = format!(
        "local function long() return (function(...) return ... end)(0){} end
        local a = 1 local function change() a = 1000 return long() end
        return a + change(){}",
        ones(5000),
        ones(20)
    );
    assert_eq!(eval(&body), Ok(Value::Int(6020)));
}
