-- The `redis` table, through which scripts call the server.

local shared = ...
local host, decode, encode = shared.host, shared.import("resp").decode, shared.import("resp").encode
local double_text = shared.import("resp").double_text
local call, is_allowed = shared.callbacks.call, shared.callbacks.is_allowed
local format, select, type, unpack = string.format, select, type, unpack

local function version_number(version)
  local major, minor, patch = string.match(version, "(%d+)%.(%d+)%.(%d+)")
  return major * 65536 + minor * 256 + patch
end

local redis = {
  SERVER_NAME = "redraft",
  REDIS_VERSION = shared.redis_version, REDIS_VERSION_NUM = version_number(shared.redis_version),
  VALKEY_VERSION = shared.valkey_version, VALKEY_VERSION_NUM = version_number(shared.valkey_version),
  LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  REPL_NONE = 0, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_ALL = 3,
}

local function failure(text) return { err = "ERR " .. text } end

local function decimal(number)
  if number % 1 == 0 and number > -2 ^ 53 and number < 2 ^ 53 then return format("%d", number) end
  return double_text(number)
end

-- Pass a command to the host and return the decoded reply.  With `raises`, an error reply is raised instead.
local function ask(callback, raises, ...)
  local count, words, size = select("#", ...), { ... }, 0
  local reply = count == 0 and failure("Please specify at least one argument for this redis lib call")
  for at = 1, count do
    local word = words[at]
    if type(word) == "string" then
      size = size + #word
    elseif type(word) == "number" then
      words[at] = decimal(word)
    else
      reply = failure("Lua redis lib command arguments must be strings or integers")
      break
    end
  end
  if not reply then
    shared.check_copied(size)
    if count > shared.words_max then
      reply = callback(shared.resp, encode(words))
    else
      reply = callback(shared.resp, false, unpack(words))
    end
    reply = decode(reply or shared.abort(), 1)
  end
  if raises and type(reply) == "table" and reply.err then error(reply) end
  return reply
end

redis.pcall = shared.native.redis_pcall or function(...) return ask(call, false, ...) end

redis.call = shared.native.redis_call or function(...) return ask(call, true, ...) end

function redis.acl_check_cmd(...) return ask(is_allowed, true, ...) == 1 end

function redis.status_reply(text, ...)
  if type(text) ~= "string" or select("#", ...) > 0 then return failure("wrong number or type of arguments") end
  return { ok = text }
end

function redis.error_reply(text, ...)
  if type(text) ~= "string" or select("#", ...) > 0 then return failure("wrong number or type of arguments") end
  text = string.match(text, "^%-?(%Z*)")
  local code, message = string.match(text, "^([^ ]*) (.*)") -- A single word is a message, not an error code.
  message = string.match(string.match(message or text, "^[\r\n]*(.*)"), "^.*[^\r\n]") or ""
  return { err = (code or "ERR") .. " " .. message }
end

local function as_text(value)
  return (type(value) == "string" or type(value) == "number") and value .. "" or nil
end

function redis.sha1hex(...)
  if select("#", ...) ~= 1 then error(failure("wrong number of arguments")) end
  return host.sha1hex(as_text(...) or "")
end

function redis.log(level, ...)
  local count, values, words = select("#", ...), { ... }, {}
  if count == 0 then error(failure("redis.log() requires two arguments or more.")) end
  level = math.modf(tonumber(level) or error(failure("First argument must be a number (log level).")))
  if not (level >= redis.LOG_DEBUG and level <= redis.LOG_WARNING) then error(failure("Invalid log level.")) end
  for at = 1, count do words[#words + 1] = as_text(values[at]) end
  host.log(level, table.concat(words, " "))
end

function redis.setresp(...)
  if select("#", ...) ~= 1 then error(failure("redis.setresp() requires one argument.")) end
  local version = tonumber((...))
  if version ~= 2 and version ~= 3 then error(failure("RESP version must be 2 or 3.")) end
  shared.resp = version
end

-- Every write is replicated, whatever a script asks for.
function redis.set_repl(flags)
  flags = tonumber(flags) or 0
  if flags < redis.REPL_NONE or flags > redis.REPL_ALL then
    error(failure("Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE."))
  end
end

function redis.replicate_commands() return true end

-- The debugging functions do nothing, as in Redis when no debugger is attached.
function redis.breakpoint() return false end

function redis.debug() end

return redis
