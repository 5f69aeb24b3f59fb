-- Hands the next job to a worker: one that is due (delayed, failed, or its worker died), else a new one.
--
-- A job that was handed out is in `jobs` under the id of this delivery, as 'attempt body', and in `due` by
-- the end of its lease. Its next delivery has another id, so that a worker that lost it cannot end it.
--
-- KEYS: 1 queue (list) or topic (stream), 2 jobs, 3 due, 4 dead letters, 5 token
-- ARGV: 1 id of the delivery, 2 lease in ms, 3 tries, 4 group of a topic or nothing
-- Returns {1, attempt, token, body}, or {0, ms until a job is due, or -1}.
-- A second run finds the job under its id, and hands it out again.
local source, jobs, due, id, now = KEYS[1], KEYS[2], KEYS[3], ARGV[1], now_ms()

local function parse(record)
  local space = string.find(record, ' ', 1, true)
  return tonumber(string.sub(record, 1, space - 1)), string.sub(record, space + 1)
end

local function deliver(attempt, body)
  redis.call('HSET', jobs, id, attempt .. ' ' .. body)
  redis.call('ZADD', due, text(now + ARGV[2]), id)
  return {1, attempt, next_token(KEYS[5], 86400000), body}
end

local present = redis.call('HGET', jobs, id)
if present then return deliver(parse(present)) end

while true do
  local first = redis.call('ZRANGEBYSCORE', due, '-inf', text(now), 'WITHSCORES', 'LIMIT', 0, 1)
  local other = first[1]
  if other == nil then break end
  local record = redis.call('HGET', jobs, other)
  if record and string.sub(other, 1, 1) == '@' then
    -- Runs that were missed are not made up for.
    local every, body = parse(record)
    redis.call('ZADD', due, text(first[2] + every > now and first[2] + every or now + every), other)
    return deliver(1, body)
  end
  redis.call('ZREM', due, other)
  if record then
    redis.call('HDEL', jobs, other)
    local attempt, body = parse(record)
    if attempt < tonumber(ARGV[3]) then return deliver(attempt + 1, body) end
    redis.call('RPUSH', KEYS[4], body)
  end
end

local body
if ARGV[4] == '' then
  body = redis.call('LPOP', source)
else
  local function read()
    return redis.pcall('XREADGROUP', 'GROUP', ARGV[4], 'kit', 'COUNT', 1, 'STREAMS', source, '>')
  end
  local reply = read()
  if reply and reply.err then
    -- The group sees everything that the stream still has.
    redis.call('XGROUP', 'CREATE', source, ARGV[4], '0', 'MKSTREAM')
    reply = read()
  end
  if reply then
    local message = reply[1][2][1]
    redis.call('XACK', source, ARGV[4], message[1])
    body = message[2][2]
  end
end
if body then return deliver(1, body) end
local first = redis.call('ZRANGE', due, 0, 0, 'WITHSCORES')[2]
return {0, first and text(math.max(first - now, 0)) or '-1'}
