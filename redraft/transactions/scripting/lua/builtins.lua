-- The subset of Lua's standard library that scripts may use.  Anything not listed here is hidden.

local shared = ...
local sandbox, control = shared.import("sandbox"), shared.import("control")
local targets, c_int, floor = sandbox.targets, sandbox.c_int, math.floor
local next, pairs, rawget, rawset, setmetatable, unpack = next, pairs, rawget, rawset, setmetatable, unpack

local UNPACKED_MAX = 2 ^ 30 -- Lua 5.1 counts the results in a C int, without checking for overflow.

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

function globals.unpack(list, ...)
  local first, last = ...
  last = last and c_int(last) or type(list) == "table" and #list or 0
  if last - (first and c_int(first) or 1) > UNPACKED_MAX then error("too many results to unpack") end
  return unpack(list, ...)
end

globals.table = sandbox.read_only(shared.import("loops").table)

---- strings ----

local strings = copy(string)
for name, each in pairs(shared.import("patterns")) do strings[name] = each end
strings.gfind, strings.rep = strings.gmatch, shared.import("loops").rep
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
  return collectgarbage(option, size)
end

return globals
