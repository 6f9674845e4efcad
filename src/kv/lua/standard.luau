-- Builds the standard library of Lua 5.1 from that of Luau, and the library `bit`.
--
-- A wrapper has one of two purposes. It converts arguments as Lua 5.1 does, which writes numbers
-- with 14 digits and reads integers with 64 bits. Or it limits the arguments of a built-in function
-- that the time limit cannot interrupt.
--
-- Most wrappers go into `globals`. Those of `string` replace the functions in the library itself,
-- because method calls on strings use that table. `builtin` keeps the originals.
local native: any = ...

local function pick(library: any, names: string): any
    local picked = {}
    for name in string.gmatch(names, "%S+") do
        picked[name] = library[name]
    end
    return picked
end

local globals = pick(_G, [[assert error gcinfo getmetatable ipairs next pairs rawequal
    rawget rawset select setmetatable tonumber type]])
-- Portable scripts choose their code by this.
globals._VERSION = "Lua 5.1"
globals.os = pick(os, "clock")

-- Conversions. Each returns a value of another type unchanged, for the built-in function to refuse.

local find, format, gsub = string.find, string.format, string.gsub

-- Whether Luau may write other digits for this value than Lua 5.1.
local function needs_conversion(value: any): boolean
    return type(value) == "number" and (value % 1 ~= 0 or value >= 1e14 or value <= -1e14)
end

local function as_text(value: any): any
    return if needs_conversion(value) then format("%.14g", value) else value
end

-- Compiled code passes the operands of each `..` through this function: see `checkpoints.rs`.
local function operands(a: any, b: any, c: any, d: any, e: any, f: any): ...any
    if type(a) == "number" then a = as_text(a) end
    if type(b) == "number" then b = as_text(b) end
    if c and type(c) == "number" then c = as_text(c) end
    if d and type(d) == "number" then d = as_text(d) end
    if e and type(e) == "number" then e = as_text(e) end
    if f and type(f) == "number" then f = as_text(f) end
    return a, b, c, d, e, f
end

function globals.tostring(...: any): string
    local value = ...
    return if type(value) == "number" then tostring(as_text(value)) else tostring(...)
end

local INT_MAX = 2 ^ 31 - 1

-- An index into a string, within the 32 bits that Luau reads.
local function as_position(value: any): any
    local number = tonumber(value)
    if not number or math.abs(number) <= INT_MAX then
        return value
    end
    return if number > 0 and number < 2 ^ 63 then INT_MAX else -INT_MAX
end

-- The low 32 bits of a number's integer part, as a signed number.
local function as_int(value: any): any
    local number = tonumber(value)
    if not number then
        return value
    elseif not (math.abs(number) < 2 ^ 63) then
        return 0
    end
    local low = math.modf(number) % 2 ^ 32
    return if low > INT_MAX then low - 2 ^ 32 else low
end

local function check_number(value: any, place: number, name: string): number
    return tonumber(value)
        or error(`bad argument #{place} to '{name}' (number expected, got {type(value)})`)
end

-- Limits

-- Far more than `unpack` returns. Each argument of a Rust function takes one of a million slots.
local MAX_ARGUMENTS = 2 ^ 16

-- For a function that reads each argument in full, although all may be the same large string.
local function with_limited_arguments(builtin: any): any
    return function(...: any): ...any
        local count = select("#", ...)
        if count > MAX_ARGUMENTS then
            error("too many arguments")
        elseif count > 4 then
            local values, bytes = { ... }, 0
            for place = 1, count do
                local value = values[place]
                bytes += if type(value) == "string" then #value else 0
            end
            if bytes > 2 ^ 27 then
                error("arguments too long")
            end
        end
        return builtin(...)
    end
end

local function length(text: any): number
    -- A number is converted, and anything else is refused.
    return if type(text) == "string" then #text else 32
end

local function check_sets(text: any, pattern: any)
    local most = 2 ^ 29 / length(text)
    if type(pattern) == "string" and #pattern > most and native.longest_set(pattern) > most then
        error("string and pattern too long to search")
    end
end

-- The time is not checked when one built-in function calls another.
local function interruptible(callback: any): any
    if type(callback) ~= "function" or debug.info(callback, "s") ~= "[C]" then
        return callback
    end
    return function(...: any): ...any
        return callback(...)
    end
end

-- string

local builtin = table.clone(string)

for name, convert in pick(builtin, "len lower reverse upper") do
    string[name] = function(text: any): any
        return convert(as_text(text))
    end
end

for name, cut in pick(builtin, "byte sub") do
    string[name] = function(text: any, first: any, last: any): ...any
        return cut(as_text(text), as_position(first), as_position(last))
    end
end

function string.rep(text: any, count: any): string
    return builtin.rep(as_text(text), as_int(count))
end

string.char = with_limited_arguments(builtin.char)
string.pack = with_limited_arguments(builtin.pack)

local format_converted = with_limited_arguments(function(template: any, ...: any): string
    if type(template) ~= "string" or not find(template, "%%[-+ #.%d]*[sq]") then
        return format(as_text(template), ...)
    end
    local values, place = table.pack(...), 0
    for letter in builtin.gmatch(template, "%%[-+ #.%d]*(.)") do
        place += if letter == "%" then 0 else 1
        if letter == "s" or letter == "q" then
            values[place] = as_text(values[place])
        end
    end
    return format(template, unpack(values, 1, values.n))
end)

-- Most calls have few arguments and no fraction, so they need neither a limit nor a conversion.
function string.format(template: any, ...: any): string
    local a, b, c = ...
    local converts = needs_conversion(a) or needs_conversion(b) or needs_conversion(c)
    if converts or select("#", ...) > 3 then
        return format_converted(template, ...)
    end
    return format(as_text(template), ...)
end

-- Creating a string is slow if many others have the same hash, so one call must not create many.
function string.unpack(template: any, ...: any): ...any
    if length(template) > 2 ^ 13 then
        error("format too long")
    end
    return builtin.unpack(template, ...)
end

-- Lua 5.1 moves a start beyond the text to its end, where an empty pattern still matches.
local function as_start(text: any, start: any): any
    local number = start and tonumber(as_position(start))
    if number and (type(text) == "string" or type(text) == "number") then
        return math.min(number, builtin.len(text) + 1)
    end
    return start
end

function string.find(text: any, pattern: any, start: any, is_plain: any): ...any
    if length(text) * length(pattern) > 2 ^ 32 then
        error("string and pattern too long to search")
    elseif not is_plain then
        check_sets(text, pattern)
    end
    text = as_text(text)
    return find(text, as_text(pattern), as_start(text, start), is_plain)
end

function string.match(text: any, pattern: any, start: any): ...any
    check_sets(text, pattern)
    text = as_text(text)
    return builtin.match(text, as_text(pattern), as_start(text, start))
end

function string.gmatch(text: any, pattern: any): any
    check_sets(text, pattern)
    return builtin.gmatch(as_text(text), as_text(pattern))
end

-- Lua 5.1 lets `%` escape any character of a replacement. At the end it yields a zero byte.
local function unescaped(character: string): string?
    if character == "" then
        return "\0"
    end
    return if find(character, "[%d%%]") then nil else character
end

local function as_replacement(replacement: any): any
    if type(replacement) == "function" then
        return function(...: any): any
            return as_text((replacement(...)))
        end
    elseif type(replacement) == "table" then
        return function(key: any): any
            return as_text(replacement[key])
        end
    elseif type(replacement) ~= "string" or not find(replacement, "%", 1, true) then
        return as_text(replacement)
    elseif #replacement > 2 ^ 24 then
        error("replacement string too long")
    end
    return (gsub(replacement, "%%(.?)", unescaped))
end

function string.gsub(text: any, pattern: any, replacement: any, count: any): ...any
    check_sets(text, pattern)
    return gsub(as_text(text), as_text(pattern), as_replacement(replacement), as_int(count))
end
string.split = nil
string.gfind = rawget(string, "gmatch")
globals.string = string

-- table

globals.table = pick(table, "getn insert maxn remove")

local CONCAT_STEP = 2 ^ 12

-- In steps, because each number becomes a string first.
function globals.table.concat(list: any, separator: any, first: any, last: any): string
    if type(list) ~= "table" then
        return table.concat(list)
    end
    local from = as_int(check_number(first or 1, 3, "concat"))
    local to = as_int(check_number(last or rawlen(list), 4, "concat"))
    local parts = {}
    separator = as_text(separator)
    for start = from, to, CONCAT_STEP do
        local step = {}
        for index = start, math.min(start + CONCAT_STEP - 1, to) do
            local value = rawget(list, index)
            if type(value) == "number" then
                value = as_text(value)
            elseif type(value) ~= "string" then
                error(`invalid value ({type(value)}) at index {index} in table for 'concat'`)
            end
            step[index - start + 1] = value
        end
        table.insert(parts, table.concat(step, separator))
    end
    return if #parts == 1 then parts[1] else table.concat(parts, separator)
end

for name, each in pick(table, "foreach foreachi") do
    globals.table[name] = function(list: any, visit: any): ...any
        return each(list, interruptible(visit))
    end
end

local function less(a: any, b: any): boolean
    return a < b
end

function globals.table.sort(list: any, order: any)
    table.sort(list, interruptible(order or less))
end

-- The limit of Lua 5.1. Client libraries probe for it, and split their commands accordingly.
function globals.unpack(list: any, first: any, last: any): ...any
    first, last = as_int(first or 1), as_int(last or rawlen(list))
    if last - first >= 7999 then
        error("too many results to unpack")
    end
    return unpack(list, first, last)
end

-- math

globals.math = table.clone(math)
globals.math.mod = math.fmod
globals.math.max = with_limited_arguments(math.max)
globals.math.min = with_limited_arguments(math.min)

-- Lua 5.1 ignores a base.
function globals.math.log(number: any): number
    return math.log(number)
end

function globals.math.ldexp(number: any, exponent: any): number
    return math.ldexp(number, as_int(exponent))
end

-- The generator is `lrand48` of POSIX, as in Redis. Its state of 48 bits is kept in two halves, so
-- that every product is exact. `high` is nil until the current script has a seed.
local high: any, low: any = nil, nil

local function seed(number: number)
    local bits = number % 2 ^ 32
    high, low = bits // 2 ^ 8, bits % 2 ^ 8 * 2 ^ 16 + 0x330e
end

local function forget_seed()
    high = nil
end

local function fraction(): number
    if not high then
        seed(math.random() * 2 ^ 32 // 1)
    end
    local product = low * 0xece66d + 11
    high = (high * 0xece66d + low * 0x5de + product // 2 ^ 24) % 2 ^ 24
    low = product % 2 ^ 24
    return (high * 2 ^ 7 + low // 2 ^ 17) % INT_MAX / INT_MAX
end

function globals.math.randomseed(number: any)
    seed(as_int(check_number(number, 1, "randomseed")))
end

function globals.math.random(...: any): number
    local count, drawn = select("#", ...), fraction()
    if count == 0 then
        return drawn
    elseif count > 2 then
        error("wrong number of arguments")
    end
    local first, last = ...
    first = as_int(check_number(first, 1, "random"))
    if count == 1 then
        first, last = 1, first
    else
        last = as_int(check_number(last, 2, "random"))
    end
    if first > last then
        error(`bad argument #{count} to 'random' (interval is empty)`)
    end
    return math.floor(drawn * as_int(last - first + 1)) + first
end

-- bit: as bit32, with signed results and shift counts modulo 32.

local function signed(bits: number): number
    return if bits > INT_MAX then bits - 2 ^ 32 else bits
end

-- Adding this number rounds half to even, and leaves the integer in the low bits of the sum.
local ROUNDER = 2 ^ 52 + 2 ^ 51

local function tobit(number: any): number
    local sum = check_number(number, 1, "tobit") + ROUNDER
    if sum >= 2 ^ 52 and sum < 2 ^ 53 then
        return signed(sum % 2 ^ 32)
    end
    return (builtin.unpack("<i4", builtin.pack("<d", sum)))
end

local bit: any = { tobit = tobit }
for name, operation in pick(bit32, "band bor bxor") do
    bit[name] = function(first: any, ...: any): number
        local result, others = tobit(first), { ... }
        for place = 1, select("#", ...) do
            result = signed(operation(result, tobit(others[place])))
        end
        return result
    end
end
local shifts = pick(bit32, "lshift rshift arshift")
shifts.rol, shifts.ror = bit32.lrotate, bit32.rrotate
for name, shift in shifts do
    bit[name] = function(number: any, count: any): number
        return signed(shift(tobit(number), tobit(count) % 32))
    end
end

function bit.bnot(number: any): number
    return -1 - tobit(number)
end

function bit.bswap(number: any): number
    return signed(bit32.byteswap(tobit(number)))
end

function bit.tohex(number: any, ...: any): string
    local digits = if select("#", ...) == 0 then 8 else tobit((...))
    local text = format(digits < 0 and "%08X" or "%08x", tobit(number) % 2 ^ 32)
    return builtin.sub(text, 9 - math.min(math.abs(digits), 8))
end
globals.bit = bit

globals.cjson, globals.cmsgpack, globals.struct = native.cjson, native.cmsgpack, native.struct
-- A Rust function that takes any number of arguments needs a limit on them.
for name, value in native.cjson do
    globals.cjson[name] = if type(value) == "function" then with_limited_arguments(value) else value
end
globals.cmsgpack.pack = with_limited_arguments(native.cmsgpack.pack)
globals.struct.pack = with_limited_arguments(native.struct.pack)

return globals, { operands = operands, forget_seed = forget_seed, MAX_ARGUMENTS = MAX_ARGUMENTS }
