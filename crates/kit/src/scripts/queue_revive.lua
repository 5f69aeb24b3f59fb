-- Moves the oldest dead letters to the end of their queue.
-- KEYS: 1 queue, 2 dead letters    ARGV: 1 most letters, 2 channel, 3 PUBLISH or SPUBLISH
-- Returns their number. A second run moves the next ones.
local count = math.min(redis.call('LLEN', KEYS[2]), tonumber(ARGV[1]))
for _ = 1, count do redis.call('LMOVE', KEYS[2], KEYS[1], 'LEFT', 'RIGHT') end
wake(ARGV[3], ARGV[2], '0')
return count
