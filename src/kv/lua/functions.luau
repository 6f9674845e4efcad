-- Returns the globals of function libraries, and the function that switches them for loading.
--
-- While a library loads, its only global is a small `redis` table, as in Redis. So loading has no
-- effects and the same result each time, and a leader may repeat it whenever it needs the library.
local globals: any, strict: any, hidden: any = ...

local FLAGS = { "no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys" }
local MAX_NAME = 1024

-- What the library that is being loaded has registered, by name.
local registered: any = nil

local function fail(text: string)
    error({ err = "ERR " .. text })
end

local function is_text(value: any): boolean
    return type(value) == "string" or type(value) == "number"
end

-- The bits are those of `Flags` in `shebang.rs`.
local function flag_bits(names: any): number
    if type(names) ~= "table" then
        fail("flags argument to redis.register_function must be a table representing function "
            .. "flags")
    end
    local bits = 0
    for _, name in ipairs(names) do
        local place = type(name) == "string" and table.find(FLAGS, string.lower(name))
        bits = bit32.bor(bits, 2 ^ ((place or fail("unknown flag given")) - 1))
    end
    return bits
end

local function named(arguments: any): any
    if type(arguments) ~= "table" then
        fail("calling redis.register_function with a single argument is only applicable to Lua "
            .. "table (representing named arguments).")
    end
    local entry: any = { flags = 0 }
    for key, value in next, arguments do
        key = type(key) == "string" and string.lower(key)
        if key == "function_name" or key == "description" then
            if not is_text(value) then
                fail(key .. " argument given to redis.register_function must be a string")
            end
            entry[key] = tostring(value)
        elseif key == "callback" then
            if type(value) ~= "function" then
                fail("callback argument given to redis.register_function must be a function")
            end
            entry.callback = value
        elseif key == "flags" then
            entry.flags = flag_bits(value)
        else
            fail("unknown argument given to redis.register_function")
        end
    end
    if not entry.function_name then
        fail("redis.register_function must get a function name argument")
    elseif not entry.callback then
        fail("redis.register_function must get a callback argument")
    end
    return entry
end

local function positional(name: any, callback: any): any
    if not is_text(name) then
        fail("first argument to redis.register_function must be a string")
    elseif type(callback) ~= "function" then
        fail("second argument to redis.register_function must be a function")
    end
    return { function_name = tostring(name), callback = callback, flags = 0 }
end

local redis: any = {}
for name, value in globals.redis do
    if name == "log" or string.find(name, "^LOG_") or string.find(name, "^REDIS_") then
        redis[name] = value
    end
end

function redis.register_function(...: any)
    local count = select("#", ...)
    if not registered then
        fail("redis.register_function can only be called on FUNCTION LOAD command")
    elseif count < 1 or count > 2 then
        fail("wrong number of arguments to redis.register_function")
    end
    local entry = if count == 1 then named(...) else positional(...)
    local name = entry.function_name
    if #name > MAX_NAME then
        fail(`The name of a function is limited to {MAX_NAME} bytes`)
    elseif not string.find(name, "^[%w_]+$") then
        fail("Library names can only contain letters, numbers, or underscores(_) and must be at "
            .. "least one character long")
    elseif registered[string.lower(name)] then
        fail("Function already exists in the library")
    end
    registered[string.lower(name)] = entry
end
table.freeze(setmetatable(redis, strict))

local while_loading = setmetatable({ redis = redis, server = redis }, { __index = hidden })
-- Code cannot reach the table of its globals, because `_G` is that of scripts.
local lookup = { __index = globals }
local environment = table.freeze(setmetatable({}, lookup))

-- Returns the table in which the library's functions are registered.
local function set_loading(is_loading: boolean): any
    registered = if is_loading then {} else nil
    lookup.__index = if is_loading then while_loading else globals
    return registered
end

return environment, set_loading
