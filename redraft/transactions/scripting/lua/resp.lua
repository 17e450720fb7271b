-- Converts between RESP replies and Lua values, following Redis's rules.

local shared = ...
local byte, find, format, gsub, sub = string.byte, string.find, string.format, string.gsub, string.sub
local next, rawget, tonumber, type = next, rawget, tonumber, type

local OK = "+OK\r\n"
local DEPTH_MAX = 1000 -- Nesting is limited, because a table may contain itself.
local BULK, INTEGER, STATUS, ERROR, ARRAY, MAP, SET, DOUBLE, BOOLEAN, VERBATIM = byte("$:+-*%~,#=", 1, -1)
local BIG_NUMBER, ATTRIBUTES = byte("(|", 1, -1)

-- Decode the reply that begins at position `at`.  Return its value and the position after it.
local function decode(data, at)
  if data == OK then return { ok = "OK" }, at + #OK end
  local kind, line_end = byte(data, at), find(data, "\r", at, true)
  local line = sub(data, at + 1, line_end - 1)
  at = line_end + 2
  if kind == STATUS then return { ok = line }, at end
  if kind == ERROR then return { err = line }, at end
  if kind == BIG_NUMBER then return { big_number = line }, at end
  local number = tonumber(line)
  if kind == INTEGER then return number, at end
  if kind == DOUBLE then return { double = number }, at end
  if number == -1 then return false, at end
  if kind == BULK then return sub(data, at, at + number - 1), at + number + 2 end
  local items, key = {}, nil
  if kind == ARRAY then
    for position = 1, number do items[position], at = decode(data, at) end
    return items, at
  elseif kind == MAP then
    for _ = 1, number do
      key, at = decode(data, at)
      items[key], at = decode(data, at)
    end
    return { map = items }, at
  elseif kind == SET then
    for _ = 1, number do
      key, at = decode(data, at)
      items[key] = true
    end
    return { set = items }, at
  elseif kind == VERBATIM then
    items.format, items.string = sub(data, at, at + 2), sub(data, at + 4, at + number - 1)
    return { verbatim_string = items }, at + number + 2
  elseif kind == ATTRIBUTES then -- RESP3 attributes are hidden from scripts.
    for _ = 1, 2 * number do key, at = decode(data, at) end
    return decode(data, at)
  elseif kind == BOOLEAN then
    return line == "t", at
  end
  return nil, at
end

local function bulk(text) return format("$%d\r\n", #text) .. text .. "\r\n" end

-- The host gets the number as text, since lupa would turn -0 into an integer.
local function double_text(number) return shared.host.double_text(format("%.17g", number)) end

local function one_line(text) return (gsub(string.match(text, "^%Z*"), "[\r\n]", " ")) end

-- Read a field without using metatables, so that no script code runs while the result is being encoded.
local function field(value, name, kind)
  local found = rawget(value, name)
  return type(found) == kind and found
end

-- Encode a table that represents a single value, such as { err = ... }, or return nil for any other table.
local function encode_tagged(value, proto)
  local found = field(value, "err", "string")
  if found then return "-" .. one_line(string.match(found, "^.*[^\r\n]") or "") .. "\r\n" end
  found = field(value, "ok", "string")
  if found then return found == "OK" and OK or "+" .. one_line(found) .. "\r\n" end
  found = field(value, "double", "number")
  if found then return proto == 3 and "," .. double_text(found) .. "\r\n" or bulk(double_text(found)) end
  found = field(value, "big_number", "string")
  found = found and gsub(found, "[\r\n]", " ")
  if found then return proto == 3 and "(" .. found .. "\r\n" or bulk(found) end
  found = field(value, "verbatim_string", "table")
  local kind, text = found and field(found, "format", "string"), found and field(found, "string", "string")
  if kind and text then
    return proto == 3 and format("=%d\r\n%-3.3s:", #text + 4, kind) .. text .. "\r\n" or bulk(text)
  end
end

local encode

local function encode_aggregate(value, proto, depth)
  if depth > DEPTH_MAX then return "-ERR reached lua stack limit\r\n" end
  local items, count, head = {}, 0, "*"
  local map, set = field(value, "map", "table"), field(value, "set", "table")
  if map or set then
    for key, item in next, map or set do
      count = count + 1
      items[count] = encode(key, proto, depth) .. (map and encode(item, proto, depth) or "")
    end
    if proto == 3 then head = map and "%" or "~" elseif map then count = 2 * count end
  else
    for position, item in ipairs(value) do
      count, items[position] = position, encode(item, proto, depth)
    end
  end
  return format("%s%d\r\n", head, count) .. table.concat(items)
end

function encode(value, proto, depth)
  local kind = type(value)
  if kind == "string" then return bulk(value) end
  -- Converting an out-of-range double to an integer depends on the processor.  This matches x86-64.
  if kind == "number" then return format(":%d\r\n", value < 2 ^ 63 and value or -2 ^ 63) end
  if kind == "table" then return encode_tagged(value, proto) or encode_aggregate(value, proto, (depth or 0) + 1) end
  if kind == "boolean" and shared.resp == 3 then
    if proto == 3 then return value and "#t\r\n" or "#f\r\n" end
    return value and ":1\r\n" or ":0\r\n"
  end
  if value == true then return ":1\r\n" end
  return proto == 3 and "_\r\n" or "$-1\r\n"
end

return { decode = decode, encode = shared.native.resp_encode or encode, double_text = double_text }
