-- Renews a lock's lease; never takes the lock.
-- KEYS: 1 lock, 2 token    ARGV: 1 holder, 2 lease in ms, 3 ms to keep the token
-- Returns 1, or 0 if the holder does not have the lock any more.
-- A second run sets the same times to live again.
if redis.call('HEXISTS', KEYS[1], ARGV[1]) == 0 then return 0 end
redis.call('PEXPIRE', KEYS[1], ARGV[2])
redis.call('PEXPIRE', KEYS[2], ARGV[3], 'GT')
return 1
