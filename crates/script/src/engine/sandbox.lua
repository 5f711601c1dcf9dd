-- Builds the globals that scripts see, from a list of what is allowed.
--
-- Lua 5.1 has no read-only tables. Each library is therefore an empty proxy whose protected
-- metatable reads from the real table, and the functions that write raw refuse proxies.

local native, null, version = ...
local base, guard = native.base, native.base.guard
local error, next, pcall, rawget, tostring, type = error, next, pcall, rawget, tostring, type
local format, setfenv, sort, sub = string.format, setfenv, table.sort, string.sub

local function refuse_write()
  error("Attempt to modify a readonly table", 2)
end

local function readonly(real)
  return setmetatable({}, {
    __index = real, __newindex = refuse_write, __metatable = false, __readonly = true,
  })
end

local function allow(target, source, names)
  for name in string.gmatch(names, "%S+") do
    target[name] = assert(source[name], name)
  end
  return target
end

local globals = allow({}, _G, [[
  _VERSION assert error gcinfo getmetatable ipairs next pairs rawequal rawget select tonumber type
]])
allow(globals, base, "collectgarbage loadstring unpack")
globals.rawset = guard(base.check_writable, rawset)
globals.setmetatable = guard(base.check_writable, setmetatable)

-- A failed command raises a table, which pcall reports as its message.
local function with_message(is_ok, ...)
  if not is_ok and type((...)) == "table" and type(rawget(..., "err")) == "string" then
    return false, rawget(..., "err")
  end
  return is_ok, ...
end

function globals.pcall(...)
  return with_message(pcall(...))
end

-- Lua's own xpcall would run the handler inside the budget hook, where nothing can interrupt it.
local function with_handler(handler, is_ok, ...)
  if is_ok then return true, ... end
  local _, result = pcall(handler, ...)
  return false, result
end

function globals.xpcall(body, handler)
  return with_handler(handler, pcall(body))
end

-- Serial numbers replace addresses.
local serials, serial_last = setmetatable({}, { __mode = "k" }), 0

function globals.tostring(value)
  local text, kind = tostring(value), type(value)
  if kind ~= "table" and kind ~= "function" then return text end
  if type(text) ~= "string" or sub(text, 1, #kind + 3) ~= kind .. ": 0" then return text end
  if not serials[value] then
    serial_last = serial_last + 1
    serials[value] = serial_last
  end
  return format("%s: 0x%08x", kind, serials[value])
end

-- Loops in C never reach the budget hook. They are charged in advance, or made to call Lua code.
local tables = allow({}, table, "getn maxn")
tables.concat = guard(base.check_concat, table.concat)
tables.insert = guard(base.check_insert, table.insert)
tables.remove = guard(base.check_remove, table.remove)

local function ascending(one, other)
  return one < other
end

function tables.sort(list, is_before)
  sort(list, is_before and function(one, other) return is_before(one, other) end or ascending)
end

function tables.foreach(map, visit)
  for key, value in next, map do
    local result = visit(key, value)
    if result ~= nil then return result end
  end
end

function tables.foreachi(list, visit)
  for position = 1, #list do
    local result = visit(position, rawget(list, position))
    if result ~= nil then return result end
  end
end

local strings = allow({}, string, "byte len lower reverse sub upper")
strings.char = guard(base.check_strings, string.char)
strings.format = guard(base.check_strings, format)
allow(strings, native.string, "find gsub match rep")
local next_match = native.string.next_match

function strings.gmatch(text, pattern)
  local offset = 0
  local function advance(next_offset, ...)
    offset = next_offset or offset
    return ...
  end
  return function() return advance(next_match(text, pattern, offset)) end
end
strings.gfind = strings.gmatch

math.max, math.min = guard(base.check_strings, math.max), guard(base.check_strings, math.min)

local redis = native.redis
redis.LOG_DEBUG, redis.LOG_VERBOSE, redis.LOG_NOTICE, redis.LOG_WARNING = 0, 1, 2, 3
redis.REPL_NONE, redis.REPL_AOF, redis.REPL_SLAVE, redis.REPL_REPLICA, redis.REPL_ALL = 0, 1, 2, 2, 3
local major, minor, patch = string.match(version, "(%d+)%.(%d+)%.(%d+)")
redis.REDIS_VERSION, redis.REDIS_VERSION_NUM = version, (major * 256 + minor) * 256 + patch
redis.SERVER_NAME = "ringhold"
function redis.replicate_commands() return true end
function redis.breakpoint() return false end
function redis.debug() end

native.cjson.null = null
function native.cjson.new() return globals.cjson end

globals.bit = readonly(native.bit)
globals.cjson = readonly(native.cjson)
globals.cmsgpack = readonly(native.cmsgpack)
globals.math = readonly(allow(math, base, "random randomseed"))
globals.os = readonly(allow({}, base, "clock"))
globals.redis = readonly(redis)
globals.server = globals.redis
globals.string = readonly(strings)
globals.struct = readonly(native.struct)
globals.table = readonly(tables)
globals._G = readonly(globals)

local string_metatable = getmetatable("")
string_metatable.__index = strings
string_metatable.__metatable = readonly({ __index = globals.string })

local strict = {
  __index = function(_, name)
    error("Script attempted to access nonexistent global variable '" .. name .. "'", 2)
  end,
}
setmetatable(globals, strict)

-- The top-level code of a library sees only this part of the API. Its functions share its
-- environment, which shows them the usual globals afterward.
local loading_api = readonly(setmetatable(allow(native.loading, redis, [[
  log LOG_DEBUG LOG_VERBOSE LOG_NOTICE LOG_WARNING REDIS_VERSION REDIS_VERSION_NUM SERVER_NAME
]]), strict))
local loading_globals = setmetatable({ redis = loading_api, server = loading_api }, strict)
local library_scope = { __newindex = refuse_write, __metatable = false, __readonly = true }
local library_environment = setmetatable({}, library_scope)

local function define(library)
  library_scope.__index = loading_globals
  setfenv(library, library_environment)()
  library_scope.__index = globals
end

setfenv(0, globals._G)

return globals, base.note_error_line, function(map, key) return map[key] end, define
