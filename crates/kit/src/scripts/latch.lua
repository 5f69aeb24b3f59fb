-- Counts a latch down.
-- KEYS: 1 set of count-down ids    ARGV: 1 id, 2 count, 3 ms to keep it, 4 channel, 5 PUBLISH or SPUBLISH
-- Returns 1. A second run adds the same id.
redis.call('SADD', KEYS[1], ARGV[1])
redis.call('PEXPIRE', KEYS[1], ARGV[3])
if redis.call('SCARD', KEYS[1]) >= tonumber(ARGV[2]) then wake(ARGV[5], ARGV[4], '0') end
return 1
