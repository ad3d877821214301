-- wrk -s wrk.lua URL -- KEYS READS: requests for uniformly drawn keys, of which the share READS are GETs.
-- Each has the headers of proxy_headers.py.
local keys, reads
local sent = 0
local value = string.rep("v", 100)

function init(args)
  keys, reads = tonumber(args[1]), tonumber(args[2])
  math.randomseed(os.time())
  wrk.headers["X-Forwarded-For"] = "192.0.2.7"
  wrk.headers["X-Forwarded-Proto"] = "https"
  wrk.headers["X-Real-IP"] = "192.0.2.7"
end

function request()
  sent = sent + 1
  wrk.headers["X-Request-ID"] = string.format("%032x", sent)
  local path = string.format("/v1/kv/k/%018d", math.random(0, keys - 1))
  if reads > 0 and math.random() < reads then return wrk.format("GET", path) end
  return wrk.format("PUT", path, nil, value)
end

function done(summary)
  local errors = summary.errors.status + summary.errors.connect + summary.errors.read
      + summary.errors.write + summary.errors.timeout
  io.write(string.format('{"per_s": %.1f, "errors": %d}\n', summary.requests * 1e6 / summary.duration, errors))
end
