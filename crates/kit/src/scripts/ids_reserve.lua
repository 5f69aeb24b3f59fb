-- Reserves a range of ids. An id is a microsecond of the clock, so a lost counter gives no id twice.
-- KEYS: 1 the last id    ARGV: 1 number of ids, 2 us that the counter may be ahead of the clock
-- Returns {the first id, us until the clock has passed the last}. A second run reserves another range.
local now = now_us()
local first = math.max((redis.call('GET', KEYS[1]) or 0) + 1, now)
if first - now > tonumber(ARGV[2]) then
  return redis.error_reply('TRYAGAIN the ids are ahead of the clock: too many were reserved, or it was set back')
end
local last = first + ARGV[1] - 1
keep_token(KEYS[1], text(last), 86400000, now)
return {text(first), text(last + 1 - now)}
