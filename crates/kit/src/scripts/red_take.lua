-- Takes or renews a Redlock on one of its servers. The key is the one that other Redlock clients use.
-- KEYS: 1 the lock, a string with its holder; 2 token    ARGV: 1 holder, 2 lease in ms
-- Returns {1, last token, microseconds of the clock}, or {0, ms that the present lease lasts}.
-- A second run finds its own holder, and only renews the lease.
-- A grant has a fourth number: 1 if the server did not have the lock before, else 0.
local is_new = 1
if redis.call('SET', KEYS[1], ARGV[1], 'NX', 'PX', ARGV[2]) == false then
  if redis.call('GET', KEYS[1]) ~= ARGV[1] then
    return {0, text(redis.call('PTTL', KEYS[1]))}
  end
  is_new = 0
  redis.call('PEXPIRE', KEYS[1], ARGV[2])
end
return {1, redis.call('GET', KEYS[2]) or '0', text(now_us()), is_new}
