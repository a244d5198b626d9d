-- Records the histories in which a process has found all of its confirmed writes. Returns the
-- histories that are known to be safe, and what each process has reported.
--
-- KEYS: the safe replication IDs (sorted set, by time); the reports (hash: "TIME ID ID...").
-- ARGV: the process, the time in milliseconds, '1' if these IDs are safe, and the primaries' IDs.

local SAFE_MAX, SILENT_MS_MAX = 1000, 10000

-- A script that starts with a deletion may write at the memory limit.
redis.call('HDEL', KEYS[2], ARGV[1])
redis.call('HSET', KEYS[2], ARGV[1], ARGV[2] .. ' ' .. table.concat(ARGV, ' ', 4))
local is_settled = true
for i = 4, #ARGV do
  if ARGV[3] == '1' then
    redis.call('ZADD', KEYS[1], ARGV[2], ARGV[i])
    redis.call('ZREMRANGEBYRANK', KEYS[1], 0, -1 - SAFE_MAX)
  end
  is_settled = is_settled and redis.call('ZSCORE', KEYS[1], ARGV[i])
end
if not is_settled then
  return { redis.call('ZRANGE', KEYS[1], 0, -1), redis.call('HVALS', KEYS[2]) }
end

local reports = redis.call('HGETALL', KEYS[2])
for i = 1, #reports, 2 do
  if tonumber(string.match(reports[i + 1], '%d+')) < ARGV[2] - SILENT_MS_MAX then
    redis.call('HDEL', KEYS[2], reports[i])
  end
end
return false
