-- Builds the globals of scripts, and returns them with the function that runs a script and
-- the metatable of probes. A script reaches only what is listed here, and can change none of it.

local native = ...
local charge, null = native.charge, native.null
local find, format, sub = string.find, string.format, string.sub

-- The most characters that a pattern may compare between two interrupts, some tens of milliseconds.
local MATCH_MAX = 2 ^ 25
local UNPACKED_MAX = 8000
-- The most bytes of a script's error that are reported.
local FAILURE_MAX = 4096

-- Up to this length, the step of an operator or a match pays for its strings.
local SHORT = 256
-- The work for one byte or item, where a byte of a new string is 1.
local CONVERTED_BYTE, MAPPED_BYTE, MATCHED_BYTE = 2, 3, 12
local MOVED_ITEM, RETURNED_ITEM, JOINED_ITEM = 3, 8, 16

-- work(units, steps) charges work, and gives back the steps that counting it took: one for each
-- added call or return. Luau runs `type`, `select` and `rawlen` here without a call.
local work, compared = native.work, native.compared

-- Runs the commands of the current script.
local host

local function pick(from, names)
  local picked = {}
  for name in string.gmatch(names, "%S+") do
    picked[name] = assert(from[name], name)
  end
  return picked
end

local env = pick(_G, [[assert error getmetatable ipairs next pairs rawequal rawget rawset select
  setmetatable type]])
env._G = env
env._VERSION = "Lua 5.1"
env.string = pick(string, "len")
env.table = pick(table, "getn")
env.math = pick(math, "huge pi")

-- Lua 5.1 writes 14 digits, Luau all of them.
function env.tostring(...)
  if type((...)) == "number" then
    return format("%.14g", (...))
  end
  return tostring(...)
end

-- Errors

-- Passes on the errors that end a run: lack of memory, and those from Rust, which are userdata.
local function screen(ok, ...)
  if not ok then
    local failure = ...
    if failure == "not enough memory" then
      native.out_of_memory()
    elseif type(failure) == "userdata" and failure ~= null then
      error(failure)
    end
  end
  return ok, ...
end

-- Redis gives pcall the text of an error reply.
local function as_text(ok, ...)
  if not ok and type((...)) == "table" and type(rawget((...), "err")) == "string" then
    return false, rawget((...), "err")
  elseif not ok and type((...)) == "string" and sub((...), 1, 8) == "library:" then
    -- A line of this file means nothing to the script.
    return false, string.match(sub((...), 1, FAILURE_MAX), "^library:%d+: (.*)") or (...)
  end
  return ok, ...
end

function env.pcall(...)
  return as_text(screen(pcall(...)))
end

local function handle(handler, ok, ...)
  if ok then
    return true, ...
  end
  local _, result = screen(pcall(handler, (...)))
  return false, result
end

-- The handler runs after the stack is unwound, so it cannot hide an error that ends the run.
function env.xpcall(body, handler, ...)
  return handle(handler, screen(pcall(body, ...)))
end

-- Operators, whose operands checkpoints.rs passes here

local CONVERSION, COMPARISON = 0, 1
local probes = {}

function probes.__newindex(probe, left, right)
  local left_bytes = if type(left) == "string" then #left else 0
  local right_bytes = if type(right) == "string" then #right else 0
  if left_bytes + right_bytes <= SHORT then
    return
  elseif probe.x ~= COMPARISON then
    work((left_bytes + right_bytes) * (if probe.x == CONVERSION then CONVERTED_BYTE else 1), 0)
  elseif left_bytes > SHORT and right_bytes > SHORT and left ~= right then
    compared(left, right)
  end
end

-- Functions of Luau that could work for long without an interrupt

for name, cost in { rep = 1, sub = 1, reverse = 2, lower = MAPPED_BYTE, upper = MAPPED_BYTE } do
  local inner = string[name]
  env.string[name] = function(...)
    local result = inner(...)
    work(#result * cost, 2)
    return result
  end
end

-- Through `pick`, so that Luau always makes the call whose step is given back.
local to_number, byte = pick(_G, "tonumber").tonumber, pick(string, "byte").byte

function env.tonumber(...)
  local text, number = ..., to_number(...)
  -- Text that starts like a number may be read to its end, even if it is none.
  local is_read = type(text) == "string" and (number or #text > SHORT and find(text, "^[%d%s.+-]"))
  work(if is_read then #text * CONVERTED_BYTE else 0, 2)
  return number
end

for name, inner in pick(math, [[abs acos asin atan atan2 ceil cos cosh deg exp floor fmod frexp
  ldexp log log10 modf pow rad random randomseed sin sinh sqrt tan tanh]]) do
  env.math[name] = function(...)
    local first, second = ...
    local first_bytes = if type(first) == "string" then #first else 0
    work((first_bytes + (if type(second) == "string" then #second else 0)) * CONVERTED_BYTE, 2)
    return inner(...)
  end
end
env.math.mod = env.math.fmod

local function returned(...)
  work(select("#", ...) * RETURNED_ITEM, 4)
  return ...
end

function env.string.byte(...)
  return returned(byte(...))
end

-- Dramatiq finds the size of its batches by unpacking ever longer lists until this error, which is Redis's.
local function unpacked(...)
  local count = select("#", ...)
  work(count * RETURNED_ITEM, 2)
  if count >= UNPACKED_MAX then
    error("too many results to unpack", 3)
  end
  return ...
end

function env.unpack(...)
  return unpacked(unpack(...))
end

for name, arguments in { insert = 3, remove = 2 } do
  local inner = table[name]
  env.table[name] = function(...)
    local list, position = ...
    if select("#", ...) >= arguments and type(position) == "string" then
      position = env.tonumber(position)
    end
    if select("#", ...) >= arguments and type(list) == "table" and type(position) == "number" then
      work(if position >= 1 then (rawlen(list) - position) * MOVED_ITEM else 0, 0)
    end
    return inner(...)
  end
end

function env.table.concat(...)
  local list, _, first, last = ...
  local result = table.concat(...)
  work(#result + (math.min(last or math.huge, rawlen(list)) - (first or 1)) * JOINED_ITEM, 0)
  return result
end

function env.table.maxn(...)
  local highest = table.maxn(...)
  work(rawlen((...)) * MOVED_ITEM, 0)
  return highest
end

-- As a metamethod, a function in C can be called hundreds of times by one instruction.
local function interruptible(inner)
  return function(...)
    return inner(...)
  end
end

-- These convert any number of arguments, all of which may be the same huge string.
local function weighed(inner)
  return function(...)
    local count, bytes = select("#", ...), 0
    for index = 1, count do
      local argument = select(index, ...)
      if type(argument) == "string" then
        bytes += #argument
      elseif type(argument) == "table" then
        -- Luau's format can call its __tostring, which may be a function in C.
        bytes += 262144
      end
    end
    if count > 16 or bytes > 1024 then
      charge(count * 8 + bytes / 64)
    end
    return inner(...)
  end
end

env.math.max, env.math.min = weighed(math.max), weighed(math.min)
env.string.char, env.string.format = weighed(string.char), weighed(format)

local function ascending(left, right)
  if type(left) == "string" and #left > SHORT and type(right) == "string" and left ~= right then
    compared(left, right)
  end
  return left < right
end

-- Sorting is interrupted only by a comparison that is written in Lua.
function env.table.sort(list, before)
  table.sort(list, if before == nil then ascending else interruptible(before))
end

local function visit_each(iterate)
  return function(list, visit)
    for key, value in iterate(list) do
      local result = visit(key, value)
      if result ~= nil then
        return result
      end
    end
  end
end

env.table.foreach, env.table.foreachi = visit_each(pairs), visit_each(ipairs)

local function size(text)
  return if type(text) == "string" then #text else 32
end

-- Charges for the results of find or gmatch. A repetition that matches takes only one step,
-- however long it is. One that fails takes a step for each byte that it gives back.
local function matched(steps, ...)
  local first, second = ...
  if type(first) == "function" then
    work(0, steps)
    return function()
      return matched(4, first())
    end
  end
  local bytes = 0
  if type(first) == "number" and type(second) == "number" then
    bytes = second - first
  elseif type(first) == "string" then
    bytes = #first + (if type(second) == "string" then #second else 0)
  end
  work(bytes * MATCHED_BYTE, steps)
  return ...
end

-- Between two interrupts, the matcher may compare the whole subject with the whole pattern.
local function bounded(inner, count)
  return function(subject, pattern, ...)
    local bytes = size(subject)
    if bytes * size(pattern) > MATCH_MAX then
      native.pattern_too_long()
    elseif count and bytes > SHORT then
      return count(2, inner(subject, pattern, ...))
    end
    return inner(subject, pattern, ...)
  end
end

env.string.gmatch = bounded(string.gmatch, matched)

local function captures(subject, first, last, ...)
  work(if first then (last - first) * MATCHED_BYTE else 0, 1)
  if select("#", ...) > 0 then
    return ...
  end
  return first and string.sub(subject, first, last)
end

local match = string.match

-- Captures can be far shorter than the match, whose length only `find` tells.
function env.string.match(subject, pattern, start)
  local bytes = size(subject)
  if bytes * size(pattern) > MATCH_MAX then
    native.pattern_too_long()
  elseif bytes > SHORT then
    return captures(subject, find(subject, pattern, start))
  end
  return match(subject, pattern, start)
end

env.string.gfind = env.string.gmatch

local gsub = bounded(string.gsub)

local function unescape(character)
  return if find(character, "[%d%%]") then nil else character
end

-- In a replacement, Lua 5.1 takes % before any other character than a digit for that character.
function env.string.gsub(subject, pattern, replacement, ...)
  if type(replacement) == "string" and find(replacement, "%%[^%d]") then
    replacement = string.gsub(replacement, "%%(.)", unescape)
  end
  local result, count = gsub(subject, pattern, replacement, ...)
  local removed = if type(subject) == "string" and #subject > #result then #subject - #result else 0
  work(#result + removed * MATCHED_BYTE, 0)
  return result, count
end

local find_pattern = bounded(find, matched)

-- Luau's search for plain text is quadratic and has no interrupts, so long ones are left to Rust.
function env.string.find(subject, pattern, start, plain)
  local bytes = size(subject)
  if bytes * size(pattern) <= 65536 then
    if bytes > SHORT then
      return matched(2, find(subject, pattern, start, plain))
    end
    return find(subject, pattern, start, plain)
  end
  subject, pattern = subject .. "", pattern .. ""
  if not plain and find(pattern, "[%^$*+?.(%[%%%-]") then
    return find_pattern(subject, pattern, start)
  end
  local skip = math.modf(start or 1)
  skip = if skip > 0 then skip - 1 elseif skip < 0 then math.max(#subject + skip, 0) else 0
  local at = skip <= #subject and native.search(subject, pattern, skip)
  if at then
    return at, at + #pattern - 1
  end
  return nil
end

-- redis

local redis = { LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3 }
env.redis = redis

local major, minor, patch = string.match(native.redis_version, "(%d+)%.(%d+)%.(%d+)")
redis.REDIS_VERSION = native.redis_version
redis.REDIS_VERSION_NUM = major * 65536 + minor * 256 + patch

function redis.call(...)
  local reply, failed = host(...)
  if failed then
    error(reply)
  end
  return reply
end

function redis.pcall(...)
  return (host(...))
end

function redis.status_reply(...)
  if select("#", ...) ~= 1 or type((...)) ~= "string" then
    return { err = "ERR wrong number or type of arguments" }
  end
  return { ok = (...) }
end

function redis.error_reply(...)
  local reply = redis.status_reply(...)
  local text = reply.ok
  if not text then
    return reply
  end
  if sub(text, 1, 1) == "-" then
    text = sub(text, 2)
  end
  -- The first of several words is taken for the code.
  return { err = if find(text, " ", 1, true) then text else "ERR " .. text }
end

function redis.sha1hex(...)
  if select("#", ...) ~= 1 then
    error({ err = "ERR wrong number of arguments" })
  end
  local text = ...
  if type(text) == "number" then
    text = env.tostring(text)
  end
  return native.sha1hex(if type(text) == "string" then text else "")
end

function redis.log() end

function redis.replicate_commands()
  return true
end

redis.REPL_NONE, redis.REPL_AOF, redis.REPL_ALL = 0, 1, 3
redis.REPL_REPLICA, redis.REPL_SLAVE = 2, 2

-- Every write is replicated, whatever a script asks for.
function redis.set_repl(flags)
  if not table.find({ 0, 1, 2, 3 }, flags or false) then
    error({ err = "ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE." })
  end
end

-- As in Redis outside a debugging session.
function redis.breakpoint()
  return false
end

function redis.debug() end

function redis.setresp(version)
  if tonumber(version) ~= 2 then
    error({ err = "ERR scripts support only RESP version 2; remove the call of redis.setresp" })
  end
end

-- cjson, cmsgpack and struct

-- Raises the error that a native function returned, at the line of the script.
local function checked(result, failure)
  if failure then
    error(failure, 3)
  end
  return result
end

local function string_argument(value, position, name)
  if type(value) ~= "string" and type(value) ~= "number" then
    error(format("bad argument #%d to '%s' (string expected, got %s)", position, name, type(value)), 3)
  end
  return tostring(value)
end

local function integer_argument(value, lowest, name)
  local number = tonumber(value)
  if not (number and number >= lowest and number < 2 ^ 31) then
    error(format("%s must be %d or greater, and below 2^31", name, lowest), 3)
  end
  return math.floor(number)
end

env.cjson, env.cmsgpack, env.struct = { null = null }, {}, {}

function env.cjson.encode(value)
  return checked(native.encode(value))
end

function env.cjson.decode(text)
  return checked(native.decode(string_argument(text, 1, "decode")))
end

function env.cmsgpack.pack(...)
  if select("#", ...) == 0 then
    error("MessagePack pack needs input.", 2)
  end
  return native.msgpack_pack({ ... }, select("#", ...))
end

function env.cmsgpack.unpack(data)
  local values = checked(native.msgpack_unpack(string_argument(data, 1, "unpack"), 0, math.huge))
  return unpack(values, 1, values.n)
end

-- Returns the next offset, or -1 at the end, and then the values.
function env.cmsgpack.unpack_limit(data, limit, offset)
  data = string_argument(data, 1, "unpack_limit")
  limit, offset = integer_argument(limit, 0, "limit"), integer_argument(offset or 0, 0, "offset")
  if offset > #data then
    error(format("Start offset %d greater than input length %d.", offset, #data), 2)
  elseif limit == 0 and offset == 0 then
    return env.cmsgpack.unpack(data)
  end
  local values = checked(native.msgpack_unpack(data, offset, limit))
  return if values.rest == 0 then -1 else #data - values.rest, unpack(values, 1, values.n)
end

function env.cmsgpack.unpack_one(data, offset)
  return env.cmsgpack.unpack_limit(data, 1, offset)
end

function env.struct.pack(layout, ...)
  return checked(native.struct_pack(string_argument(layout, 1, "pack"), { ... }))
end

function env.struct.unpack(layout, data, position)
  layout, data = string_argument(layout, 1, "unpack"), string_argument(data, 2, "unpack")
  local offset = integer_argument(position or 1, 1, "offset") - 1
  return unpack(checked(native.struct_unpack(layout, data, offset)))
end

function env.struct.size(layout)
  return checked(native.struct_size(string_argument(layout, 1, "size")))
end

-- bit, whose results are signed where those of Luau's bit32 are not

local function unsigned(number)
  -- Doubles of this size have no fraction, so the sum rounds to the nearest integer.
  return (number + 1.5 * 2 ^ 52) % 2 ^ 32
end

local function signed(number)
  return if number >= 2 ^ 31 then number - 2 ^ 32 else number
end

local bit = {}
env.bit = bit

for name, inner in { tobit = bit32.bor, bnot = bit32.bnot, bswap = bit32.byteswap } do
  bit[name] = function(number)
    return signed(inner(unsigned(number)))
  end
end

for name, inner in pick(bit32, "band bor bxor") do
  bit[name] = function(first, ...)
    local result = unsigned(first)
    for index = 1, select("#", ...) do
      result = inner(result, unsigned((select(index, ...))))
    end
    return signed(result)
  end
end

local shifts = pick(bit32, "arshift lshift rshift")
shifts.rol, shifts.ror = bit32.lrotate, bit32.rrotate
for name, inner in shifts do
  bit[name] = function(number, places)
    return signed(inner(unsigned(number), unsigned(places) % 32))
  end
end

function bit.tohex(number, digits)
  digits = signed(unsigned(digits or 8))
  local text = format(if digits < 0 then "%08X" else "%08x", unsigned(number))
  return sub(text, 9 - math.min(math.abs(digits), 8))
end

-- Sealing. The globals themselves are sealed from Rust, which sets KEYS and ARGV.

for _, value in env do
  if type(value) == "table" and value ~= env then
    table.freeze(value)
  end
end

getmetatable("").__index = env.string
table.freeze(getmetatable(""))

setmetatable(env, table.freeze({
  __index = function(_, name)
    error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
  end,
}))

-- Running

local line

-- Notes the line of the script at which it failed, while the stack still shows it.
local function locate(failure)
  for level = 2, 12 do
    local source, current = debug.info(level, "sl")
    if source == "user_script" then
      line = current
      break
    end
  end
  return failure
end

local function describe(failure)
  if type(failure) == "table" then
    local text = rawget(failure, "err")
    return if type(text) == "string" then sub(text, 1, FAILURE_MAX) else "ERR unknown error"
  end
  local text = sub(tostring(failure), 1, FAILURE_MAX)
  -- Errors of the functions above are reported where the script called them.
  local _, last = find(text, "^library:%d+:")
  if last then
    text = "user_script:" .. line .. ":" .. sub(text, last + 1)
  end
  local readonly = "ttempt to modify a readonly table"
  if sub(text, -#readonly - 1) == "a" .. readonly then
    text = sub(text, 1, -#readonly - 2) .. "A" .. readonly
  end
  return "ERR " .. text
end

-- Returns what the script returned, or the text and the line of its error.
local function run(script, call, seed)
  host, line = call, 1
  math.randomseed(seed)
  local ok, result = screen(xpcall(script, locate))
  if ok then
    return result
  elseif result == "error in error handling" then
    -- `locate` can fail only for lack of memory or stack.
    native.out_of_memory()
  end
  return describe(result), line
end

return env, run, probes
