-- Stages one part of a scope's new contents, and swaps them in after the last part. Idempotent.
-- Returns 1 if the guard holds, and 0 otherwise.
--
-- KEYS: records, events, staged records, staged events, the snapshot.
-- ARGV: guarded field, its version ('' for absent), the total numbers of records and events,
--       '1' for the last part, the number of events before this part, the number of records in it,
--       their fields and values, and its events.

-- Staged keys expire, so that a crashed caller leaves nothing behind.
local STAGING_MS = 600000

local records, events = tonumber(ARGV[3]), tonumber(ARGV[4])
local found = redis.call('HGET', KEYS[1], ARGV[1])
if (found and string.sub(found, 1, 16) or '') ~= ARGV[2] then
  redis.call('UNLINK', KEYS[3], KEYS[4])
  return 0
end
if events == 0 then
  -- A script that starts with a deletion may write at the memory limit.
  redis.call('DEL', KEYS[4])
end

local first_event = 8 + 2 * tonumber(ARGV[7])
if first_event > 8 then
  redis.call('HSET', KEYS[3], unpack(ARGV, 8, first_event - 1))
end
if first_event <= #ARGV and redis.call('LLEN', KEYS[4]) == tonumber(ARGV[6]) then
  redis.call('RPUSH', KEYS[4], unpack(ARGV, first_event, #ARGV))
end
redis.call('PEXPIRE', KEYS[3], STAGING_MS)
redis.call('PEXPIRE', KEYS[4], STAGING_MS)
if ARGV[5] ~= '1' then
  return 1
end

if redis.call('HLEN', KEYS[3]) ~= records or redis.call('LLEN', KEYS[4]) ~= events then
  return redis.error_reply('TRYLATER staged records were lost')
end
save_scope(KEYS[1])
redis.call('UNLINK', KEYS[1], KEYS[2])
for i, count in ipairs({ records, events }) do
  if count > 0 then
    redis.call('RENAME', KEYS[i + 2], KEYS[i])
    redis.call('PERSIST', KEYS[i])
  end
end
return 1
