-- Sets a job that comes again and again, or ends it.
-- KEYS: 1 jobs, 2 due
-- ARGV: 1 id, 2 body, 3 ms between two runs (0: no more), 4 channel, 5 PUBLISH or SPUBLISH
-- Returns 1. A second run, or another process with the same job, leaves the next run where it is.
local id = '@' .. ARGV[1]
if ARGV[3] == '0' then
  redis.call('HDEL', KEYS[1], id)
  redis.call('ZREM', KEYS[2], id)
  return 1
end
local present = redis.call('HGET', KEYS[1], id)
redis.call('HSET', KEYS[1], id, ARGV[3] .. ' ' .. ARGV[2])
if not present or string.match(present, '^%d+') ~= ARGV[3] then
  redis.call('ZADD', KEYS[2], text(now_ms() + ARGV[3]), id)
  wake(ARGV[5], ARGV[4], '0')
end
return 1
