-- Renews or ends the right to load a value; never grants it.
-- KEYS: 1 load    ARGV: 1 `id:time` of the grant, 2 lease in ms, or 0 to end it, 3 channel, 4 PUBLISH or SPUBLISH
-- Returns 1, or 0 if the grant is over. A second run sets the same time to live again.
if redis.call('GET', KEYS[1]) ~= ARGV[1] then return 0 end
redis.call('PEXPIRE', KEYS[1], ARGV[2])
if ARGV[2] == '0' then wake(ARGV[4], ARGV[3], '0') end
return 1
