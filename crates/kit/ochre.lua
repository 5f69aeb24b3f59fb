#!lua name=ochre_v1
-- The limits, locks, jobs and cache leases of ochre-kit as functions, for Redis 7.0 and later, Valkey and Ochre.
-- Written by `cargo xtask codegen` from src/scripts. Licence: Apache-2.0 or MIT.

-- Functions of all scripts of ochre-kit. Lua numbers hold microseconds exactly until the year 2255.

local function now_us()
  local time = redis.call('TIME')
  return time[1] * 1000000 + time[2]
end

local function now_ms()
  return math.floor(now_us() / 1000)
end

local function text(number)
  return string.format('%.0f', number)
end

-- Publishes a wake-up. A user without the right to the channel still succeeds, and the waiters poll.
local function wake(publish, channel, message)
  redis.pcall(publish, channel, message)
end

-- Stores a token. The key lives until the clock has passed the token, which may come from a faster clock.
local function keep_token(key, token, keep_ms, now)
  redis.call('SET', key, token, 'PX', text(keep_ms + math.max(math.ceil((token - now) / 1000), 0)))
end

-- The next token of an object. The clock is its floor, so that it grows even when the key was lost.
local function next_token(key, keep_ms)
  local now = now_us()
  local token = text(math.max((redis.call('GET', key) or 0) + 1, now))
  keep_token(key, token, keep_ms, now)
  return token
end

-- Whether a key has the shape of a plain lock: a hash of one holder and a count.
local function is_lock(key)
  return redis.call('TYPE', key).ok == 'hash' and redis.call('HLEN', key) == 1
    and tonumber(redis.call('HVALS', key)[1]) ~= nil
end

-- Lines: see line_enter.lua.

local function is_reader(member)
  return string.sub(member, 1, 2) == 'r:'
end

-- The number of holders that a member allows at once.
local function permits(member)
  return is_reader(member) and math.huge or tonumber(string.match(member, '^%d+'))
end

-- Whether a member may be let in that has so many others before it, all of which may be let in.
local function may_join(held, member, ahead)
  local holder = redis.call('ZRANGE', held, 0, 0)[1]
  if holder == nil then return ahead < permits(member) end
  local count = redis.call('ZCARD', held) + ahead
  return is_reader(holder) == is_reader(member) and count < permits(holder) and count < permits(member)
end

-- Whether a member may be let in that has `rank` waiters before it.
local function may_enter(held, line, member, rank)
  if not may_join(held, member, rank) then return false end
  for place = 0, rank - 1 do
    local other = redis.call('ZRANGE', line, place, place)[1]
    if other == nil or is_reader(other) ~= is_reader(member) then return false end
  end
  return true
end

-- Wakes the waiters at the head of the line that may be let in now, at most 64 of them.
local function wake_line(held, line, channel, publish)
  local first = redis.call('ZRANGE', line, 0, 0)[1]
  if first == nil or not may_join(held, first, 0) then return end
  local ids = {}
  for place, member in ipairs(redis.call('ZRANGE', line, 0, 63)) do
    if is_reader(member) ~= is_reader(first) or not may_join(held, member, place - 1) then break end
    ids[place] = string.match(member, ':(.*)')
  end
  wake(publish, channel, table.concat(ids, ' '))
end

-- Removes holders whose leases are over, and waiters that were not heard of. Returns how many.
local function clear_line(held, line, seen, now)
  local gone = redis.call('ZREMRANGEBYSCORE', held, '-inf', text(now))
  for _, member in ipairs(redis.call('ZRANGEBYSCORE', seen, '-inf', text(now), 'LIMIT', 0, 1000)) do
    gone = gone + redis.call('ZREM', line, member)
    redis.call('ZREM', seen, member)
  end
  return gone
end

-- Lets a sorted set of deadlines live as long as its last one.
local function keep_until_last(key)
  local last = redis.call('ZRANGE', key, -1, -1, 'WITHSCORES')[2]
  if last then redis.call('PEXPIREAT', key, text(tonumber(last))) end
end

-- A job with its id: '@', the length of the id, ':', the id and the JSON. No JSON begins with '@'.
local function with_id(id, body)
  return '@' .. #id .. ':' .. id .. body
end

-- Whether a cached value has a lower version than the one that is stored. The version is 16 hexadecimal
-- digits after the head of 9 bytes, see cache/entry.rs.
local function is_older(value, key)
  local flags = string.byte(value, 1)
  if math.floor(flags / 64) % 2 == 0 then return false end
  local stored = redis.call('GETRANGE', key, 0, 24)
  if #stored < 25 or math.floor(string.byte(stored, 1) / 64) % 2 == 0 then return false end
  return string.sub(value, 10, 25) < string.sub(stored, 10, 25)
end

-- The bits of a key in a Bloom filter: `h1 + i * h2` for seven i.
local function bits_of(h1, h2, size)
  local bits = {}
  for i = 0, 6 do bits[i + 1] = text((h1 + i * h2) % size) end
  return bits
end

local function limit_bucket(KEYS, ARGV)
  -- Takes tokens from a bucket that fills steadily.
  --
  -- The state is what is missing from the bucket, and since when. It holds no quota, so that another quota
  -- acts at once, on the same tokens.
  --
  -- KEYS: 1 state: missing tokens, microsecond
  -- ARGV: 1 tokens to take, 2 us for a token to come back, 3 size of the bucket
  -- Returns {1 or 0, tokens left, us until it may succeed, us until full, us until earlier tokens are back}.
  -- A second run takes the tokens again: too many, never too few.
  local count, step, size, now = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3]), now_us()
  local missing, since = string.match(redis.call('GET', KEYS[1]) or '0 0', '(%S+) (%S+)')
  missing = math.max(missing - math.max(now - since, 0) / step, 0)
  local queued_us = text(math.ceil(missing * step))
  if missing + count > size then
    -- One more than the exact time, which the division above may miss by its last digit.
    local retry_us = text(math.ceil((missing + count - size) * step) + 1)
    return {0, math.max(math.floor(size - missing), 0), retry_us, text(math.ceil(missing * step) + 1), queued_us}
  end
  missing = missing + count
  local full_us = math.ceil(missing * step)
  redis.call('SET', KEYS[1], string.format('%.17g %.0f', missing, now), 'PX', text(math.ceil(full_us / 1000) + 1))
  return {1, math.floor(size - missing), '0', text(full_us), queued_us}
end

local function limit_log(KEYS, ARGV)
  -- Counts requests in a window that ends now, exactly.
  -- KEYS: 1 sorted set of requests by their microseconds
  -- ARGV: 1 requests, 2 window in us, 3 limit, 4 id of the call
  -- Returns as limit_bucket.lua. A second run finds its own requests, and counts nothing.
  local count, window, limit, now = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3]), now_us()
  redis.call('ZREMRANGEBYSCORE', KEYS[1], '-inf', text(now - window))
  local used = redis.call('ZCARD', KEYS[1])
  if not redis.call('ZSCORE', KEYS[1], ARGV[4] .. ':1') then
    if used + count > limit then
      -- So many of the oldest have to leave the window.
      local last = redis.call('ZRANGE', KEYS[1], used + count - limit - 1, used + count - limit - 1, 'WITHSCORES')[2]
      local newest = redis.call('ZRANGE', KEYS[1], -1, -1, 'WITHSCORES')[2]
      return {0, math.max(limit - used, 0), text(last + window - now), text(newest + window - now), '0'}
    end
    for request = 1, count do
      redis.call('ZADD', KEYS[1], text(now), ARGV[4] .. ':' .. request)
    end
    used = used + count
    redis.call('PEXPIRE', KEYS[1], text(math.ceil(window / 1000) + 1))
  end
  return {1, math.max(limit - used, 0), '0', text(window), '0'}
end

local function lock_take(KEYS, ARGV)
  -- Takes a lock that has one holder, unless a fair, read or write lock or a permit of its name is held.
  -- KEYS: 1 the lock, a hash of its holder, as the classic scripts have it; 2 its token; 3 held, see line_enter.lua
  -- ARGV: 1 holder, 2 lease in ms, 3 ms to keep the token
  -- Returns {1, token}, or {0, ms that the present lease lasts}.
  -- A second run finds its own holder, and only renews the lease.
  local left_ms = redis.call('PTTL', KEYS[1])
  if left_ms ~= -2 then
    if not is_lock(KEYS[1]) then
      return redis.error_reply('WRONGTYPE the key holds data, not a lock: rename the lock, or use a key prefix')
    end
    if redis.call('HEXISTS', KEYS[1], ARGV[1]) == 0 then return {0, text(left_ms)} end
    redis.call('PEXPIRE', KEYS[1], ARGV[2])
    return {1, redis.call('GET', KEYS[2]) or next_token(KEYS[2], ARGV[3])}
  end
  local ends = redis.call('ZRANGE', KEYS[3], -1, -1, 'WITHSCORES')[2]
  left_ms = ends and ends - now_ms() or 0
  if left_ms > 0 then return {0, text(left_ms)} end
  local token = next_token(KEYS[2], ARGV[3])
  redis.call('HSET', KEYS[1], ARGV[1], 1)
  redis.call('PEXPIRE', KEYS[1], ARGV[2])
  return {1, token}
end

local function lock_renew(KEYS, ARGV)
  -- Renews a lock's lease; never takes the lock.
  -- KEYS: 1 lock, 2 token    ARGV: 1 holder, 2 lease in ms, 3 ms to keep the token
  -- Returns 1, or 0 if the holder does not have the lock any more.
  -- A second run sets the same times to live again.
  if redis.call('HEXISTS', KEYS[1], ARGV[1]) == 0 then return 0 end
  redis.call('PEXPIRE', KEYS[1], ARGV[2])
  redis.call('PEXPIRE', KEYS[2], ARGV[3], 'GT')
  return 1
end

local function lock_leave(KEYS, ARGV)
  -- Gives a lock back, and wakes those who wait for it.
  -- KEYS: 1 lock, 2 token, 3 held, 4 line    ARGV: 1 holder, 2 channel, 3 PUBLISH or SPUBLISH, 4 channel of the line
  -- Returns {1} if the holder had the lock, else {0, the last token that was given out}.
  -- A second run finds nothing to remove; the token tells whether somebody else had the lock since.
  if redis.call('HDEL', KEYS[1], ARGV[1]) == 0 then
    return {0, redis.call('GET', KEYS[2]) or '0'}
  end
  wake(ARGV[3], ARGV[2], '0')
  wake_line(KEYS[3], KEYS[4], ARGV[4], ARGV[3])
  return {1}
end

local function queue_send(KEYS, ARGV)
  -- Sends a job or a message.
  -- KEYS: 1 queue (list) or topic (stream), 2 sent: ids by the ms until which they are remembered, 3 jobs, 4 due
  -- ARGV: 1 id of the request, 2 body, 3 LIST, STREAM or DELAY, 4 longest stream, or ms of the delay, 5 channel,
  --       6 PUBLISH or SPUBLISH, 7 id of the job or nothing, 8 ms to remember it, 9 ms to remember the request
  -- Returns 1, or 0 for a duplicate. A second run finds its request among those that were sent.
  local now, has_id = now_ms(), ARGV[7] ~= ''
  redis.call('ZREMRANGEBYSCORE', KEYS[2], '-inf', text(now))
  if redis.call('ZSCORE', KEYS[2], ARGV[1]) then return 1 end
  if has_id and redis.call('ZSCORE', KEYS[2], 'id:' .. ARGV[7]) then return 0 end
  if ARGV[3] == 'LIST' then
    redis.call('RPUSH', KEYS[1], has_id and with_id(ARGV[7], ARGV[2]) or ARGV[2])
  elseif ARGV[3] == 'DELAY' then
    redis.call('HSET', KEYS[3], ARGV[1], '0 ' .. with_id(has_id and ARGV[7] or ARGV[1], ARGV[2]))
    redis.call('ZADD', KEYS[4], text(now + ARGV[4]), ARGV[1])
  elseif has_id then
    redis.call('XADD', KEYS[1], 'MAXLEN', '~', ARGV[4], '*', 'json', ARGV[2], 'id', ARGV[7])
  else
    redis.call('XADD', KEYS[1], 'MAXLEN', '~', ARGV[4], '*', 'json', ARGV[2])
  end
  -- The ids are recorded last, so that a send that has failed can be repeated.
  redis.call('ZADD', KEYS[2], text(now + ARGV[9]), ARGV[1])
  if has_id then redis.call('ZADD', KEYS[2], text(now + ARGV[8]), 'id:' .. ARGV[7]) end
  keep_until_last(KEYS[2])
  wake(ARGV[6], ARGV[5], '0')
  return 1
end

local function queue_next(KEYS, ARGV)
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
end

local function queue_renew(KEYS, ARGV)
  -- Renews the lease of a delivery; never begins one.
  -- KEYS: 1 jobs, 2 due    ARGV: 1 id of the delivery, 2 lease in ms
  -- Returns 1, or 0 if the delivery is over. A second run sets the same deadline again.
  if redis.call('HEXISTS', KEYS[1], ARGV[1]) == 0 then return 0 end
  redis.call('ZADD', KEYS[2], text(now_ms() + ARGV[2]), ARGV[1])
  return 1
end

local function queue_done(KEYS, ARGV)
  -- Ends a delivery.
  -- KEYS: 1 jobs, 2 due, 3 dead letters
  -- ARGV: 1 id of the delivery, 2 DONE, DEAD, RETRY or UNDO (as if it had never been taken), 3 ms until the
  --       next try, 4 tries, 5 channel, 6 PUBLISH or SPUBLISH, 7 id of the job, if the worker knows it
  -- Returns 1, or 0 if the delivery is over. A second run finds it over.
  local record = redis.call('HGET', KEYS[1], ARGV[1])
  if not record then return 0 end
  local space = string.find(record, ' ', 1, true)
  local attempt, body = tonumber(string.sub(record, 1, space - 1)), string.sub(record, space + 1)
  -- Between two runs, a delayed queue_next may have put another job under this delivery.
  local head = ARGV[7] and with_id(ARGV[7], '') or ''
  if string.sub(body, 1, #head) ~= head then return 0 end
  if ARGV[2] == 'UNDO' then
    -- A second run finds the job due, and must not subtract another try.
    if tonumber(redis.call('ZSCORE', KEYS[2], ARGV[1]) or 0) <= now_ms() then return 0 end
    redis.call('HSET', KEYS[1], ARGV[1], (attempt - 1) .. ' ' .. body)
  elseif ARGV[2] == 'DONE' or ARGV[2] == 'DEAD' or attempt >= tonumber(ARGV[4]) then
    if ARGV[2] ~= 'DONE' then redis.call('RPUSH', KEYS[3], body) end
    redis.call('HDEL', KEYS[1], ARGV[1])
    redis.call('ZREM', KEYS[2], ARGV[1])
    return 1
  end
  redis.call('ZADD', KEYS[2], text(now_ms() + ARGV[3]), ARGV[1])
  wake(ARGV[6], ARGV[5], '0')
  return 1
end

local function cache_load(KEYS, ARGV)
  -- Asks for the right to load a missing value from the source.
  -- KEYS: 1 load: id of the loader and time of its grant; 2 write: ids of writers by the ms at which their marks end;
  --       3 value
  -- ARGV: 1 id, 2 lease in ms, 3 ms that the value had to live when it was last seen, 0 without one
  -- Returns {1, time of the grant} if granted, {0, ms} while another one loads, {2, 0} while a writer is at work, {3, 0}
  -- if the value has been stored since it was last seen.
  -- A second run at once finds its own grant. One that comes late, after an invalidation, is a grant of its own: what was
  -- loaded under the first one is not stored.
  redis.call('ZREMRANGEBYSCORE', KEYS[2], '-inf', text(now_ms()))
  if redis.call('EXISTS', KEYS[2]) == 1 then return {2, 0} end
  if redis.call('PTTL', KEYS[3]) > tonumber(ARGV[3]) then return {3, 0} end
  local held = redis.call('GET', KEYS[1])
  if not held then
    held = ARGV[1] .. ':' .. text(now_us())
    redis.call('SET', KEYS[1], held, 'PX', ARGV[2])
  end
  local id, granted = string.match(held, '^(.*):(%d+)$')
  if id == ARGV[1] then return {1, tonumber(granted)} end
  return {0, redis.call('PTTL', KEYS[1])}
end

local function cache_fill(KEYS, ARGV)
  -- Stores a loaded value, unless it was invalidated since the load began.
  -- KEYS: 1 value, 2 load
  -- ARGV: 1 `id:time` of the grant, 2 value (nothing: only end the load), 3 ms to keep it, 4 channel, 5 PUBLISH or
  --       SPUBLISH
  -- Returns 1 if stored. A second run finds the load ended, and the same value stored.
  local is_stored = 0
  if redis.call('GET', KEYS[2]) == ARGV[1] then
    redis.call('DEL', KEYS[2])
    -- ARGV 6 is 1 if the value may only be stored where there is none.
    local is_taken = ARGV[6] == '1' and redis.call('EXISTS', KEYS[1]) == 1
    if ARGV[2] ~= '' and not is_taken and not is_older(ARGV[2], KEYS[1]) then
      redis.call('SET', KEYS[1], ARGV[2], 'PX', ARGV[3])
      is_stored = 1
    end
  elseif ARGV[2] ~= '' and redis.call('GET', KEYS[1]) == ARGV[2] then
    is_stored = 1
  end
  wake(ARGV[5], ARGV[4], '0')
  return is_stored
end

local function cache_unmark(KEYS, ARGV)
  -- Ends a write, or invalidates a value that was changed elsewhere.
  -- KEYS: 1 value, 2 load, 3 write, 4 late
  -- ARGV: 1 id of the writer, 2 ms that the source's replicas may be behind, 3 ms in which late puts are
  --       refused
  -- Returns 1. A second run removes a value that was loaded since, which costs one more load.
  redis.call('DEL', KEYS[1], KEYS[2])
  if ARGV[2] == '0' then
    redis.call('ZREM', KEYS[3], ARGV[1])
  else
    -- What replicas say until then is not stored.
    redis.call('ZADD', KEYS[3], text(now_ms() + ARGV[2]), ARGV[1])
    keep_until_last(KEYS[3])
  end
  redis.call('SET', KEYS[4], 1, 'PX', ARGV[3])
  return 1
end

-- The public functions. docs/kit/functions.md is their contract.
--
-- Each takes one key, and derives the object's other keys and its channels as names.rs does. They are all in one slot.

-- Returns a function that builds the name of a kind, for the object that `key` stands for.
local function names_of(key, kind)
  local prefix, name = string.match(key, '^(.-)ochre:' .. kind .. ':(.*)$')
  if not prefix then prefix, name = '', key end
  if not string.match(name, '^[^{]*{[^}]+}') then name = '{' .. name .. '}' end
  return function(other, head) return prefix .. (head or 'ochre:' .. other) .. ':' .. name end
end

-- A cluster has sharded channels. The answer is remembered only if it is certain.
local known_publish

local function publish()
  if known_publish then return known_publish end
  local slot = redis.pcall('CLUSTER', 'KEYSLOT', 'key')
  if type(slot) == 'number' then
    known_publish = 'SPUBLISH'
  elseif string.find(slot.err, 'cluster support disabled', 1, true) then
    known_publish = 'PUBLISH'
  end
  return known_publish or 'PUBLISH'
end

-- Runs a script. A denied key, or one that has moved to another node, fails EXISTS before anything is changed.
local function run(script, keys, args)
  redis.call('EXISTS', unpack(keys))
  return script(keys, args)
end

-- Turns the numbers that scripts return as text into integers.
local function integers(reply)
  for place, value in ipairs(reply) do reply[place] = tonumber(value) end
  return reply
end

-- Checks arguments against a usage such as 'id count:n [body]'. `:n` marks an integer from 1, `:z` one from 0.
local function fits(usage, args)
  local place = 0
  for word in string.gmatch(usage, '%S+') do
    place = place + 1
    local arg, least = args[place], ({n = 1, z = 0})[string.match(word, ':(%a)') or '']
    if arg == nil then return string.sub(word, 1, 1) == '[' end
    if arg == '' or (place == 1 and (#arg > 1024 or string.sub(arg, 1, 1) == '@')) then return false end
    if least and not ((arg == '0' or string.match(arg, '^[1-9]%d*$')) and #arg <= 12 and tonumber(arg) >= least) then
      return false
    end
  end
  return #args == place
end

local function define(name, usage, flags, body)
  local function callback(keys, args)
    if #keys ~= 1 or not fits(usage, args) then
      return redis.error_reply('ERR usage: FCALL ochre_v1_' .. name .. ' 1 key ' .. string.gsub(usage, ':%a', ''))
    end
    return body(keys[1], unpack(args))
  end
  redis.register_function{function_name = 'ochre_v1_' .. name, callback = callback, flags = flags}
end

local GROWS, WHEN_FULL = {}, {'allow-oom'}

-- Limits.

define('limit', 'id count:n quota:n per_ms:n [burst:n]', GROWS, function(key, id, count, quota, per_ms, burst)
  local is_log = string.find(key, 'ochre:rate:log:', 1, true)
  local most = not is_log and burst or quota
  if tonumber(count) > tonumber(most) then return redis.error_reply('ERR count is more than the quota ever allows') end
  local reply = is_log and limit_log({key}, {count, per_ms * 1000, quota, id})
    or limit_bucket({key}, {count, per_ms * 1000 / quota, most})
  return {reply[1], reply[2], math.ceil(reply[3] / 1000), math.ceil(reply[4] / 1000)}
end)

-- Locks.

local TOKEN_OUTLIVES_MS = 60000

define('lock', 'id lease_ms:n', GROWS, function(key, id, lease_ms)
  local name = names_of(key, 'lock')
  local reply = run(lock_take, {key, name('token'), name('held')}, {id, lease_ms, lease_ms + TOKEN_OUTLIVES_MS})
  return reply.err and reply or integers(reply)
end)

define('lock_renew', 'id lease_ms:n', WHEN_FULL, function(key, id, lease_ms)
  return run(lock_renew, {key, names_of(key, 'lock')('token')}, {id, lease_ms, text(lease_ms + TOKEN_OUTLIVES_MS)})
end)

define('unlock', 'id', WHEN_FULL, function(key, id)
  local name = names_of(key, 'lock')
  local args = {id, name(nil, 'redisson_lock__channel'), publish(), name('wake')}
  return run(lock_leave, {key, name('token'), name('held'), name('line')}, args)[1]
end)

-- Jobs.

local REMEMBERED_MS = 86400000

define('job_send', 'id json [delay_ms:z]', GROWS, function(key, id, json, delay_ms)
  local name = names_of(key, 'queue')
  local how = tonumber(delay_ms or 0) > 0 and 'DELAY' or 'LIST'
  local args = {id .. ':' .. text(now_us()), json, how, delay_ms or 0, name('wake'), publish(), id, REMEMBERED_MS, 0}
  return run(queue_send, {key, name('sent'), name('job'), name('due')}, args)
end)

define('job_take', 'id lease_ms:n tries:n', WHEN_FULL, function(key, id, lease_ms, tries)
  local name = names_of(key, 'queue')
  local reply = run(queue_next, {key, name('job'), name('due'), name('dead'), name('token')}, {id, lease_ms, tries, ''})
  if reply[1] == 0 then return integers(reply) end
  return {1, reply[5], reply[4], reply[2], tonumber(reply[3])}
end)

define('job_renew', 'id lease_ms:n', WHEN_FULL, function(key, id, lease_ms)
  local name = names_of(key, 'queue')
  return run(queue_renew, {name('job'), name('due')}, {id, lease_ms})
end)

define('job_end', 'id job_id [retry_in_ms:z]', WHEN_FULL, function(key, id, job_id, retry_in_ms)
  local name = names_of(key, 'queue')
  -- The next job_take counts the tries.
  local args = {id, retry_in_ms and 'RETRY' or 'DONE', retry_in_ms or 0, 2 ^ 53, name('wake'), publish(), job_id}
  return run(queue_done, {name('job'), name('due'), name('dead')}, args)
end)

-- Caches. The layout of a value is in cache/entry.rs.

local JSON, ABSENT, VERSIONED, LATE_MS = 1, 16, 64, 10000

define('cache_get', 'id lease_ms:n', WHEN_FULL, function(key, id, lease_ms)
  local name = names_of(key, 'value')
  local value, lives, found = redis.call('GET', key), redis.call('PTTL', key), nil
  if value and #value >= 9 then
    local flags, stale_ms = struct.unpack('<BI8', value)
    if math.floor(flags / ABSENT) % 2 == 1 then
      found = {'absent'}
    elseif flags % VERSIONED == JSON then
      found = {'hit', string.sub(value, flags >= VERSIONED and 26 or 10)}
    elseif lives > stale_ms then
      return {'bypass'}
    end
    if found and lives > stale_ms then return found end
  end
  local turn = run(cache_load, {name('load'), name('write'), key}, {id, lease_ms, math.max(lives, 0)})
  if turn[1] == 1 then return {'load', id .. ':' .. text(turn[2])} end
  return found or (turn[1] == 0 and {'wait', turn[2]}) or {'bypass'}
end)

define('cache_fill', 'grant ttl_ms:n [json]', GROWS, function(key, grant, ttl_ms, json)
  local name = names_of(key, 'value')
  local value = struct.pack('<BI8', json and JSON or JSON + ABSENT, 0) .. (json or '')
  -- A value without a version must not replace one that has one.
  local head = redis.call('GETRANGE', key, 0, 0)
  local if_missing = #head == 1 and string.byte(head) >= VERSIONED and '1' or '0'
  return run(cache_fill, {key, name('load')}, {grant, value, ttl_ms, name('wake'), publish(), if_missing})
end)

define('cache_invalidate', 'id', WHEN_FULL, function(key, id)
  local name = names_of(key, 'value')
  return run(cache_unmark, {key, name('load'), name('write'), name('late')}, {id, '0', LATE_MS})
end)
