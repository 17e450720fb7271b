-- The subset of Lua's standard library that scripts may use.  Anything not listed here is hidden.

local shared = ...
local sandbox, control = shared.import("sandbox"), shared.import("control")
local targets, floor = sandbox.targets, math.floor
local next, pairs, rawget, rawset, setmetatable, unpack = next, pairs, rawget, rawset, setmetatable, unpack

local INDEX_MAX = 2 ^ 30 - 1 -- Lua 5.1 computes indexes in a C int, without checking for overflow.
local PATTERN_REPEATS_MAX = 5000 -- Lua's pattern matcher recurses for each quantifier, without a limit.
local QUICK_MATCH_STEPS = 2e8 -- These take less than a second.
local NUMBER_BYTES_MAX = 24
local CACHED_PATTERN_BYTES = 4096

local function copy(library)
  local copied = {}
  for name, value in pairs(library) do copied[name] = value end
  return copied
end

local globals = {
  _VERSION = _VERSION, assert = assert, error = error, gcinfo = gcinfo, getmetatable = getmetatable,
  ipairs = ipairs, rawequal = rawequal, select = select, tonumber = tonumber, tostring = tostring, type = type,
  pcall = control.pcall, xpcall = control.xpcall, coroutine = control.coroutine,
}

---- tables ----

function globals.next(subject, key) return next(targets[subject] or subject, key) end

function globals.rawget(subject, key) return rawget(targets[subject] or subject, key) end

function globals.pairs(subject)
  if targets[subject] then return globals.next, subject, nil end
  return pairs(subject)
end

function globals.rawset(subject, ...)
  if targets[subject] then sandbox.refuse_write() end
  return rawset(subject, ...)
end

function globals.setmetatable(subject, ...)
  if targets[subject] then sandbox.refuse_write() end
  return setmetatable(subject, ...)
end

local function is_index(value)
  local number = tonumber(value) or 0
  return number >= -INDEX_MAX and number <= INDEX_MAX
end

function globals.unpack(list, ...)
  local first, last = ...
  if last == nil and type(list) == "table" then last = #list end
  if not (is_index(first) and is_index(last)) then error("too many results to unpack") end
  return unpack(list, ...)
end

local tables, insert = copy(table), table.insert

function tables.insert(list, ...)
  if targets[list] then sandbox.refuse_write() end
  return insert(list, ...)
end

globals.table = sandbox.read_only(tables)

---- strings ----

local strings = copy(string)

-- Tell the host if a match could take long.  At worst, it tries every way to divide the text among the
-- pattern's start, quantifiers, balanced pairs and back references.
local function weigh(text, pattern, choices)
  local steps, length = #pattern, type(text) == "string" and #text or NUMBER_BYTES_MAX
  for count = 1, choices do
    steps = steps * (length + count) / count
  end
  if steps > QUICK_MATCH_STEPS then shared.may_block = shared.host.may_block() end
end

local function count_choices(pattern)
  local _, scans = string.gsub(pattern, "%%[b1-9]", "")
  local bare = string.gsub(string.gsub(pattern, "%%.", "x"), "%[[^][]+%]", "x")
  return scans + select(2, string.gsub(bare, "[?*+-]", "")) + (string.sub(pattern, 1, 1) == "^" and 0 or 1)
end

local choices_of, cached = {}, 0

local function check(text, pattern, is_plain)
  if type(pattern) ~= "string" then return pattern end
  if shared.may_block and #pattern <= PATTERN_REPEATS_MAX then return pattern end
  local choices = is_plain and 1 or choices_of[pattern]
  if not choices then
    if select(2, string.gsub(pattern, "[?*+-]", "")) > PATTERN_REPEATS_MAX then error("pattern too complex") end
    choices = count_choices(pattern)
    if cached > CACHED_PATTERN_BYTES then choices_of, cached = {}, 0 end
    choices_of[pattern], cached = choices, cached + #pattern
  end
  weigh(text, pattern, choices)
  return pattern
end

function strings.find(text, pattern, start, is_plain)
  return string.find(text, check(text, pattern, is_plain), start, is_plain)
end

function strings.match(text, pattern, start) return string.match(text, check(text, pattern), start) end

function strings.gmatch(text, pattern) return string.gmatch(text, check(text, pattern)) end

function strings.gsub(text, pattern, with, count) return string.gsub(text, check(text, pattern), with, count) end

strings.gfind = strings.gmatch
globals.string = sandbox.read_only(strings)
debug.setmetatable("", { __index = strings, __metatable = sandbox.read_only({ __index = globals.string }) })

---- random numbers: lrand48 of POSIX, so that a seed gives the numbers that it gives in Redis ----

local HALF, RANDOM_MAX = 2 ^ 24, 2 ^ 31 - 1
local high, low -- The generator's state is kept in 24-bit halves, whose products are exact in a double.

local function srand48(seed)
  local state = seed % 2 ^ 32 * 2 ^ 16 + 0x330E
  high, low, shared.is_seeded = floor(state / HALF), state % HALF, true
end

local function lrand48()
  if not shared.is_seeded then srand48(shared.host.seed()) end
  local product = low * 0xECE66D + 0xB
  high, low = (high * 0xECE66D + low * 0x5DE + floor(product / HALF)) % HALF, product % HALF
  return high * 2 ^ 7 + floor(low / 2 ^ 17)
end

local maths = copy(math)

function maths.randomseed(seed) srand48(sandbox.integer(seed, 1, "randomseed")) end

function maths.random(...)
  local count, fraction = select("#", ...), lrand48() % RANDOM_MAX / RANDOM_MAX
  if count == 0 then return fraction end
  if count > 2 then error("wrong number of arguments") end
  local first = count == 2 and sandbox.integer((...), 1, "random") or 1
  local last = sandbox.integer(select(count, ...), count, "random")
  if first > last then sandbox.bad_argument(count, "random", "interval is empty") end
  return floor(fraction * (last - first + 1)) + first
end

globals.math = sandbox.read_only(maths)

---- code and memory ----

function globals.loadstring(code, name)
  code = sandbox.text(code, 1, "loadstring")
  -- The parser doesn't protect the chunk name from the collector, so that exact string must be on the stack.
  name = string.match(sandbox.text(name or code, 2, "loadstring"), "^%Z*")
  return sandbox.compile(code, name, shared.environment)
end

function globals.load(read, name)
  local pieces = {}
  for piece in read do
    if piece == "" then break end
    pieces[#pieces + 1] = piece
  end
  return globals.loadstring(table.concat(pieces), name or "=(load)")
end

-- Options whose effect would outlast the script are ignored.
function globals.collectgarbage(option, size)
  if option == "stop" or option == "setpause" or option == "setstepmul" then return 0 end
  shared.host.checkpoint()
  return collectgarbage(option, size)
end

return globals
