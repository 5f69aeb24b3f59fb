-- Renews the lease of one holder of a fair, read or write lock or of a permit; never takes it.
-- KEYS: 1 held, 2 token    ARGV: 1 member, 2 lease in ms, 3 ms to keep the token
-- Returns 1, or 0 if the holder's lease was over. A second run sets the same deadline again.
local ends, now = redis.call('ZSCORE', KEYS[1], ARGV[1]), now_ms()
if not ends or tonumber(ends) <= now then return 0 end
redis.call('ZADD', KEYS[1], text(now + ARGV[2]), ARGV[1])
keep_until_last(KEYS[1])
redis.call('PEXPIRE', KEYS[2], ARGV[3], 'GT')
return 1
