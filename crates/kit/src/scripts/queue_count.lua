-- Counts the jobs of a queue.
-- KEYS: 1 queue, 2 jobs, 3 dead letters
-- Returns {waiting, in progress or scheduled, dead}. A second run only reads.
return {redis.call('LLEN', KEYS[1]), redis.call('HLEN', KEYS[2]), redis.call('LLEN', KEYS[3])}
