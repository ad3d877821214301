-- wrk -s wrk.lua URL -- KEYS READS: requests for uniformly drawn keys, of which the share READS are GETs.
local keys, reads
local value = string.rep("v", 100)

function init(args)
  keys, reads = tonumber(args[1]), tonumber(args[2])
  math.randomseed(os.time())
end

function request()
  local path = string.format("/v1/kv/k/%018d", math.random(0, keys - 1))
  if reads > 0 and math.random() < reads then return wrk.format("GET", path) end
  return wrk.format("PUT", path, nil, value)
end

function done(summary)
  local errors = summary.errors.status + summary.errors.connect + summary.errors.read
      + summary.errors.write + summary.errors.timeout
  io.write(string.format('{"per_s": %.1f, "errors": %d}\n', summary.requests * 1e6 / summary.duration, errors))
end
