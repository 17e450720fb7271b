-- The `cmsgpack` library: MessagePack without the bin and ext types, which Redis doesn't support either.

local shared = ...
local sandbox, binary = shared.import("sandbox"), shared.import("binary")
local char, pack_integer, unpack_integer = string.char, binary.pack_integer, binary.unpack_integer

local DEPTH_MAX = 16 -- Tables nested more deeply are encoded as nil.
local NIL, FALSE, TRUE, FLOAT32, FLOAT64, UINT8, INT8 = 0xC0, 0xC2, 0xC3, 0xCA, 0xCB, 0xCC, 0xD0
local FIXMAP, FIXARRAY, FIXSTR, NEGATIVE_FIXINT = 0x80, 0x90, 0xA0, 0xE0
local STR8, STR16, ARRAY16, MAP16 = 0xD9, 0xDA, 0xDC, 0xDE -- Adding 1 gives the code of the next wider format.

local function encode_number(number)
  if number % 1 ~= 0 or number >= 2 ^ 63 or number < -2 ^ 63 then
    local single = binary.pack_float(number, 4)
    if binary.unpack_float(single) == number then return char(FLOAT32) .. single end
    return char(FLOAT64) .. binary.pack_float(number, 8)
  end
  if number >= -32 and number < 128 then return char(number % 256) end
  local kind, size = number < 0 and INT8 or UINT8, 1
  while number >= 256 ^ size or number < -256 ^ size / 2 do kind, size = kind + 1, size * 2 end
  return char(kind) .. pack_integer(number, size)
end

local function head(count, fixed, wide)
  if count < 16 then return char(fixed + count) end
  return count < 65536 and char(wide) .. pack_integer(count, 2) or char(wide + 1) .. pack_integer(count, 4)
end

local function encode(value, depth)
  local kind = type(value)
  if kind == "number" then return encode_number(value) end
  if kind == "boolean" then return char(value and TRUE or FALSE) end
  if kind == "string" then
    local size = #value
    return (size < 32 and char(FIXSTR + size) or size < 256 and char(STR8, size) or head(size, nil, STR16)) .. value
  end
  if kind ~= "table" or depth == DEPTH_MAX then return char(NIL) end
  local items, count, listed = {}, 0, 0
  for _ in pairs(value) do count = count + 1 end
  for at in ipairs(value) do listed = at end
  if listed == count then
    for at = 1, count do items[at] = encode(value[at], depth + 1) end
    return head(count, FIXARRAY, ARRAY16) .. table.concat(items)
  end
  for key, item in pairs(value) do items[#items + 1] = encode(key, depth + 1) .. encode(item, depth + 1) end
  return head(count, FIXMAP, MAP16) .. table.concat(items)
end

local function take(input, size)
  local offset = input.offset
  if offset + size > #input.data then error("Missing bytes in input.") end
  input.offset = offset + size
  return string.sub(input.data, offset + 1, offset + size)
end

local decode

local function decode_table(input, count, is_map)
  local items = {}
  for key = 1, count do
    if is_map then key = decode(input) end
    items[key] = decode(input)
  end
  return items
end

function decode(input)
  local kind = string.byte(take(input, 1))
  if kind < FIXMAP then return kind end
  if kind < FIXSTR then return decode_table(input, kind % 16, kind < FIXARRAY) end
  if kind < NIL then return take(input, kind - FIXSTR) end
  if kind >= NEGATIVE_FIXINT then return kind - 256 end
  if kind >= ARRAY16 then return decode_table(input, unpack_integer(take(input, 2 + kind % 2 * 2)), kind >= MAP16) end
  if kind >= STR8 then return take(input, unpack_integer(take(input, 2 ^ (kind - STR8)))) end
  if kind >= UINT8 and kind < INT8 + 4 then return unpack_integer(take(input, 2 ^ (kind % 4)), kind >= INT8) end
  if kind == FLOAT32 or kind == FLOAT64 then return binary.unpack_float(take(input, kind == FLOAT32 and 4 or 8)) end
  if kind == FALSE or kind == TRUE then return kind == TRUE end
  if kind ~= NIL then error("Bad data format in input.") end
  return nil
end

local encode_all = shared.native.msgpack_pack or function(...)
  local values = { ... }
  for at = 1, select("#", ...) do values[at] = encode(values[at], 0) end
  return table.concat(values)
end

-- Return the offset of the undecoded data (-1 if there is none), followed by up to `limit` values.
local decode_from = shared.native.msgpack_unpack or function(data, limit, offset)
  local input, values, count = { data = data, offset = offset }, {}, 0
  while input.offset < #data and count < limit do
    count = count + 1
    values[count] = decode(input)
  end
  return input.offset < #data and input.offset or -1, unpack(values, 1, count)
end

local function decode_some(name, data, limit, offset)
  data = sandbox.text(data, 1, name)
  if not (offset >= 0 and limit >= 0) then
    error("Invalid request to unpack with offset of " .. offset .. " and limit of " .. limit .. ".")
  end
  if offset > #data then error("Start offset " .. offset .. " greater than input length " .. #data .. ".") end
  return decode_from(data, limit, offset)
end

local cmsgpack = {}

function cmsgpack.pack(...)
  if select("#", ...) == 0 then sandbox.bad_argument(0, "pack", "MessagePack pack needs input.") end
  return encode_all(...)
end

function cmsgpack.unpack(data) return select(2, decode_some("unpack", data, math.huge, 0)) end

function cmsgpack.unpack_one(data, offset)
  return decode_some("unpack_one", data, 1, sandbox.integer(offset or 0, 2, "unpack_one"))
end

function cmsgpack.unpack_limit(data, limit, offset)
  local name = "unpack_limit"
  return decode_some(name, data, sandbox.integer(limit, 2, name), sandbox.integer(offset or 0, 3, name))
end

return cmsgpack
