-- Read-only tables, and the checks of arguments that the libraries have in common.
--
-- Redis has a flag for such tables in its own Lua.  Here a script gets an empty proxy, and the functions that
-- ignore metatables are replaced (builtins.lua).  So no script leaves anything behind for another one.

local sandbox = {}

-- By proxy: the table that it shows.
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

-- Makes it an error to read what a table lacks.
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
