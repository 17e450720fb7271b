-- The `cjson` library.  Strings are bytes in any encoding, and settings last only until the script ends.

local shared = ...
local sandbox = shared.import("sandbox")
local char, find, format, gsub = string.char, string.find, string.format, string.gsub
local concat, floor, match, sub = table.concat, math.floor, string.match, string.sub

-- In Redis, `cjson.null` is a light userdata that holds a null pointer.
local null = shared.native.null or newproxy()
debug.setmetatable(null, { __tostring = function() return "userdata: (nil)" end, __metatable = false })

-- The default settings, keyed by the name of the function that changes them.
local DEFAULTS = {
  encode_sparse_array = { false, 2, 10 }, -- The values are lua-cjson's `convert`, `ratio` and `safe`.
  encode_max_depth = { 1000 },
  decode_max_depth = { 1000 },
  encode_number_precision = { 14 },
  encode_keep_buffer = { true },
  encode_invalid_numbers = { false },
  decode_invalid_numbers = { true },
}

local UNESCAPED = { ['"'] = '"', ["\\"] = "\\", ["/"] = "/", b = "\b", f = "\f", n = "\n", r = "\r", t = "\t" }
local ESCAPED = { ["\127"] = "\\u007f" }
for code = 0, 31 do ESCAPED[char(code)] = format("\\u%04x", code) end
for letter, character in pairs(UNESCAPED) do ESCAPED[character] = "\\" .. letter end

---- encoding ----

local function refuse(value, reason) error("Cannot serialise " .. type(value) .. ": " .. reason) end

local function quote(text) return '"' .. gsub(text, '[%z\1-\31\127"\\/]', ESCAPED) .. '"' end

local function encode_number(number, settings)
  if number - number ~= 0 then
    local allowed = settings.encode_invalid_numbers[1] or refuse(number, "must not be NaN or Inf")
    if allowed == "null" then return "null" end
    if number ~= number then return "nan" end
  end
  return format(settings == DEFAULTS and "%.14g" or "%." .. settings.encode_number_precision[1] .. "g", number)
end

-- Return a table's length as a JSON array, or 0 if it must be encoded as an object.
local function array_length(value, settings)
  local length, count = 0, 0
  for key in pairs(value) do
    if type(key) ~= "number" or key < 1 or key >= 2 ^ 31 or key % 1 ~= 0 then return 0 end
    length, count = key > length and key or length, count + 1
  end
  local converts, ratio, safe = unpack(settings.encode_sparse_array)
  if ratio > 0 and length > count * ratio and length > safe then
    return converts and 0 or refuse(value, "excessively sparse array")
  end
  return length
end

local function encode(value, settings, depth)
  local kind = type(value)
  if kind == "string" then return quote(value) end
  if kind == "number" then return encode_number(value, settings) end
  if kind == "boolean" then return tostring(value) end
  if value == nil or value == null then return "null" end
  if kind ~= "table" then refuse(value, "type not supported") end
  if depth > settings.encode_max_depth[1] then error("Cannot serialise, excessive nesting (" .. depth .. ")") end
  local items = {}
  for at = 1, array_length(value, settings) do items[at] = encode(rawget(value, at), settings, depth + 1) end
  if items[1] then return "[" .. concat(items, ",") .. "]" end
  for key, item in pairs(value) do
    local name = type(key) == "number" and encode_number(key, settings) or key
    if type(name) ~= "string" then refuse(key, "table key must be a number or string") end
    items[#items + 1] = quote(name) .. ":" .. encode(item, settings, depth + 1)
  end
  return "{" .. concat(items, ",") .. "}"
end

---- decoding ----

local PUNCTUATION = {
  ["{"] = "T_OBJ_BEGIN", ["}"] = "T_OBJ_END", ["["] = "T_ARR_BEGIN", ["]"] = "T_ARR_END",
  [":"] = "T_COLON", [","] = "T_COMMA", [""] = "T_END", ["\0"] = "T_END",
}

local function utf8(code)
  if code < 0x80 then return char(code) end
  local tail, room = "", 64
  repeat
    tail, code, room = char(0x80 + code % 64) .. tail, floor(code / 64), room / 2
  until code < room
  return char(256 - 2 * room + code) .. tail
end

-- Return the UTF-8 for a \u escape or a surrogate pair, and the position after it.
local function read_unicode(text, at)
  local code = tonumber(match(text, "^\\u(%x%x%x%x)", at) or "", 16)
  if code and (code < 0xD800 or code > 0xDFFF) then return utf8(code), at + 6 end
  local low = tonumber(match(text, "^\\u([dD][c-fC-F]%x%x)", at + 6) or "", 16)
  if code and code < 0xDC00 and low then return utf8(0x10000 + code % 1024 * 1024 + low % 1024), at + 12 end
end

-- Each token reader returns the token's kind, its position, the position after it, and its value.
local function read_string(text, start)
  local plain, after = match(text, '^([^%z"\\]*)"()', start + 1)
  if plain then return "T_STRING", start, after, plain end
  local pieces, at = {}, start + 1
  while true do
    local piece, stop, mark, letter = match(text, '^([^%z"\\]*)()(.?)(.?)', at)
    if mark == '"' then return "T_STRING", start, stop + 1, concat(pieces) .. piece end
    if mark ~= "\\" then return "unexpected end of string", stop end
    local character
    if letter == "u" then character, at = read_unicode(text, stop) else character, at = UNESCAPED[letter], stop + 2 end
    if not character then return letter == "u" and "invalid unicode escape code" or "invalid escape code", stop end
    pieces[#pieces + 1] = piece .. character
  end
end

local function read_number(text, at, settings)
  local word = match(text, "^[%w.+-]*", at)
  local is_lax = not find(word, "^%-?%d") or find(word, "^%-?0[%dxX]")
  if not is_lax or settings.decode_invalid_numbers[1] then
    for size = #word, 1, -1 do
      local number = tonumber(sub(word, 1, size))
      if number then return "T_NUMBER", at, at + size, number end
    end
  end
  return find(word, "^[%d+-]") and "invalid number" or "invalid token", at
end

local function read_token(text, from, settings)
  local at, first = match(text, "^[ \t\r\n]*()(.?)", from)
  if PUNCTUATION[first] then return PUNCTUATION[first], at, at + 1 end
  if first == '"' then return read_string(text, at) end
  if first == "t" and find(text, "^true", at) then return "T_BOOLEAN", at, at + 4, true end
  if first == "f" and find(text, "^false", at) then return "T_BOOLEAN", at, at + 5, false end
  if first == "n" and find(text, "^null", at) then return "T_NULL", at, at + 4, null end
  if first == "." then return "invalid token", at end
  return read_number(text, at, settings)
end

local function decode(text, settings)
  local kind, at, after, value = read_token(text, 1, settings)

  -- Return the value of the current token, and advance to the next token.
  local function take(is_expected, expected)
    if not is_expected then error("Expected " .. expected .. " but found " .. kind .. " at character " .. at) end
    local taken = value
    kind, at, after, value = read_token(text, after, settings)
    return taken
  end

  local function read_value(depth)
    local is_object = kind == "T_OBJ_BEGIN"
    if not is_object and kind ~= "T_ARR_BEGIN" then return take(value ~= nil, "value") end
    if depth > settings.decode_max_depth[1] then
      error("Found too many nested data structures (" .. depth .. ") at character " .. at)
    end
    take(true)
    local items, count, closing = {}, 0, is_object and "T_OBJ_END" or "T_ARR_END"
    while kind ~= closing do
      if count > 0 then take(kind == "T_COMMA", is_object and "comma or object end" or "comma or array end") end
      count = count + 1
      local key = count
      if is_object then
        key = take(kind == "T_STRING", "object key string")
        take(kind == "T_COLON", "colon")
      end
      items[key] = read_value(depth + 1)
    end
    take(true)
    return items
  end

  local result = read_value(1)
  take(kind == "T_END", "the end")
  return result
end

---- the library ----

local encode, decode = shared.native.json_encode or encode, shared.native.json_decode or decode

local SWITCHES = { [true] = true, [false] = false, on = true, off = false, null = "null" }

local function read_setting(name, position, value)
  if type(DEFAULTS[name][position]) == "boolean" then
    if SWITCHES[value] == nil then sandbox.bad_argument(position, name, "invalid option '" .. tostring(value) .. "'") end
    return SWITCHES[value]
  end
  local least, most = position > 1 and 0 or 1, name == "encode_number_precision" and 14 or 2 ^ 31 - 1
  value = sandbox.integer(value, position, name)
  if value >= least and value <= most then return value end
  sandbox.bad_argument(1, name, "expected integer between " .. least .. " and " .. most)
end

-- Create a cjson instance.  `owner.json_settings` stays unset until a setting is changed.
local function library(owner)
  local cjson = { null = null, new = function() return library({}) end }

  function cjson.encode(...)
    if select("#", ...) ~= 1 then sandbox.bad_argument(1, "encode", "expected 1 argument") end
    return encode(..., owner.json_settings or DEFAULTS, 1)
  end

  function cjson.decode(...)
    if select("#", ...) ~= 1 then sandbox.bad_argument(1, "decode", "expected 1 argument") end
    return decode(sandbox.text(..., 1, "decode"), owner.json_settings or DEFAULTS)
  end

  for name in pairs(DEFAULTS) do
    cjson[name] = function(...)
      local settings = owner.json_settings or setmetatable({}, { __index = DEFAULTS })
      local given, values = { ... }, { unpack(settings[name]) }
      for at = 1, #values do
        if given[at] ~= nil then values[at] = read_setting(name, at, given[at]) end
      end
      settings[name], owner.json_settings = values, settings
      return unpack(values)
    end
  end
  return cjson
end

return library(shared)
