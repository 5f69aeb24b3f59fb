-- Gives a lock back, and wakes those who wait for it.
-- KEYS: 1 lock, 2 token, 3 held, 4 line    ARGV: 1 holder, 2 channel, 3 PUBLISH or SPUBLISH, 4 channel of the line
-- Returns {1} if the holder had the lock, else {0, the last token that was given out}.
-- A second run finds nothing to remove; the token tells whether somebody else had the lock since.
if redis.call('HDEL', KEYS[1], ARGV[1]) == 0 then
  return {0, redis.call('GET', KEYS[2]) or '0'}
end
wake(ARGV[3], ARGV[2], '0')
wake_line(KEYS[3], KEYS[4], ARGV[4], ARGV[3])
return {1}
