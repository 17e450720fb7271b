-- Read-only tables, and the argument checks that the libraries share.
--
-- Redis patches Lua to make tables read-only.  Here a script gets an empty proxy instead, and the functions
-- that bypass metatables are replaced (builtins.lua), so no script can leave state behind for another.

local sandbox = {}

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

-- Lua does not verify bytecode, so only text is compiled.
function sandbox.compile(code, name, environment)
  if string.byte(code) == 27 then code = " " .. code end
  -- Without pcall, some errors of the parser would run the script's error handler, which turns the hook off.
  local ok, compiled, complaint = pcall(loadstring, code, name)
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

function sandbox.text(value, position, name)
  if type(value) == "string" or type(value) == "number" then return value .. "" end
  sandbox.bad_argument(position, name, "string expected, got " .. type(value))
end

return sandbox
