-- Hands the next job to a worker: one that is due (delayed, failed, or its worker died), else a new one.
--
-- A job that was handed out is in `jobs` under the id of this delivery, as 'attempt job', and in `due` by
-- the end of its lease. Its next delivery has another id, so that a worker that lost it cannot end it.
-- The job's own id stays: see `with_id`. A job is stored in its new place before it leaves the old one.
--
-- KEYS: 1 queue (list) or topic (stream), 2 jobs, 3 due, 4 dead letters, 5 token
-- ARGV: 1 id of the delivery, 2 lease in ms, 3 tries, 4 group of a topic or nothing
-- Returns {1, attempt, token, body, id of the job}, or {0, ms until a job is due, or -1}.
-- A second run finds the job under its id, and hands it out again.
local source, jobs, due, id, now = KEYS[1], KEYS[2], KEYS[3], ARGV[1], now_ms()

local function parse(record)
  local space = string.find(record, ' ', 1, true)
  return tonumber(string.sub(record, 1, space - 1)), string.sub(record, space + 1)
end

-- A job without an id gets that of its first delivery, and the token: a late run of this script can hand
-- out a second job under the id of one delivery.
local function deliver(attempt, job)
  local token = next_token(KEYS[5], 86400000)
  local job_id, body = id .. '.' .. token, job
  local length, start = string.match(job, '^@(%d%d?%d?%d?%d?):()')
  if length then job_id, body = string.sub(job, start, start + length - 1), string.sub(job, start + length) end
  redis.call('ZADD', due, text(now + ARGV[2]), id)
  redis.call('HSET', jobs, id, attempt .. ' ' .. with_id(job_id, body))
  return {1, attempt, token, body, job_id}
end

local present = redis.call('HGET', jobs, id)
if present then return deliver(parse(present)) end

while true do
  local first = redis.call('ZRANGE', due, '-inf', text(now), 'BYSCORE', 'LIMIT', 0, 1, 'WITHSCORES')
  local other = first[1]
  if other == nil then break end
  local record, delivery = redis.call('HGET', jobs, other), nil
  if record and string.sub(other, 1, 1) == '@' then
    local every, body = parse(record)
    delivery = deliver(1, with_id(string.sub(other, 2) .. '@' .. text(tonumber(first[2])), body))
    -- Runs that were missed are not made up for.
    redis.call('ZADD', due, text(first[2] + every > now and first[2] + every or now + every), other)
    return delivery
  end
  if record then
    local attempt, job = parse(record)
    if attempt < tonumber(ARGV[3]) then delivery = deliver(attempt + 1, job) else redis.call('RPUSH', KEYS[4], job) end
    redis.call('HDEL', jobs, other)
  end
  redis.call('ZREM', due, other)
  if delivery then return delivery end
end

if ARGV[4] == '' then
  local job = redis.call('LINDEX', source, 0)
  if job then
    local delivery = deliver(1, job)
    redis.call('LPOP', source)
    return delivery
  end
else
  local read = {'XREADGROUP', 'GROUP', ARGV[4], 'kit', 'COUNT', 1, 'STREAMS', source, '>'}
  local reply = redis.pcall(unpack(read))
  if reply and reply.err then
    if not string.find(reply.err, 'NOGROUP', 1, true) then return reply end
    -- The group sees everything that the stream still has.
    redis.call('XGROUP', 'CREATE', source, ARGV[4], '0', 'MKSTREAM')
    reply = redis.call(unpack(read))
  end
  if reply then
    local entry, fields = unpack(reply[1][2][1])
    local delivery = deliver(1, with_id(fields[3] == 'id' and #fields[4] < 100000 and fields[4] or entry, fields[2]))
    redis.call('XACK', source, ARGV[4], entry)
    return delivery
  end
end
local first = redis.call('ZRANGE', due, 0, 0, 'WITHSCORES')[2]
return {0, first and text(math.max(first - now, 0)) or '-1'}
