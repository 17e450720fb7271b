-- Keeps a running script interruptible: a debug hook calls the host, and no script can catch an abort.

local shared = ...
local host, sandbox = shared.host, shared.import("sandbox")
local getinfo, sethook, match = debug.getinfo, debug.sethook, string.match

local HOOK_INSTRUCTIONS = 200
local CHECKPOINT_SECONDS, LATE_SECONDS = 0.001, 0.01
local SEARCHED_FRAMES_MAX = 50

local control = {}
local program, body

local clock, due, interval = shared.clock, 0, HOOK_INSTRUCTIONS

-- One instruction can take as long as a pass over all memory.  The twin in C has a timer for that, whereas
-- this hook shortens its interval after it has come late.
local function hook()
  local late = clock() - due
  interval = late > LATE_SECONDS and 1 or math.min(interval + 1, HOOK_INSTRUCTIONS)
  sethook(hook, "", interval)
  if late >= 0 then
    shared.checkpoint()
    due = clock() + CHECKPOINT_SECONDS
  end
end

-- Install the hook in the coroutine that is about to run, or in the running one if `thread` is nil.
local set_hook = shared.native.set_hook or function(thread)
  if not thread then return sethook(hook, "", interval) end
  sethook(thread, hook, "", interval)
  hook() -- The count starts anew with each switch of coroutines, so short ones would never reach the hook.
end

-- Return "chunk:line" for the script's innermost frame.  A tail call, as in `return redis.call()`, leaves
-- no frame, so the line is then known only if the program has a single line of code.
local function place()
  for level = 2, SEARCHED_FRAMES_MAX do
    local frame = getinfo(level, "Sl")
    if not frame then break end
    if frame.currentline > 0 and frame.source ~= "=sandbox" then
      return frame.short_src .. ":" .. frame.currentline
    end
  end
  local info = getinfo(program, "SL")
  local line = next(info.activelines or {})
  return info.short_src .. ":" .. (line and not next(info.activelines, line) and line or "?")
end

-- Make an error from the sandbox's code name the script's line, as errors from C functions do.
local function relocate(failure)
  local text = type(failure) == "string" and match(failure, "^sandbox:%d+: (.*)")
  return text and place() .. ": " .. text or failure
end

local FATAL = { ["stack overflow"] = true, ["C stack overflow"] = true, ["error in error handling"] = true }

-- Abort a script that is out of stack or memory.  The hook can't run then, so the script couldn't be killed.
local function check_fatal(failure)
  if shared.is_aborted then error("aborted", 0) end
  if failure == "not enough memory" then host.abort(nil) end
  if type(failure) == "string" and FATAL[match(failure, "^.*: (.*)") or failure] then host.abort(failure) end
end

-- Run a script's error handler only after unwinding the stack, since hooks may be off where the error arose.
local function finish(handler, ok, ...)
  if ok then return true, ... end
  check_fatal((...))
  return false, (handler((...)))
end

local function unchanged(failure) return failure end

local function error_text(failure)
  local text = type(failure) == "table" and rawget(failure, "err")
  return type(text) == "string" and text or failure
end

function control.pcall(callee, ...)
  local count, arguments = select("#", ...), { ... }
  return finish(error_text, xpcall(function() return (callee or nil)(unpack(arguments, 1, count)) end, relocate))
end

function control.xpcall(callee, handler)
  return finish(function(failure) return select(2, control.pcall(handler, failure)) end, xpcall(callee, relocate))
end

local function resumed(...)
  set_hook()
  return finish(unchanged, ...)
end

local function resume(thread, ...)
  if type(thread) == "thread" then set_hook(thread) end
  return resumed(coroutine.resume(thread, ...))
end

local function results(ok, ...)
  if not ok then error((...), 0) end
  return ...
end

control.coroutine = sandbox.read_only({
  create = coroutine.create,
  resume = resume,
  running = coroutine.running,
  status = coroutine.status,
  yield = coroutine.yield,
  wrap = function(body)
    local thread = coroutine.create(body)
    return function(...) return results(resume(thread, ...)) end
  end,
})

local function describe(failure)
  sethook()
  failure = relocate(failure)
  local text = type(failure) == "table" and error_text(failure) or "ERR " .. tostring(failure)
  return { cause = failure, text = type(text) == "string" and text or "ERR unknown error", place = place() }
end

local function hooked()
  set_hook()
  local result = body()
  sethook()
  return result
end

-- Call `runner` to run the program `running`.  Return true and its result, or false and { text, place }.
function control.run(running, runner)
  program, body, shared.is_aborted = running, runner, false
  local ok, result = xpcall(hooked, describe)
  if ok then return true, result end
  sethook()
  if type(result) ~= "table" then result = describe(result) end -- Lua skips the handler if memory runs out.
  pcall(check_fatal, result.cause)
  return false, result
end

return control
