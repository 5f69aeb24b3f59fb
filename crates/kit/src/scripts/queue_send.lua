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
