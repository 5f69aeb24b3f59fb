-- Stores a loaded value, unless it was invalidated since the load began.
-- KEYS: 1 value, 2 load
-- ARGV: 1 `id:time` of the grant, 2 value (nothing: only end the load), 3 ms to keep it, 4 channel, 5 PUBLISH or
--       SPUBLISH
-- Returns 1 if stored. A second run finds the load ended, and the same value stored.
local is_stored = 0
if redis.call('GET', KEYS[2]) == ARGV[1] then
  redis.call('DEL', KEYS[2])
  -- ARGV 6 is 1 if the value may only be stored where there is none.
  local is_taken = ARGV[6] == '1' and redis.call('EXISTS', KEYS[1]) == 1
  if ARGV[2] ~= '' and not is_taken and not is_older(ARGV[2], KEYS[1]) then
    redis.call('SET', KEYS[1], ARGV[2], 'PX', ARGV[3])
    is_stored = 1
  end
elseif ARGV[2] ~= '' and redis.call('GET', KEYS[1]) == ARGV[2] then
  is_stored = 1
end
wake(ARGV[5], ARGV[4], '0')
return is_stored
