-- Builds the globals of scripts: the standard library, error handling and `redis`. All are
-- read-only, because the scripts of all users share them.
--
-- Takes the functions that are written in Rust, and the code of `standard.luau` and
-- `functions.luau`. native[1] executes a command of the current script.
local native: any, standard: any, functions: any = ...

local globals, internal = standard(native)
local MAX_ARGUMENTS = internal.MAX_ARGUMENTS

-- Errors

-- Where the last error arose, and whether the script raised it with `error` or `assert`.
local source, line, is_raised = "user_script", 0, false
-- The last field that the script did not find in a library. Luau does not name it in an error.
local missing: any, missing_line = nil, 0

-- Runs before the stack is unwound.
local function locate(problem: any): any
    local raiser = debug.info(2, "f")
    is_raised = raiser == error or raiser == assert
    for level = 2, 40 do
        local name, at = debug.info(level, "sl")
        if name == "user_script" or name == "user_function" then
            source, line = name, at
            break
        end
    end
    return problem
end

-- Reports every error to the engine, which stops the script if a limit was exceeded. Returns the
-- error as Lua 5.1 words it.
local function caught(problem: any): any
    local was_raised, field = is_raised, if missing_line == line then missing else nil
    is_raised = false
    return native.caught(problem, was_raised, `{source}:{line}:`, field) or problem
end

local function message(problem: any): any
    if type(problem) == "table" and type(rawget(problem, "err")) == "string" then
        return rawget(problem, "err")
    end
    return problem
end

local function handled(handler: (any) -> any, ok: boolean, ...: any): ...any
    if ok then
        return true, ...
    end
    return false, (handler(caught((...))))
end

function globals.pcall(body: any, ...: any): ...any
    return handled(message, xpcall(body, locate, ...))
end

function globals.xpcall(body: any, handler: (any) -> any, ...: any): ...any
    local function handle(problem: any): any
        local ok, result = globals.pcall(handler, problem)
        return if ok then result else "error in error handling"
    end
    return handled(handle, xpcall(body, locate, ...))
end

-- redis

local redis: any = {
    LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
    REPL_NONE = 0, REPL_AOF = 1, REPL_REPLICA = 2, REPL_SLAVE = 2, REPL_ALL = 3,
    REDIS_VERSION = "7.4.0", REDIS_VERSION_NUM = 0x070400,
}

local function fail(text: string)
    error({ err = "ERR " .. text })
end

-- These two call no helper, because Luau checks the time at each call and each return.
function redis.call(...: any): any
    if select("#", ...) > MAX_ARGUMENTS then
        error("too many arguments")
    end
    local reply, is_error = native[1](...)
    if is_error then
        error(reply)
    end
    return reply
end

function redis.pcall(...: any): any
    if select("#", ...) > MAX_ARGUMENTS then
        error("too many arguments")
    end
    return (native[1](...))
end

function redis.acl_check_cmd(...: any): boolean
    if select("#", ...) == 0 then
        fail("Please specify at least one argument for this redis lib call")
    end
    return redis.call(native.check_access, ...) == 1
end

function redis.error_reply(...: any): any
    local text = ...
    if type(text) ~= "string" or select("#", ...) ~= 1 then
        return { err = "ERR wrong number or type of arguments" }
    end
    local code, why = string.match(text, "^%-?([^ ]*) (.*)")
    why = why or string.match(text, "^%-?(.*)")
    return { err = `{code or "ERR"} {string.match(why, "^[\r\n]*(.-)[\r\n]*$")}` }
end

function redis.status_reply(...: any): any
    local text = ...
    if type(text) ~= "string" or select("#", ...) ~= 1 then
        return { err = "ERR wrong number or type of arguments" }
    end
    return { ok = text }
end

function redis.sha1hex(...: any): string
    if select("#", ...) ~= 1 then
        fail("wrong number of arguments")
    end
    local value = ...
    local is_text = type(value) == "string" or type(value) == "number"
    return native.sha1hex(if is_text then globals.tostring(value) else "")
end

function redis.setresp(version: any)
    version = tonumber(version)
    if version ~= 2 and version ~= 3 then
        fail("RESP version must be 2 or 3.")
    end
    native.setresp(version == 3)
end

function redis.log(level: any, ...: any)
    if select("#", ...) == 0 then
        fail("redis.log() requires two arguments or more.")
    elseif type(level) ~= "number" or level < 0 or level > 3 then
        fail("Invalid debug level.")
    end
    native.log(tostring((...)))
end

-- Effects are always what is replicated.
function redis.replicate_commands(): boolean
    return true
end

function redis.set_repl(flags: any)
    if flags ~= redis.REPL_ALL then
        fail("Invalid replication flags. Every write is replicated: use REPL_ALL")
    end
end
globals.redis, globals.server = redis, redis

local notes_missing = table.freeze({
    __index = function(_: any, name: any)
        missing = if type(name) == "string" and #name <= 64 then name else nil
        missing_line = debug.info(2, "l")
    end,
})
for _, value in globals do
    if type(value) == "table" and not table.isfrozen(value) then
        table.freeze(if value == string then value else setmetatable(value, notes_missing))
    end
end
table.freeze(getmetatable(""))

local strict = table.freeze({
    __index = function(_: any, name: any)
        error(`Script attempted to access nonexistent global variable '{name}'`, 2)
    end,
})
-- The global that compiled code uses, and that `pairs(_G)` does not list.
local hidden = table.freeze(setmetatable({ [native.operands] = internal.operands }, strict))

globals._G = globals
table.freeze(setmetatable(globals, table.freeze({ __index = hidden })))

local library_globals, set_loading = functions(globals, strict, hidden)

-- Returns the result of a script, or its error and the line where that arose. For the code of a
-- library, the result is what it has registered.
local function protected(is_library: boolean, body: any, ...: any): (any, number?)
    line, missing, is_raised = 0, nil, false
    internal.forget_seed()
    local registered = set_loading(is_library)
    local ok, result = xpcall(body, locate, ...)
    if ok then
        return registered or result, nil
    end
    local text = message(caught(result))
    if type(result) == "table" then
        return type(text) == "string" and text or "ERR unknown error", line
    end
    return "ERR " .. globals.tostring(text), line
end

return globals, library_globals, protected
