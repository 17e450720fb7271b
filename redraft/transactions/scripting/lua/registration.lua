-- The `redis` table that a library sees while loading.  Registered functions are collected in `functions`.

local shared = ...
local registration = { redis = {}, functions = nil }

for name, value in pairs(shared.import("redis")) do
  if name == "log" or string.find(name, "^LOG_") or string.find(name, "_VERSION") or name == "SERVER_NAME" then
    registration.redis[name] = value
  end
end

local is_flag = {}
for _, name in ipairs(shared.flag_names) do is_flag[name] = true end

local function demand(condition, text)
  if not condition then error({ err = "ERR " .. string.gsub(text, "@", "redis.register_function") }) end
end

local NAMED_TYPES = { function_name = "string", description = "string", callback = "function" }

local function read_flags(list)
  demand(type(list) == "table", "flags argument to @ must be a table representing function flags")
  local flags = {}
  for _, flag in ipairs(list) do
    demand(type(flag) == "string" and is_flag[string.lower(flag)], "unknown flag given")
    flags[string.lower(flag)] = true
  end
  return flags
end

local function read_named(arguments)
  demand(
    type(arguments) == "table",
    "calling @ with a single argument is only applicable to Lua table (representing named arguments)."
  )
  local found = { flags = {} }
  for key, value in pairs(arguments) do
    demand(type(key) == "string", "named argument key given to @ is not a string")
    local name = string.lower(key)
    if name == "flags" then
      found.flags = read_flags(value)
    else
      demand(NAMED_TYPES[name], "unknown argument given to @")
      demand(type(value) == NAMED_TYPES[name], name .. " argument given to @ must be a " .. NAMED_TYPES[name])
      found[name] = value
    end
  end
  demand(found.function_name, "@ must get a function name argument")
  demand(found.callback, "@ must get a callback argument")
  return found
end

local function read_positional(name, callback)
  demand(type(name) == "string", "first argument to @ must be a string")
  demand(type(callback) == "function", "second argument to @ must be a function")
  return { function_name = name, callback = callback, flags = {} }
end

function registration.redis.register_function(...)
  local functions, count = registration.functions, select("#", ...)
  demand(functions, "@ can only be called on FUNCTION LOAD command")
  demand(count == 1 or count == 2, "wrong number of arguments to @")
  local found = count == 1 and read_named(...) or read_positional(...)
  demand(
    string.find(found.function_name, "^[A-Za-z0-9_]+$"),
    "Library names can only contain letters, numbers, or underscores(_) and must be at least one character long"
  )
  demand(not functions[found.function_name], "Function already exists in the library")
  functions[found.function_name] = found
end

return registration
