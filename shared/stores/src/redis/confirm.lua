-- Writes to the replication stream, so that a WAIT on this connection covers all earlier writes.
-- Returns 0 if this server lacks a point in a task's history, and 1 otherwise.
--
-- KEYS: a scratch key; optionally the task's records and events.
-- ARGV: with a task, a version of its header and the number of its last event at that version.

-- A script that starts with a deletion may write at the memory limit.
redis.call('DEL', KEYS[1])
redis.call('SET', KEYS[1], 1)
redis.call('DEL', KEYS[1])
if #KEYS == 1 then
  return 1
end

local function written_by_version(value)
  return value and string.sub(value, 1, #ARGV[1]) == ARGV[1]
end

local contained = written_by_version(redis.call('HGET', KEYS[2], 'header'))
  or written_by_version(redis.call('LINDEX', KEYS[3], ARGV[2]))
  or (redis.call('EXISTS', KEYS[2]) == 1 and redis.call('EXISTS', KEYS[3]) == 0)
return contained and 1 or 0
