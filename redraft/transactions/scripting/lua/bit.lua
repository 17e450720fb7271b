-- The `bit` library: 32-bit operations with signed results, emulated with Lua 5.1's arithmetic.

local shared = ...
if shared.native.bit then return shared.native.bit end

local number, floor = shared.import("sandbox").number, math.floor

local RANGE = 2 ^ 32
local ROUNDING = 2 ^ 52 + 2 ^ 51 -- Adding this constant rounds a double to an integer.

local function unsigned(value, position, name)
  local bits = (number(value, position, name) + ROUNDING) % RANGE
  return bits == bits and bits or 0
end

local function signed(bits) return bits >= RANGE / 2 and bits - RANGE or bits end

-- The bitwise AND of the hex digits a and b, at index 16 * a + b.
local DIGIT_AND = { [0] = 0 }
for at = 1, 255 do
  local a, b = floor(at / 16), at % 16
  DIGIT_AND[at] = 2 * DIGIT_AND[16 * floor(a / 2) + floor(b / 2)] + a % 2 * (b % 2)
end

local function both(a, b)
  local result, weight = 0, 1
  while a > 0 and b > 0 do
    local low_a, low_b = a % 16, b % 16
    result = result + weight * DIGIT_AND[16 * low_a + low_b]
    a, b, weight = (a - low_a) / 16, (b - low_b) / 16, weight * 16
  end
  return result
end

local function rotate(bits, count) return bits * 2 ^ count % RANGE + floor(bits / 2 ^ (32 - count)) end

local bit = {}

for name, combine in pairs({
  band = both,
  bor = function(a, b) return a + b - both(a, b) end,
  bxor = function(a, b) return a + b - 2 * both(a, b) end,
}) do
  bit[name] = function(...)
    local bits = unsigned((...), 1, name)
    for at = 2, select("#", ...) do bits = combine(bits, unsigned(select(at, ...), at, name)) end
    return signed(bits)
  end
end

for name, shift in pairs({
  lshift = function(bits, count) return bits * 2 ^ count % RANGE end,
  rshift = function(bits, count) return floor(bits / 2 ^ count) end,
  arshift = function(bits, count) return floor(signed(bits) / 2 ^ count) end,
  rol = rotate,
  ror = function(bits, count) return rotate(bits, 32 - count) end,
}) do
  bit[name] = function(value, count) return signed(shift(unsigned(value, 1, name), unsigned(count, 2, name) % 32)) end
end

function bit.tobit(value) return signed(unsigned(value, 1, "tobit")) end

function bit.bnot(value) return signed(RANGE - 1 - unsigned(value, 1, "bnot")) end

function bit.bswap(value)
  local bits = unsigned(value, 1, "bswap")
  return signed(both(rotate(bits, 8), 0x00FF00FF) + both(rotate(bits, 24), 0xFF00FF00))
end

function bit.tohex(value, digits)
  digits = signed(unsigned(digits or 8, 2, "tohex"))
  local text = string.format(digits < 0 and "%08X" or "%08x", unsigned(value, 1, "tohex"))
  return string.sub(text, 9 - math.min(8, math.abs(digits)))
end

return bit
