-- Removes all records and events of a task.
--
-- KEYS: records, events, the snapshot. ARGV: '1' to keep a task that has a header.

if ARGV[1] ~= '1' or redis.call('HEXISTS', KEYS[1], 'header') == 0 then
  -- A script that starts with a deletion may write at the memory limit. No field has this name.
  redis.call('HDEL', KEYS[1], '\255')
  save_scope(KEYS[1])
  redis.call('UNLINK', KEYS[1], KEYS[2])
end
