-- Records the result of an attempt, or removes the record of one that has failed.
-- KEYS: 1 record, see once_begin.lua    ARGV: 1 id of the attempt, 2 ms to keep the record, 3 result or nothing
-- Returns 1. The first result stays, so a second run changes nothing.
local record = redis.call('GET', KEYS[1]) or ''
if ARGV[3] == '' then
  if record == '?' .. ARGV[1] then redis.call('DEL', KEYS[1]) end
elseif string.sub(record, 1, 1) ~= '=' then
  redis.call('SET', KEYS[1], '=' .. ARGV[3], 'PX', ARGV[2])
end
return 1
