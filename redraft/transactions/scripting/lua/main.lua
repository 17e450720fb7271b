-- The entry points for interpreter.py, which compile a script, load a library, and run either.
--
-- The files of this folder run with Lua's real globals.  Scripts get the environment that is built here.

local callbacks, redis_version, valkey_version, flag_names, library, copied_bytes_max, words_max, memory_bytes_max = ...
local clock, open_native = os.clock, library and package.loadlib(library, "luaopen_redraft")
python, io, os, package, require = nil

-- The state shared by the sandbox's files.  `shared.run` resets what belongs to one script.
local shared = {
  host = {}, clock = clock, flag_names = flag_names, words_max = words_max, callbacks = callbacks,
  redis_version = redis_version, valkey_version = valkey_version,
}

-- The C functions from native/lua/.  Each has a Lua fallback in this folder.
shared.native = open_native and open_native(shared, memory_bytes_max, copied_bytes_max) or {}

-- End the script after a host callback has reported a failure by returning nil.
function shared.abort()
  shared.is_aborted = true
  error("aborted", 0)
end

for name, callback in pairs(callbacks) do
  shared.host[name] = function(...)
    local result = callback(...)
    if result == nil then shared.abort() end
    return result
  end
end

-- Let the host yield or end the script.  The host also checks the memory limit, which garbage must not exceed.
function shared.checkpoint()
  if gcinfo() * 1024 > memory_bytes_max then collectgarbage() end
  shared.host.checkpoint()
end

-- Limit the bytes passed to the host.  Lua stores a repeated string once, but the host copies each occurrence.
function shared.check_copied(size)
  if size > copied_bytes_max then shared.host.abort("The arguments of a call are too large") end
end

local modules = {}
function shared.import(name)
  modules[name] = modules[name] or assert(loadstring(shared.host.source(name), "=sandbox"))(shared)
  return modules[name]
end

local sandbox, control, resp = shared.import("sandbox"), shared.import("control"), shared.import("resp")
local registration = shared.import("registration")

local globals = shared.import("builtins")
for _, name in ipairs({ "redis", "bit", "cjson", "cmsgpack", "struct" }) do
  globals[name] = sandbox.read_only(shared.import(name))
end
globals.os = sandbox.read_only({ clock = clock })
globals.server = globals.redis -- Valkey calls the `redis` table `server`.
local environment = sandbox.read_only(sandbox.strict(globals))
globals._G, shared.environment = environment, environment

-- While a library is being loaded, its code can only register functions and log.
local registering = sandbox.read_only(sandbox.strict(registration.redis))
local loading_globals = sandbox.strict({ redis = registering, server = registering })

local scripts, libraries = {}, {}

local function compile(code, sha)
  shared.is_aborted = false
  local script, complaint = sandbox.compile(code, "@user_script", environment)
  scripts[sha] = script
  return complaint and "ERR Error compiling script (new function): " .. complaint
end

local function load(code, sha)
  shared.is_aborted = false
  local own_environment = sandbox.read_only(loading_globals)
  local library, complaint = sandbox.compile(code, "@user_function", own_environment)
  if not library then return "ERR Error compiling function: " .. complaint end
  local functions = {}
  registration.functions = functions
  local ok, failure = control.run(library, library)
  registration.functions = nil
  if not ok then return "ERR Error registering functions: " .. failure.text end
  if not next(functions) then return "ERR No functions registered" end
  local size = 0
  for _, each in pairs(functions) do size = size + #(each.description or "") end
  shared.check_copied(size)
  sandbox.show(own_environment, globals)
  libraries[sha] = functions
  return functions
end

-- The running program is kept in upvalues, because a closure per run would cost as much as a short script.
local program, proto, keys, arguments
local encode = resp.encode

local function run_script() return encode(program(), proto) end

local function run_function() return encode(program(keys, arguments), proto) end

local function split(key_count, words)
  local first, rest = {}, {}
  for at = 1, key_count do first[at] = words[at] end
  for at = key_count + 1, #words do rest[at - key_count] = words[at] end
  return first, rest
end

function shared.run(sha, name, reply_proto, own_keys, own_arguments)
  if name and not libraries[sha][name] then return "-ERR Function not found\r\n" end
  program, proto = name and libraries[sha][name].callback or scripts[sha], reply_proto
  keys, arguments = own_keys, own_arguments
  shared.resp, shared.is_seeded, shared.json_settings = 2, false, false
  if not name then globals.KEYS, globals.ARGV = keys, arguments end
  local ok, result = control.run(program, name and run_function or run_script)
  globals.KEYS, globals.ARGV, keys, arguments = nil, nil, nil, nil
  if ok then return result end
  return encode({ err = result.text .. " script: " .. (name or sha) .. ", on @" .. result.place .. "." })
end

-- The entry point through lupa.  Keys and arguments arrive as varargs, or as a RESP `request` if there are many.
local function run(sha, name, reply_proto, key_count, request, ...)
  return shared.run(sha, name, reply_proto, split(key_count, request and resp.decode(request, 1) or { ... }))
end

return compile, load, run
