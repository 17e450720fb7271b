-- The `table` library and `string.rep`.  Each loop ends after one pass over a table, or can be interrupted.
--
-- The length of a table with a few dozen keys can be 2^31, so a loop over positions is not such a pass.

local shared = ...
local sandbox = shared.import("sandbox")
local getinfo, insert, remove, sort = debug.getinfo, table.insert, table.remove, table.sort

local SLOT_BYTES = 16
local JOINED_ITEMS_MAX = 1024 -- Lua's own `table.concat` takes about a microsecond to format each number.
local REPEATED_BYTES_MAX = 4096 -- Lua's own `string.rep` copies byte by byte.

-- Move the items between two positions by one, so that they fill `gap` and leave `stop` free.
local function shift(list, gap, stop)
  local by = gap < stop and 1 or -1
  if (stop - gap) * by * SLOT_BYTES < gcinfo() * 1024 then
    for at = gap, stop - by, by do rawset(list, at, rawget(list, at + by)) end
    return
  end
  local moved = {} -- Most positions are empty, so only the keys are visited.
  for key, item in next, list do
    if type(key) == "number" and key % 1 == 0 and (key - gap) * by >= 0 and (stop - key) * by >= 0 then
      if key ~= gap then moved[key - by] = item end
      list[key] = nil
    end
  end
  for key, item in next, moved do rawset(list, key, item) end
end

-- Return a function that runs Lua instructions whenever it is called, so that the hook can fire.
local function hooked(callee)
  if type(callee) ~= "function" or getinfo(callee, "S").what ~= "C" then return callee end
  return function(...) return (callee or nil)(...) end
end

local function less(first, second) return first < second end

local twins = {}
shared.loop_twins = twins

-- The hook fires inside a comparison that is written in Lua.  Errors name a line only if Lua code calls `sort`.
function twins.sort_with_lua(list, is_less) sort(list, is_less) end

function twins.concat(...)
  local list, separator, first, last = ...
  first = first == nil and 1 or sandbox.c_int(first)
  last = last == nil and type(list) == "table" and #list or sandbox.c_int(last)
  if not (first and last) or last - first < JOINED_ITEMS_MAX then return table.concat(...) end
  local pieces = {}
  for at = first, last, JOINED_ITEMS_MAX do
    pieces[#pieces + 1] = table.concat(list, separator, at, math.min(at + JOINED_ITEMS_MAX - 1, last))
  end
  return table.concat(pieces, separator)
end

function twins.insert(list, ...)
  if sandbox.targets[list] then sandbox.refuse_write() end
  local position, item = ...
  position = select("#", ...) == 2 and type(list) == "table" and sandbox.c_int(position)
  if not position or position > #list then return insert(list, ...) end
  shift(list, #list + 1, position)
  rawset(list, position, item)
end

function twins.remove(list, position)
  local at = type(list) == "table" and sandbox.c_int(position)
  if not at or at < 1 or at >= #list then return remove(list, position) end
  local item, length = rawget(list, at), #list
  shift(list, at, length)
  rawset(list, length, nil)
  return item
end

function twins.sort(list, is_less)
  if is_less ~= nil or type(list) ~= "table" then return sort(list, hooked(is_less)) end
  local ok, failure = pcall(sort, list, less)
  if ok then return end
  error(type(failure) == "string" and string.match(failure, "^sandbox:%d+: (attempt to compare .*)") or failure, 0)
end

local tables = { getn = table.getn, maxn = table.maxn, setn = table.setn }
for _, name in ipairs({ "concat", "insert", "remove", "sort" }) do
  tables[name] = shared.native["table_" .. name] or twins[name]
end

function tables.foreach(list, visit) return table.foreach(list, hooked(visit)) end

function tables.foreachi(list, visit) return table.foreachi(list, hooked(visit)) end

local function repeated(text, count)
  if count == 1 then return text end
  if count * #text <= REPEATED_BYTES_MAX then return string.rep(text, count) end
  local half = repeated(text, math.floor(count / 2))
  return half .. half .. (count % 2 == 1 and text or "")
end

local function rep(text, count)
  text, count = sandbox.text(text, 1, "rep"), sandbox.c_int(sandbox.number(count, 2, "rep"))
  return repeated(text, text == "" and 0 or count)
end

return { table = tables, rep = shared.native.string_rep or rep }
