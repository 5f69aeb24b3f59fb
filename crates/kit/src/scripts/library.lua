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
