-- Records that an attempt begins, unless the work is done or was interrupted.
-- KEYS: 1 record: '?' and the id of an attempt, or '=' and the result
-- ARGV: 1 id of the attempt, 2 ms to keep the record, 3 1 if an interrupted attempt may be repeated
-- Returns the record. A second run finds its own attempt.
local record = redis.call('GET', KEYS[1])
if record and (string.sub(record, 1, 1) == '=' or ARGV[3] ~= '1') then return record end
redis.call('SET', KEYS[1], '?' .. ARGV[1], 'PX', ARGV[2])
return '?' .. ARGV[1]
