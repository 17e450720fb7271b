-- Read-only tables, and the argument checks that the libraries share.
--
-- Redis patches Lua to make tables read-only.  Here a script gets an empty proxy instead, and the functions
-- that bypass metatables are replaced (builtins.lua), so no script can leave state behind for another.

local shared = ...
local sandbox, checkpoint = {}, shared.native.offer_checkpoint or shared.checkpoint

local COMPILED_PIECE_BYTES = 256

-- Maps each read-only proxy to the table that it exposes.
local targets = setmetatable({}, { __mode = "k" })
sandbox.targets = targets

function sandbox.refuse_write()
  error("Attempt to modify a readonly table")
end

local shown_metatable = {}

function sandbox.show(proxy, target)
  targets[proxy] = target
  debug.setmetatable(proxy, { __index = target, __newindex = sandbox.refuse_write, __metatable = shown_metatable })
  return proxy
end

function sandbox.read_only(target)
  return sandbox.show({}, target)
end

sandbox.show(shown_metatable, { __index = sandbox.read_only({}) })

-- Make reading a missing field of `target` an error.
function sandbox.strict(target)
  return setmetatable(target, {
    __index = function(_, name)
      error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'")
    end,
  })
end

-- Lua does not verify bytecode, so only text is compiled.  The compiler takes quadratic time for some code,
-- such as a long chain of `and`, so it gets the text in pieces, with a checkpoint between them.
function sandbox.compile(code, name, environment)
  if string.byte(code) == 27 then code = " " .. code end
  local taken = 0
  local function next_piece()
    if taken > 0 and taken < #code then checkpoint() end
    taken = taken + COMPILED_PIECE_BYTES
    return string.sub(code, taken - COMPILED_PIECE_BYTES + 1, taken)
  end
  -- Without pcall, some errors of the parser would run the script's error handler, which turns the hook off.
  local ok, compiled, complaint = pcall(load, next_piece, name)
  if shared.is_aborted then shared.abort() end
  if not ok then error(compiled, 0) end
  if not compiled then return nil, complaint end
  return setfenv(compiled, environment)
end

function sandbox.bad_argument(position, name, reason)
  error("bad argument #" .. position .. " to '" .. name .. "' (" .. reason .. ")")
end

function sandbox.number(value, position, name)
  return tonumber(value) or sandbox.bad_argument(position, name, "number expected, got " .. type(value))
end

function sandbox.integer(value, position, name)
  return (math.modf(sandbox.number(value, position, name)))
end

-- Convert an argument as Lua's C functions do on x86-64, or return nil if it is no number.
function sandbox.c_int(value)
  value = tonumber(value)
  if not value or value % 2 ^ 31 == value and value % 1 == 0 then return value end
  if not (value > -2 ^ 63 and value < 2 ^ 63) then return 0 end
  value = (value - value % (value < 0 and -1 or 1)) % 2 ^ 32
  return value < 2 ^ 31 and value or value - 2 ^ 32
end

function sandbox.text(value, position, name)
  if type(value) == "string" or type(value) == "number" then return value .. "" end
  sandbox.bad_argument(position, name, "string expected, got " .. type(value))
end

return sandbox
