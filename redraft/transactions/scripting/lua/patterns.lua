-- `string.find`, `match`, `gmatch` and `gsub`.  Lua's own can take exponential time without a checkpoint.
--
-- This matcher backtracks in Lua, and gives Lua's own only single items, which take linear time.

local shared = ...
local native, sandbox = shared.native, shared.import("sandbox")
if native.string_find then
  return { find = native.string_find, match = native.string_match, gmatch = native.string_gmatch, gsub = native.string_gsub }
end

local find, sub = string.find, string.sub

local CAPTURES_MAX, PATTERN_REPEATS_MAX = 32, 5000
local PREFIX_BYTES = 16 -- A plain search gives Lua's own only the start of what it looks for.

local function after_item(pattern, from)
  local first = sub(pattern, from, from)
  if first == "%" and from == #pattern then error("malformed pattern (ends with '%')") end
  if first ~= "[" then return from + (first == "%" and 2 or 1) end
  local at = from + (find(pattern, "^%^", from + 1) and 2 or 1)
  while at <= #pattern do
    at = at + (find(pattern, "^%%", at) and 2 or 1)
    if find(pattern, "^]", at) then return at + 1 end
  end
  error("malformed pattern (missing ']')")
end

-- Return the position after an item that matches at `at`, or nil.  `item` begins with "^".
local function after_match(text, item, at)
  local _, last = find(text, item, at)
  return last and last + 1
end

-- Return the captures with the innermost open one ended.  Backtracking needs the old list, so this is a copy.
local function closed(captures, at)
  local copied = { unpack(captures) }
  for index = #copied, 1, -1 do
    if copied[index].is_open then
      copied[index] = { first = copied[index].first, last = at - 1 }
      return copied
    end
  end
  error("invalid pattern capture")
end

-- Match a pattern from position `from` on.  Return the position after the match and its captures, or nil.
local function match(text, at, pattern, from, captures, repeats)
  if repeats > PATTERN_REPEATS_MAX then error("pattern too complex") end
  while at and from <= #pattern do
    local first, both, after = sub(pattern, from, from), sub(pattern, from, from + 1), from + 1
    if first == "(" then
      if #captures == CAPTURES_MAX then error("too many captures") end
      captures = { unpack(captures) }
      captures[#captures + 1], after = { first = at, is_open = both ~= "()" }, both == "()" and from + 2 or after
    elseif first == ")" then
      captures = closed(captures, at)
    elseif both == "$" then
      at = at > #text and at or nil
    elseif both == "%b" or both == "%f" then
      after = both == "%f" and find(pattern, "^%[", from + 2) and after_item(pattern, from + 2) or from + 4
      at = after_match(text, "^" .. sub(pattern, from, after - 1), at)
    elseif find(both, "^%%%d") then
      local capture = captures[tonumber(sub(both, 2))]
      if not capture or capture.is_open then error("invalid capture index") end
      local copy = capture.last and sub(text, capture.first, capture.last)
      at, after = copy and sub(text, at, at + #copy - 1) == copy and at + #copy or nil, from + 2
    else
      after = after_item(pattern, from)
      local item, mark = (first == "$" and "^%" or "^") .. sub(pattern, from, after - 1), sub(pattern, after, after)
      if mark == "-" then
        while at do
          local stop, found = match(text, at, pattern, after + 1, captures, repeats + 1)
          if stop then return stop, found end
          at = after_match(text, item, at)
        end
      elseif mark == "*" or mark == "+" or mark == "?" then
        local least, most = mark == "+" and at + 1 or at, mark == "?" and at + 1 or #text + 1
        while at < most and find(text, item, at) do at = at + 1 end
        for longer = at, least + 1, -1 do
          local stop, found = match(text, longer, pattern, after + 1, captures, repeats + 1)
          if stop then return stop, found end
        end
        at, after = at >= least and least or nil, after + 1
      else
        at = after_match(text, item, at)
      end
    end
    from = after
  end
  return at, captures
end

-- Return the start of the first match from `start` on, the position after it, and its captures.
local function search(text, start, pattern, may_anchor)
  pattern = string.match(pattern, "^%Z*")
  local is_anchored = may_anchor and find(pattern, "^%^")
  for at = start, is_anchored and start or #text + 1 do
    local stop, captures = match(text, at, pattern, is_anchored and 2 or 1, {}, 0)
    if stop then return at, stop, captures end
  end
end

local function search_plain(text, start, wanted)
  local prefix = sub(wanted, 1, PREFIX_BYTES)
  local at = find(text, prefix, start, true)
  while at and sub(text, at, at + #wanted - 1) ~= wanted do at = find(text, prefix, at + 1, true) end
  return at, at and at + #wanted, {}
end

-- Return a capture.  In a pattern without captures, the whole match counts as the first.
local function value_of(index, text, start, stop, captures)
  local capture = captures[index] or index == 1 and { first = start, last = stop - 1 } or error("invalid capture index")
  if capture.is_open then error("unfinished capture") end
  return capture.last and sub(text, capture.first, capture.last) or capture.first
end

local function values_of(text, start, stop, captures)
  local values = {}
  for index = 1, math.max(#captures, 1) do values[index] = value_of(index, text, start, stop, captures) end
  return unpack(values)
end

local function checked(name, text, pattern, start)
  text, pattern = sandbox.text(text, 1, name), sandbox.text(pattern, 2, name)
  return text, pattern, (find(text, "", start == nil and 1 or sandbox.number(start, 3, name)))
end

local patterns = {}

function patterns.find(text, pattern, start, is_plain)
  text, pattern, start = checked("find", text, pattern, start)
  is_plain = is_plain or not find(pattern, "^%Z-[$%%(*+.?[^-]")
  local first, stop, captures = (is_plain and search_plain or search)(text, start, pattern, true)
  if not first then return nil end
  if not captures[1] then return first, stop - 1 end
  return first, stop - 1, values_of(text, first, stop, captures)
end

function patterns.match(text, pattern, start)
  text, pattern, start = checked("match", text, pattern, start)
  local first, stop, captures = search(text, start, pattern, true)
  if not first then return nil end
  return values_of(text, first, stop, captures)
end

function patterns.gmatch(...)
  local text, pattern, start = checked("gmatch", (...), (select(2, ...)))
  return function()
    local first, stop, captures = search(text, start, pattern, false)
    if not first then return end
    start = math.max(stop, first + 1)
    return values_of(text, first, stop, captures)
  end
end

local function replacement(with, text, first, stop, captures)
  local whole, value = sub(text, first, stop - 1), nil
  if type(with) == "table" then
    value = with[value_of(1, text, first, stop, captures)]
  elseif type(with) == "function" then
    value = with(values_of(text, first, stop, captures))
  else
    value = string.gsub(with, "%%(.?)", function(mark)
      if not find(mark, "%d") then return mark == "" and "\0" or mark end
      return mark == "0" and whole or value_of(tonumber(mark), text, first, stop, captures)
    end)
  end
  if not value or type(value) == "string" or type(value) == "number" then return value or whole end
  error("invalid replacement value (a " .. type(value) .. ")")
end

local REPLACEMENTS = { string = true, number = true, table = true, ["function"] = true }

function patterns.gsub(text, pattern, with, count_max)
  text, pattern = checked("gsub", text, pattern)
  count_max = count_max == nil and math.huge or sandbox.c_int(sandbox.number(count_max, 4, "gsub"))
  if not REPLACEMENTS[type(with)] then sandbox.bad_argument(3, "gsub", "string/function/table expected") end
  local pieces, copied, start = {}, 1, 1
  while #pieces < count_max and not (pieces[1] and find(pattern, "^%^")) do
    local first, stop, captures = search(text, start, pattern, true)
    if not first then break end
    pieces[#pieces + 1] = sub(text, copied, first - 1) .. replacement(with, text, first, stop, captures)
    copied, start = stop, math.max(stop, first + 1)
  end
  return table.concat(pieces) .. sub(text, copied), #pieces
end

return patterns
