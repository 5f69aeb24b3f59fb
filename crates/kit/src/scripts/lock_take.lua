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
