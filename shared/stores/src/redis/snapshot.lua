-- Precedes every script that changes data. While a backup runs, it saves what is about to change.
--
-- The last key is the snapshot, a hash that exists only then. Its field '' has the backup's ID.

local snapshot = KEYS[#KEYS]
local backup = redis.call('HGET', snapshot, '')
if backup and string.sub(backup, 1, 1) == '!' then
  return redis.error_reply('TRYAGAIN a backup is starting')
end

-- Saves the number of records, their fields and values, and the events, each with its length.
local function save_scope(records)
  if backup and redis.call('HEXISTS', snapshot, records) == 0 then
    local parts = redis.call('HGETALL', records)
    local packed = { struct.pack('<I4', #parts / 2) }
    local events = string.gsub(records, '}:r', '}:e', 1)
    for _, list in ipairs({ parts, redis.call('LRANGE', events, 0, -1) }) do
      for _, part in ipairs(list) do
        packed[#packed + 1] = struct.pack('<I4', #part) .. part
      end
    end
    redis.call('HSET', snapshot, records, table.concat(packed))
  end
end

-- Saves whether an index has a member. The value ends with the index's key.
local function save_member(index, member)
  local value = (redis.call('ZSCORE', index, member) and '+' or '-') .. index
  redis.call('HSETNX', snapshot, index .. '\0' .. member, value)
end

