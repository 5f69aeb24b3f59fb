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
