-- Counts the jobs of a queue.
-- KEYS: 1 queue, 2 jobs, 3 dead letters, 4 dead letters that a worker has
-- Returns {waiting, in progress or scheduled, dead}. A second run only reads.
local dead = redis.call('LLEN', KEYS[3]) + redis.call('HLEN', KEYS[4])
return {redis.call('LLEN', KEYS[1]), redis.call('HLEN', KEYS[2]), dead}
