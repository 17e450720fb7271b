-- Converts numbers to and from big-endian bytes, for `cmsgpack` and `struct`.

local shared = ...
local byte, char, floor = string.byte, string.char, math.floor

local FLOATS = { [4] = ">f", [8] = ">d" }

local binary = {}

function binary.pack_integer(number, size)
  local data = ""
  for _ = 1, size do
    data, number = char(number % 256) .. data, floor(number / 256)
  end
  return data
end

function binary.unpack_integer(data, is_signed)
  local high, low = is_signed and (byte(data) or 0) >= 128 and -1 or 0, 0
  local low_bytes = math.min(#data, 4) -- Each half is exact, so the sum is rounded only once.
  for at = 1, #data - low_bytes do high = high * 256 + byte(data, at) end
  for at = #data - low_bytes + 1, #data do low = low * 256 + byte(data, at) end
  return high * 256 ^ low_bytes + low
end

function binary.pack_float(number, size)
  return shared.host.pack_float(FLOATS[size], string.format("%.17g", number))
end

function binary.unpack_float(data) return shared.host.unpack_float(FLOATS[#data], data) end

return binary
