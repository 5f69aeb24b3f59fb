-- Gives a fair, read or write lock, a permit or a place in the line back, and wakes those who are next.
-- KEYS: 1 held, 2 line, 3 seen, 4 token
-- ARGV: 1 member, 2 channel, 3 PUBLISH or SPUBLISH, 4 channel of the plain lock of the same name
-- Returns {1} if the member held it, else {0, the last token that was given out}.
-- A second run finds nothing to remove; the token tells whether somebody else came in since.
local now = now_ms()
local ends = redis.call('ZSCORE', KEYS[1], ARGV[1])
local was_held = ends and tonumber(ends) > now
redis.call('ZREM', KEYS[1], ARGV[1])
redis.call('ZREM', KEYS[2], ARGV[1])
redis.call('ZREM', KEYS[3], ARGV[1])
clear_line(KEYS[1], KEYS[2], KEYS[3], now)
wake_line(KEYS[1], KEYS[2], ARGV[2], ARGV[3])
if was_held and redis.call('EXISTS', KEYS[1]) == 0 then wake(ARGV[3], ARGV[4], '0') end
if was_held then return {1} end
return {0, redis.call('GET', KEYS[4]) or '0'}
