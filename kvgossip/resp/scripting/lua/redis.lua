-- The `redis` table of scripts: redis.call("get", KEYS[1]) and its helpers.
--
-- The node executes each command and checks its permissions, so nothing here has to be trusted for that.

local channel = require("channel")

local api = {
  LOG_DEBUG = 0,
  LOG_VERBOSE = 1,
  LOG_NOTICE = 2,
  LOG_WARNING = 3,
  REPL_NONE = 0,
  REPL_AOF = 1,
  REPL_REPLICA = 2,
  REPL_SLAVE = 2,
  REPL_ALL = 3,
  REDIS_VERSION = "7.2.4",
  REDIS_VERSION_NUM = 0x070204,
}
local redis = {
  api = api,
  protocol = 2, -- the RESP version in which the running script receives replies
}

local ARGUMENTS_MAX = 10000 -- unpack returns fewer than 8000 values

-- A round trip to the node costs several times as much as a delete. But a script is isolated and its clock
-- stands still, so the reply to DEL is known if KEYS or SCAN has just listed its keys. Such deletes are answered
-- here, and sent in batches before the next command, so that no command can tell the difference.
local DELETES = { del = true, unlink = true }
local LISTINGS = { keys = true, scan = true }
local AFFECTS_ALL_KEYS = { flushall = true, flushdb = true, select = true }
local DEFERRED_MAX = 1024
local LISTED_MAX = 250000 -- bounds the memory of `listed`

local listed, listed_count = {}, 0 -- the keys that exist and may be deleted, as a set
local deferred = {} -- the name of a command, the number of its calls, and their keys

function redis.reset()
  redis.protocol = 2
  listed, listed_count = {}, 0
end

function redis.send_deferred()
  if #deferred > 0 then
    deferred[2] = tostring(deferred[2])
    channel.ask("delete", deferred)
    deferred = {}
  end
end

-- In these functions, `fields` has the RESP version, the command and its arguments.
local function are_all_listed(fields)
  for index = 3, #fields do
    if not listed[fields[index]] then
      return false
    end
  end
  return #fields >= 3
end

local function defer_delete(command, fields)
  if deferred[1] ~= command or #deferred > DEFERRED_MAX then
    redis.send_deferred()
    deferred = { command, 0 }
  end
  local length_before = #deferred
  for index = 3, #fields do
    local key = fields[index]
    if listed[key] then -- a repeated key counts once
      deferred[#deferred + 1], listed[key] = key, nil
    end
  end
  deferred[2] = deferred[2] + 1
  return #deferred - length_before
end

local function execute(fields)
  local command = fields[2]:lower()
  if DELETES[command] and are_all_listed(fields) then
    return defer_delete(command, fields)
  end
  redis.send_deferred()
  if LISTINGS[command] then
    local reply, are_deletable = unpack(channel.ask("list", fields))
    local names = are_deletable == 1 and (command == "scan" and reply[2] or reply) or {}
    for index = 1, math.min(#names, LISTED_MAX - listed_count) do
      listed[names[index]] = true
    end
    listed_count = listed_count + #names
    return reply
  elseif AFFECTS_ALL_KEYS[command] then
    listed, listed_count = {}, 0
  elseif listed_count > 0 then -- any other command can remove only the keys among its arguments
    for index = 3, #fields do
      listed[fields[index]] = nil
    end
  end
  return channel.ask("call", fields)
end

-- Formats an integer without an exponent, and any other number with just enough digits to be exact.
function redis.format_number(number)
  if number ~= number then
    return "nan"
  elseif number % 1 == 0 and math.abs(number) < 2 ^ 63 then
    return ("%d"):format(number)
  end
  for digits = 15, 16 do
    local text = ("%." .. digits .. "g"):format(number)
    if tonumber(text) == number then
      return text
    end
  end
  return ("%.17g"):format(number)
end

local function fail(message)
  error({ err = "ERR " .. message })
end

local function raise_if_error(reply)
  if type(reply) == "table" and reply.err then
    error(reply)
  end
  return reply
end

local function send_command(kind, ...)
  local count = select("#", ...)
  if count == 0 then
    return { err = "ERR Please specify at least one argument for this call" }
  elseif count > ARGUMENTS_MAX then
    return { err = "ERR a script can pass at most " .. ARGUMENTS_MAX .. " arguments to a command; split it" }
  end
  local fields = { redis.protocol, ... }
  for index = 1, count + 1 do
    if type(fields[index]) == "number" then
      fields[index] = redis.format_number(fields[index])
    elseif type(fields[index]) ~= "string" then
      return { err = "ERR Command arguments must be strings or integers" }
    end
  end
  if kind == "call" then
    return execute(fields)
  end
  return channel.ask(kind, fields)
end

function api.pcall(...)
  return send_command("call", ...)
end

function api.call(...)
  return raise_if_error(send_command("call", ...))
end

function api.acl_check_cmd(...)
  return raise_if_error(send_command("check", ...)) == 1
end

function api.sha1hex(...)
  if select("#", ...) ~= 1 then
    fail("wrong number of arguments")
  end
  local value = ...
  local is_text = type(value) == "string" or type(value) == "number"
  return channel.ask("sha1", { is_text and tostring(value) or "" })
end

function api.status_reply(text)
  if type(text) ~= "string" then
    return { err = "ERR wrong number or type of arguments" }
  end
  return { ok = text }
end

function api.error_reply(text)
  if type(text) ~= "string" then
    return { err = "ERR wrong number or type of arguments" }
  end
  local message = text:gsub("^%-", "")
  local has_code = message:find(" ", 1, true)
  return { err = has_code and message or "ERR " .. message }
end

function api.log(level, ...)
  if select("#", ...) == 0 then
    fail("redis.log() requires two arguments or more.")
  elseif type(level) ~= "number" or level < api.LOG_DEBUG or level > api.LOG_WARNING then
    fail("Invalid log level.")
  end
  if level >= api.LOG_NOTICE then -- the default threshold of Redis
    local words = { ... }
    for index = 1, select("#", ...) do
      words[index] = tostring(words[index])
    end
    channel.ask("log", { table.concat(words, " ") })
  end
end

function api.setresp(version)
  if version ~= 2 and version ~= 3 then
    fail("RESP version must be 2 or 3.")
  end
  redis.protocol = version
end

-- Asks for the replication of effects, which is the only kind here.
function api.replicate_commands()
  return true
end

function api.set_repl(flags)
  if flags ~= api.REPL_ALL then
    fail("Invalid replication flags: kvgossip replicates every write, so use REPL_ALL")
  end
end

-- As in Redis outside a debugging session, these two do nothing.
function api.breakpoint()
  return false
end

function api.debug() end

return redis
