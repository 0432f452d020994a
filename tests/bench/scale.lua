-- The HTTP load of scale.py. Arguments: put or get, keys per request, requests, distinct keys, value size, seed.
-- wrk only knows durations, and would abandon requests that the nodes have worked on. This sends a fixed number, and
-- exits at the last response.

local op, batch, unsent, unanswered, keys, value

function init(args)
  op, batch, keys = args[1], tonumber(args[2]), tonumber(args[4])
  unsent, unanswered = tonumber(args[3]), tonumber(args[3])
  value = op == "put" and string.rep("x", tonumber(args[5])) or nil
  math.randomseed(tonumber(args[6]))
end

local function fail(why)
  io.stderr:write(why, "\n")
  os.exit(1)
end

local function key()
  return string.format("key:%012d", math.random(0, keys - 1))
end

function delay()
  unsent = unsent - 1
  return unsent >= 0 and 0 or 86400000
end

function request()
  if batch == 1 then
    return wrk.format(op:upper(), "/v1/kv/bench/" .. key(), {}, value)
  end
  local items, rest = {}, value and ',"value":"' .. value .. '"' or ""
  for i = 1, batch do
    items[i] = string.format('{"op":"%s","bucket":"bench","key":"%s"%s}', op, key(), rest)
  end
  return wrk.format("POST", "/v1/batch", {}, "[" .. table.concat(items, ",") .. "]")
end

-- A batch returns 200 even if its items fail.
local function successes(body)
  local count, at = -1, 0
  while at do
    count, at = count + 1, body:find('"status":2', at + 1, true)
  end
  return count
end

function response(status, _, body)
  if status >= 300 or batch > 1 and successes(body) ~= batch then
    fail(status .. " " .. body)
  end
  unanswered = unanswered - 1
  if unanswered == 0 then
    os.exit(0)
  end
end

function done()
  fail("some requests got no response")
end
