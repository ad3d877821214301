-- The request loop of the interpreter process. ../interpreter.py describes the protocol.
--
-- A request is {"compile", sha} or {"run", sha, RESP version, key count, keys..., arguments...}. It ends with
-- the message "result" or "error". The source of a script is fetched from the node when it is needed.

local channel = require("channel")
local compiler = require("compiler")
local redis = require("redis")
local result = require("result")
local sandbox = require("sandbox")

local IDLE_HEAP_KIB_MAX = 8 * 1024
local HEADER_FIELDS = 4
local TRACE_LEVELS_MAX = 50

local compiled = {} -- functions by the SHA-1 digest of their source

-- Returns the line of the script that is being executed, skipping the frames of library functions.
local function current_line()
  for level = 2, TRACE_LEVELS_MAX do
    local frame = debug.getinfo(level, "Sl")
    if frame and frame.source == compiler.CHUNK_NAME then
      return frame.currentline
    end
  end
  return 1 -- a tail call has replaced the script's frame
end

-- Converts any error value to the text of an error reply, without running its metamethods.
local function describe_error(value, sha)
  local line = current_line()
  local text = "ERR unknown error"
  if type(value) ~= "table" then
    text = "ERR " .. tostring(value):gsub("^kvgossip:%d+:", "user_script:" .. line .. ":")
  elseif type(rawget(value, "err")) == "string" then
    text = rawget(value, "err")
  end
  return text .. " script: " .. sha .. ", on @user_script:" .. line .. "."
end

local function slice(items, first, last)
  local part = {}
  for index = first, last do
    part[index - first + 1] = items[index]
  end
  return part
end

local function run(script, request)
  local _, sha, protocol, key_count = unpack(request, 1, HEADER_FIELDS)
  local last_key = HEADER_FIELDS + key_count
  sandbox.prepare(script, slice(request, HEADER_FIELDS + 1, last_key), slice(request, last_key + 1, #request))
  local succeeded, value = channel.check_memory(xpcall(script, function(raised)
    return describe_error(raised, sha)
  end))
  redis.send_deferred()
  if succeeded then
    result.send(value, protocol)
  else
    result.send_error(value)
  end
end

local function handle_request()
  local request = channel.receive()
  local action, sha = request[1], request[2]
  if not compiled[sha] then
    local script, problem = compiler.compile(channel.ask("source", {}))
    if not script then
      channel.check_memory(false, problem)
      return result.send_error("ERR Error compiling script (new function): " .. problem)
    end
    compiled[sha] = script
  end
  if action == "run" then
    run(compiled[sha], request)
  else
    channel.send("result", { "" })
  end
end

local function serve()
  -- Lua 5.1 does not collect garbage when an allocation fails, so it has to collect early.
  collectgarbage("setpause", 125)
  collectgarbage("setstepmul", 400)
  channel.send("ready", {})
  while channel.check_memory(pcall(handle_request)) do
    sandbox.reset()
    if collectgarbage("count") > IDLE_HEAP_KIB_MAX then
      compiled = {}
      collectgarbage()
    end
  end
end

return { serve = serve }
