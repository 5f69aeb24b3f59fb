-- Gives a Redlock back on one of its servers.
-- KEYS: 1 lock    ARGV: 1 holder, 2 channel, 3 PUBLISH, SPUBLISH or nothing: wake nobody
-- Returns 1 if the holder had it, else 0. A second run finds nothing to remove.
-- Returns -1 instead of 0 if another holder has the lock.
local holder = redis.call('GET', KEYS[1])
if holder ~= ARGV[1] then return holder and -1 or 0 end
redis.call('DEL', KEYS[1])
if ARGV[3] ~= '' then wake(ARGV[3], ARGV[2], '0') end
return 1
