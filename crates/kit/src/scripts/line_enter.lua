-- Takes a fair lock, a read or write lock or a permit, or a place in the line for it.
--
-- A member is 'kind:id'. The kind is 'r' for readers, which share without limit, else the number of
-- holders that may be there at once: 1 for fair and write locks.
--
-- KEYS: 1 held: members by the ms at which their leases end; 2 line: waiting members by ticket;
--       3 seen: waiting members by the ms until which they count as alive; 4 token; 5 the plain lock of the same name
-- ARGV: 1 kind, 2 id, 3 lease in ms, 4 ms to keep the token, 5 ms that a waiter counts as alive (0: do
--       not wait), 6 an earlier ticket or 0, 7 channel, 8 PUBLISH or SPUBLISH
-- Returns {1, token}, or {0, ms until a lease ends, ticket}.
-- A second run finds its own member, among the holders or in the line.
local held, line, seen = KEYS[1], KEYS[2], KEYS[3]
local me, now = ARGV[1] .. ':' .. ARGV[2], now_ms()
local gone = clear_line(held, line, seen, now)

local function enter(token)
  redis.call('ZREM', line, me)
  redis.call('ZREM', seen, me)
  redis.call('ZADD', held, text(now + ARGV[3]), me)
  keep_until_last(held)
  -- The next in line may share with this one.
  wake_line(held, line, ARGV[7], ARGV[8])
  return {1, token}
end

if redis.call('ZSCORE', held, me) then
  -- Beside other holders, the last token may be one of theirs.
  local token = redis.call('ZCARD', held) == 1 and redis.call('GET', KEYS[4])
  return enter(token or next_token(KEYS[4], ARGV[4]))
end

local rank = redis.call('ZRANK', line, me)
if not rank then
  -- A waiter that was taken for dead comes back to the place of its ticket.
  rank = redis.call('ZCOUNT', line, '-inf', ARGV[6] == '0' and '+inf' or '(' .. ARGV[6])
end
local plain_ms = redis.call('PTTL', KEYS[5])
local is_locked = plain_ms >= 0 and is_lock(KEYS[5])
if not is_locked and may_enter(held, line, me, rank) then return enter(next_token(KEYS[4], ARGV[4])) end

local ticket = redis.call('ZSCORE', line, me)
ticket = ticket and text(tonumber(ticket)) or ARGV[6]
if ARGV[5] ~= '0' then
  if ticket == '0' then
    local last = redis.call('ZRANGE', line, -1, -1, 'WITHSCORES')[2] or 0
    ticket = text(math.max(last + 1, now_us()))
  end
  redis.call('ZADD', line, ticket, me)
  redis.call('ZADD', seen, text(now + ARGV[5]), me)
  redis.call('PEXPIRE', line, ARGV[5])
  redis.call('PEXPIRE', seen, ARGV[5])
end
if gone > 0 then wake_line(held, line, ARGV[7], ARGV[8]) end
if is_locked then return {0, text(plain_ms), ticket} end
-- Without a holder, an earlier waiter is about to enter or is dead: look again in 100 ms.
local first = redis.call('ZRANGE', held, 0, 0, 'WITHSCORES')[2] or now + 100
return {0, text(math.max(first - now, 0)), ticket}
