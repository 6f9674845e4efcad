//! Calls every function of the Lua libraries with generated arguments, here and in a real
//! `redis-server`. Of an error, only the fact is compared.
#![cfg(feature = "lua")]

use std::collections::BTreeSet;
use std::time::Duration;

use raftkv::kv::{Kv, Limits};

use super::differences::comparable;
use super::oracle::Redis;
use crate::common::Nodes;
use crate::common::installed::{self, Server};
use crate::common::resp::{Client, bulk};

/// The calls of each form. `LUA_CALLS` in the environment sets another number.
const CALLS: usize = 40;

/// Functions, and the forms in which each is called. `@` is the function, and `$` and a letter a
/// generated [argument](Generator::argument).
#[rustfmt::skip]
const FORMS: &[(&str, &[&str])] = &[
    ("tostring tonumber type assert", &["@($v)", "@($n)"]),
    ("tonumber", &["@($t)", "@($t, $b)"]),
    ("tostring", &["$n .. $s", "$s .. $n .. $n .. $s .. $n .. $i .. $n .. $n", "$v .. $v",
        "$n % $n", "$n ^ $n", "$t + $n", "$s < $s"]),
    ("select", &["@($i, 1, 2, 3)", "@('#', $v, $v)"]),
    ("unpack", &["@($l)", "@($l, $i, $i)"]),
    ("error", &["select(2, pcall(@, $s, 0))"]),
    ("pcall", &["@(function(...) return ... end, $v, $v)"]),
    ("xpcall", &["@(function() return assert($v, 'no') end, type)"]),
    ("ipairs pairs", &["collect(@($l))"]),
    ("next table.getn table.maxn getmetatable", &["@($l)"]),
    ("rawequal", &["@($v, $v)"]),
    ("rawget", &["@($l, $i)"]),
    ("rawset", &["@($l, $i, $v)"]),
    ("setmetatable", &["@({}, {__index = $l})[$i]", "@({}, {__concat = rawequal}) .. $v"]),
    ("string.len string.lower string.upper string.reverse redis.sha1hex", &["@($s)", "@($v)"]),
    ("string.sub string.byte", &["@($s, $p)", "@($s, $p, $p)", "@($n, $i, $i)"]),
    ("string.char", &["@($i, $b)"]),
    ("string.rep", &["@($v, $i)"]),
    ("string.find string.match", &["@($s, $m)", "@($s, $m, $p)", "@($n, $m)"]),
    ("string.find", &["@($s, $s, $p, true)"]),
    ("string.gmatch string.gfind", &["collect(@($s, $m))"]),
    ("string.gsub", &["@($s, $m, $r)", "@($s, $m, $r, $i)", "@($s, '.', $n)",
        "@($s, $m, {a = $v})", "@($s, $m, function() return $v end)"]),
    ("string.format", &["@($f, $n)", "@($f .. '%%' .. $f, $i, $n)",
        "@('%5s|%-7.2s|%q', $s, $s, $s)"]),
    ("table.concat", &["@($l)", "@($l, $n)", "@($l, $s, $i, $i)"]),
    ("table.insert", &["after(@, $l, $v)", "after(@, $l, $b % 6 + 1, $n)"]),
    ("table.remove", &["after(@, $l)", "after(@, $l, $i)"]),
    ("table.sort", &["after(@, {$s, $s, $s, $s})",
        "after(@, {$i, $i, $i, $i, $i, $i, $i, $i, $i}, function(a, b) return a % 3 < b % 3 end)"]),
    ("table.foreach table.foreachi", &["@($l, function(k, v) if k > $i then return v end end)"]),
    ("math.abs math.acos math.asin math.atan math.ceil math.cos math.cosh math.deg math.exp \
      math.floor math.frexp math.log math.log10 math.modf math.rad math.sin math.sinh math.sqrt \
      math.tan math.tanh bit.tobit bit.bnot bit.bswap bit.tohex", &["@($n)"]),
    ("math.atan2 math.fmod math.mod math.ldexp math.log math.max math.min math.pow bit.band \
      bit.bor bit.bxor bit.lshift bit.rshift bit.arshift bit.rol bit.ror",
        &["@($n, $n)", "@($v, $i)"]),
    ("bit.tohex", &["@($n, $i)"]),
    ("math.random", &["math.randomseed($n), @(), @(), @(1000000)", "math.randomseed($i), @($p)",
        "math.randomseed($i), @($i, $p)"]),
    ("math.randomseed", &["@($v)"]),
    ("struct.pack", &["@($k, $i, $w, $w, $w, $w)", "@($k, $s, $s)", "@('>d<f', $n, $n)"]),
    ("struct.unpack", &["@($k, $d .. $d .. $d)", "@($k, $d .. $d, $b)"]),
    ("struct.size", &["@($k)"]),
    ("cjson.encode cmsgpack.pack", &["@($n)", "@($v)", "@($o)", "@($d)"]),
    ("cjson.decode", &["@($j)", "@($t)", "@(cjson.encode($o))", "@(string.format('%.17g', $n))",
        "select(2, pcall(@, $j)):gsub('^user_script:%d+: ', ''):sub(1)"]),
    ("cjson.encode_number_precision", &["@($b % 14 + 1), cjson.encode({0.1 + $i, $w}), @(14)"]),
    ("cjson.encode_invalid_numbers",
        &["@(({'on', 'null', true})[$b % 3 + 1]), cjson.encode($n), @(false)"]),
    ("cjson.decode_invalid_numbers", &["@(false), (pcall(cjson.decode, $t)), @(true)"]),
    ("cjson.encode_max_depth", &["@($b % 3 + 1), (pcall(cjson.encode, $o)), @(1000)"]),
    ("cjson.decode_max_depth", &["@($b % 3 + 1), (pcall(cjson.decode, $j)), @(1000)"]),
    ("cjson.encode_sparse_array",
        &["@(true, $b % 4, $b), cjson.encode({[$b + 1] = 1}), @(false, 2, 10)"]),
    ("cjson.encode_keep_buffer", &["@($i > 0), @()"]),
    ("cmsgpack.unpack", &["@(cmsgpack.pack($o, $n))", "@(cmsgpack.pack($o):sub(1, $i))"]),
    ("cmsgpack.unpack_one", &["@(cmsgpack.pack($o, $n))", "@(cmsgpack.pack(1, 2, 3), $i)"]),
    ("cmsgpack.unpack_limit", &["@(cmsgpack.pack(1, $o, $n), $b % 4 + 1, $b % 2)"]),
    ("redis.call redis.pcall", &["@('ECHO', $s)", "@('ECHO', $b)",
        "@('ECHO', $i > 0 and 1 or {})"]),
    ("redis.error_reply redis.status_reply", &["@($s)", "@($v)", "@('-' .. $s .. '\\r\\n')"]),
    ("redis.setresp", &["@($i)"]),
    ("redis.log", &["@($i, $s)"]),
    ("redis.acl_check_cmd", &["@('GET', $s)"]),
    ("redis.replicate_commands", &["@()"]),
];

/// The functions that docs/reference/lua.md lists as missing or different.
const DIFFERENT: &str = "collectgarbage gcinfo load loadstring string.dump table.setn cjson.new \
    redis.breakpoint redis.debug redis.set_repl";

/// `try` calls a function, and describes its results exactly.
const PRELUDE: &str = r"
    local function show(value)
        if type(value) == 'number' then
            return value ~= value and 'nan' or string.format('%.17g', value)
        elseif type(value) == 'string' then
            return '<' .. value:gsub('[^ -~]', function(it) return '\\' .. it:byte() end) .. '>'
        elseif type(value) ~= 'table' then
            return type(value) == 'boolean' and tostring(value) or type(value)
        end
        local parts = {}
        for key, item in pairs(value) do parts[#parts + 1] = show(key) .. '=' .. show(item) end
        table.sort(parts)
        return '{' .. table.concat(parts, ' ') .. '}'
    end
    local function results(ok, ...) return ok and select('#', ...) .. show({...}) or 'error' end
    local function try(call) return results(pcall(call)) end
    local function collect(...)
        local all = {}
        for first, second in ... do all[#all + 1] = {first, second} end
        return all
    end
    local function after(change, list, ...) return list, change(list, ...) end
";

/// Draws Lua expressions with SplitMix64.
struct Generator(u64);

impl Generator {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let bits = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let bits = (bits ^ bits >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        (bits ^ bits >> 31) % bound
    }

    /// One of the forms between `|`.
    fn pick(&mut self, forms: &str) -> String {
        let forms: Vec<_> = forms.split('|').collect();
        let place = self.below(forms.len() as u64);
        self.expand(forms[place as usize])
    }

    /// A string literal of up to `most` parts.
    fn text(&mut self, most: u64, parts: &str) -> String {
        let parts: String = (0..self.below(most + 1)).map(|_| self.pick(parts)).collect();
        format!("('{parts}')")
    }

    fn expand(&mut self, form: &str) -> String {
        let mut parts = form.split('$');
        let mut text = parts.next().unwrap().to_string();
        for part in parts {
            text += &self.argument(part.as_bytes()[0]);
            text += &part[1..];
        }
        text
    }

    fn argument(&mut self, kind: u8) -> String {
        match kind {
            b'z' => "$".into(),
            b'b' => self.below(38).to_string(),
            b'x' => self.below(1 << 53).to_string(),
            b'i' => format!("({})", self.below(14) as i64 - 4),
            // A whole number.
            b'w' => self.pick("$i|$x|(-$x)|(2^$b)|(-2^$b)|($x % 70000)"),
            // An index into a string.
            b'p' => self.pick("$i|$i|$i|$w|($i + 0.5)|'2'|(2^31)|(2^53)|(-2^53)"),
            b'n' => self.pick(
                "$i|$w|($i / 2)|($i / 7)|($x / 10^($b % 20))|($x * 10^($b * 7))|0.$x|$xe-$b|\
                 (0.1 + 0.2)|1e14|1e15|1e100|(2^63)|(-2^63)|(1 / 0)|(-1 / 0)|5e-324",
            ),
            b's' => self.text(6, r"a|a|b|Z|1|23| |-|.|%|(|)|\n|\200|ab"),
            // Binary data.
            b'd' => self.text(9, r"\000|\001|\002|\031|\127|\128|\255|a|/|\\|\t"),
            // What may be a number.
            b't' => self.text(3, "1|0|$b|$x|.|.5|-|+|e|E-|e3| |0x|f|inf|nan"),
            b'v' => self.pick("$i|$n|$s|$s|$t|nil|true|false"),
            b'l' => self.pick("{}|{$s}|{$n, $n}|{$i, $s, $n, $s}|{$i, $i, $i, true}"),
            // Maps have one key, because the order of keys differs.
            b'o' => self.pick("$n|$s|$l|{$o,$o}|{[$s]=$o}|{[$b^3]=$i}|{[$i/3]=$i}|{[$b]=1}"),
            // A pattern, a replacement, and the formats of `string.format` and `struct`.
            b'm' => {
                self.text(3, "a|.|%a|%d+|%s*|[ab]|[^a]-|(.)|(%w+)|()|^|$z|%-|%b()|%f[%w]|b?|%1")
            }
            b'r' => self.text(3, "x|%0|%1|%2|%%|%-|%x| |%"),
            b'f' => self.pick(
                "'%d'|'%5d'|'%-+6i'|'%05u'|'%x'|'%#X'|'%o'|'%e'|'%.3f'|'%10.4g'|'%G'|'%s'|'%.5s'|\
                 '%22s'|'%q'|'%y'",
            ),
            b'k' => self.text(4, "b|B|h|H|i|I|l|L|T|i3|I2|i16|f|d|x|>|<|!|!4|!2|c|c2|c0|s| |z"),
            b'j' => self.text(3, "$J|$J|$J|$J|$J|$J|[|]|{|}|,|:| |\"|x"),
            b'J' => self.pick(
                "$x|-$b.$x|$x$xe-$b|1e999|-0|null|true|false|$Q|[]|{}|[$J,$J]|[ $J ]|{$Q:$J}|NaN",
            ),
            b'Q' => self.pick(
                r#""a"|""|"\200\t"|"\\n\\/"|"\\u00e9\\u0000"|"\\ud83d\\ude00"|"\\ud83d"|"\\x""#,
            ),
            other => panic!("no argument is called {}", char::from(other)),
        }
    }
}

/// On a busy machine, compiling may exceed its time limit.
pub fn eval(client: &mut Client, script: &str) -> String {
    let mut replies = (0..20).map(|_| client.eval(script, "0"));
    let reply = replies.find(|it| !it.contains("too long to compile"));
    reply.expect("the script compiles")
}

fn bulk_strings(reply: &str) -> Vec<&str> {
    assert!(reply.starts_with('*'), "{reply}");
    reply.lines().skip(2).step_by(2).collect()
}

#[test]
#[ignore = "needs redis-server"]
fn lua_library_functions_match_redis() {
    let store = || Kv::new(Limits::default()).with_script_time_limit(Some(Duration::from_secs(3)));
    let (redis, nodes) = (Redis::start(), Nodes::of_store(store));
    let mut clients = [Client::connect(redis.address), nodes.client(0)];
    let count = std::env::var("LUA_CALLS").map_or(CALLS, |it| it.parse().unwrap());
    let (mut generator, mut differences) = (Generator(1), Vec::new());
    for (names, forms) in FORMS {
        let names = names.split(' ');
        for form in names.flat_map(|name| forms.iter().map(move |it| it.replace('@', name))) {
            let calls = Vec::from_iter((0..count).map(|_| generator.expand(&form)));
            let tries = calls.iter().map(|it| format!("try(function() return {it} end),\n"));
            let script = format!("{PRELUDE} return {{{}}}", String::from_iter(tries));
            let mut replies = clients.each_mut().map(|it| comparable(&eval(it, &script)));
            // Valkey 9 does not trim the line breaks of an error's text.
            let keeps_breaks = matches!(installed::server(), Server::Valkey(9, _));
            if keeps_breaks && form.starts_with("redis.error_reply") {
                replies = replies.map(|it| it.replace("\\13", "").replace("\\10", ""));
            }
            let [expected, found] = replies.each_ref().map(|reply| bulk_strings(reply));
            assert_eq!([expected.len(), found.len()], [count; 2], "{form}");
            if expected.iter().all(|it| *it == "error") {
                differences.push(format!("{form} always fails, so it shows nothing"));
            }
            let wrong = (0..count).filter(|it| found[*it] != expected[*it]).take(3);
            differences.extend(
                wrong.map(|it| format!("{}: {}, not {}", calls[it], found[it], expected[it])),
            );
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
#[ignore = "needs redis-server"]
fn every_library_function_of_redis_is_compared() {
    let redis = Redis::start();
    let list = "local names = {}
        for _, library in ipairs({'_G', 'string', 'table', 'math', 'bit', 'struct', 'cjson',
            'cmsgpack', 'redis'}) do
            for name, value in pairs(_G[library]) do
                if type(value) == 'function' and name:sub(1, 1) ~= '_' then
                    names[#names + 1] = (library .. '.' .. name):gsub('^_G.', '')
                end
            end
        end
        return names";
    let reply = Client::connect(redis.address).eval(list, "0");
    let known = FORMS.iter().map(|(names, _)| *names).chain([DIFFERENT]);
    let known: BTreeSet<_> = known.flat_map(|names| names.split(' ')).collect();
    let mut missing = bulk_strings(&reply);
    assert!(missing.len() > 100, "{missing:?}");
    missing.retain(|name| !known.contains(name));
    if matches!(installed::server(), Server::Redis(8, 2..)) {
        missing.retain(|name| *name != "cjson.decode_array_with_array_mt");
    }
    assert_eq!(missing, [""; 0]);
}

#[test]
fn escapes_in_string_literals_are_those_of_lua_5_1() {
    let nodes = Nodes::start(1);
    let mut client = nodes.client(0);
    for (literal, text) in [
        (r#""\x41\u{41}a\z b""#, "x41u{41}az b"),
        (r"'\\x41\65\'\x'", r"\x41A'x"),
        (r"[[\x41]] -- '\x", r"\x41"),
    ] {
        assert_eq!(eval(&mut client, &format!("return {literal}")), bulk(text), "{literal}");
    }
}

#[test]
fn a_zero_byte_never_cuts_a_script_short() {
    let nodes = Nodes::start(1);
    let mut client = nodes.client(0);
    for (script, text) in [
        ("local a = 'a' -- \0\nreturn a", "a"),
        ("--\0[[\nreturn 'a' --[=[ ]\0=] ]=] .. 'b'", "ab"),
        ("return 'a\x001' .. \"\\\x002\\\\\0\"", "a\x001\x002\\\0"),
        ("return 'a'\0\n", "a"),
    ] {
        assert_eq!(client.eval(script, "0"), bulk(text), "{script:?}");
    }
    let refusal = client.eval("local a\nreturn [[a\0b]]", "0");
    assert!(refusal.contains("user_script:2: a zero byte"), "{refusal}");

    let script =
        "local a = 'x\\'' -- one\nlocal b = [=[y]=] --[[ two ]] a = a .. \"z\"\nreturn {a, b, 7}";
    let mut answered = 0;
    for place in 0..=script.len() {
        let reply = client.eval(&[&script[..place], &script[place..]].join("\0"), "0");
        assert!(reply.starts_with('-') || reply.ends_with(":7\r\n"), "at {place}: {reply}");
        answered += usize::from(!reply.starts_with('-'));
    }
    assert!(answered > 15, "{answered}");
}
