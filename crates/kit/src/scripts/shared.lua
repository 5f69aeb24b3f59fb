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

