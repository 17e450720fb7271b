-- The `struct` library, which packs values like C structs, by default little-endian and unaligned.

local shared = ...
local native = shared.native
if native.struct_pack then return { pack = native.struct_pack, unpack = native.struct_unpack, size = native.struct_size } end

local sandbox, binary = shared.import("sandbox"), shared.import("binary")
local bad_argument, rep, sub = sandbox.bad_argument, string.rep, string.sub

local SIZES = { b = 1, B = 1, h = 2, H = 2, i = 4, I = 4, l = 8, L = 8, T = 8, f = 4, d = 8, x = 1, c = 1, s = 0 }
local TAKES_NUMBER = { i = true, I = true, c = true, ["!"] = true }
local INTEGER_BYTES_MAX, ALIGNMENT_MAX, SIZE_MAX = 32, 8, 2 ^ 31 - 1

local function unchanged(data) return data end

-- Iterate over a format's fields, as { option, size, alignment, order }.  `order` converts to and from big-endian.
-- As in Redis, an invalid option fails only after the fields before it have been handled.
local function fields_of(layout, name)
  local options, order, alignment = string.gmatch(sandbox.text(layout, 1, name), "(.)(%d*)"), string.reverse, 1
  return function()
    for option, digits in options do
      if digits ~= "" and not TAKES_NUMBER[option] then option = sub(digits, 1, 1) end
      local size = tonumber(digits) or SIZES[option]
      if size and size > SIZE_MAX then error("integral size overflow") end
      if SIZES[option] then
        if option ~= "c" and size > INTEGER_BYTES_MAX then
          error("integral size " .. size .. " is larger than limit of " .. INTEGER_BYTES_MAX)
        end
        local own = (option == "c" or size == 0) and 1 or math.min(size, alignment)
        return { option = option, size = size, alignment = own, order = order }
      elseif option == "<" or option == ">" then
        order = option == ">" and unchanged or string.reverse
      elseif option == "!" then
        alignment = size or ALIGNMENT_MAX
        if math.frexp(alignment) ~= 0.5 then error("alignment " .. alignment .. " is not a power of 2") end
      elseif option ~= " " and not (name == "size" and string.find(option, "%w")) then -- This matches Redis.
        bad_argument(1, name, "invalid format option '" .. option .. "'")
      end
    end
  end
end

-- Compute padding with bit masks, so that sizes that aren't powers of two get the same layout as in Redis.
local function padding(field, offset)
  local band, mask = shared.import("bit").band, field.alignment - 1
  return mask > 0 and band(field.alignment - band(offset, mask), mask) or 0
end

local function pack_field(field, value, position)
  local option, size = field.option, field.size
  if option == "s" then return sandbox.text(value, position, "pack") .. "\0" end
  if option == "c" then
    local text = sandbox.text(value, position, "pack")
    if #text < size then bad_argument(position + 1, "pack", "string too short") end
    return size == 0 and text or sub(text, 1, size)
  end
  if option == "f" or option == "d" then
    return field.order(binary.pack_float(sandbox.number(value, position, "pack"), size))
  end
  return field.order(binary.pack_integer(sandbox.integer(value, position, "pack"), size))
end

local struct = {}

function struct.pack(layout, ...)
  local values, used, pieces, offset = { ... }, 0, {}, 0
  for field in fields_of(layout, "pack") do
    local at = #pieces + 1
    if field.option == "x" then
      pieces[at] = "\0"
    else
      used = used + 1
      pieces[at] = rep("\0", padding(field, offset)) .. pack_field(field, values[used], used + 1)
    end
    offset = offset + #pieces[at]
  end
  return table.concat(pieces)
end

local function unpack_field(field, data)
  local option = field.option
  if option == "x" then return nil end
  if option == "c" then return data end
  if option == "s" then return sub(data, 1, -2) end
  if option == "f" or option == "d" then return binary.unpack_float(field.order(data)) end
  return binary.unpack_integer(field.order(data), option == string.lower(option))
end

function struct.unpack(layout, data, start)
  local fields = fields_of(layout, "unpack")
  data = sandbox.text(data, 2, "unpack")
  local values, offset = {}, sandbox.integer(start or 1, 3, "unpack") - 1
  if not (offset >= 0) then bad_argument(3, "unpack", "offset must be 1 or greater") end
  for field in fields do
    local size = field.size
    offset = offset + padding(field, offset)
    if field.option == "s" then
      size = (string.find(data, "\0", offset + 1, true) or error("unfinished string in data")) - offset
    elseif field.option == "c" and size == 0 then
      size = math.modf(tonumber((table.remove(values))) or error("format 'c0' needs a previous size"))
    end
    if not (size >= 0 and offset + size <= #data) then bad_argument(2, "unpack", "data string too short") end
    values[#values + 1] = unpack_field(field, sub(data, offset + 1, offset + size))
    offset = offset + size
  end
  values[#values + 1] = offset + 1
  return unpack(values)
end

function struct.size(layout)
  local offset = 0
  for field in fields_of(layout, "size") do
    if field.size == 0 then
      bad_argument(1, "size", "option '" .. (field.option == "s" and "s" or "c0") .. "' has no fixed size")
    end
    offset = offset + padding(field, offset) + field.size
  end
  return offset
end

return struct
