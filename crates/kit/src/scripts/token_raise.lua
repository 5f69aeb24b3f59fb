-- Raises the tokens of locks that are held together to the highest of them.
-- KEYS: 1 token    ARGV: 1 the highest token, 2 ms to keep it
-- Returns 1. A second run finds the token raised.
if tonumber(redis.call('GET', KEYS[1]) or 0) < tonumber(ARGV[1]) then
  keep_token(KEYS[1], ARGV[1], ARGV[2], now_us())
end
return 1
