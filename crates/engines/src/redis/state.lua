-- The wait queues and entries on one Redis server. The server runs one script at a time, so each
-- operation at the end of this file is atomic.
--
-- KEYS[1] is the prefix of every key, in braces. RESOURCE stands for `KIND:NAME`.
--
--   :format            the format of all keys, also those of queues; absent in format 1
--   :last              the last token, revision or lease ID issued
--   :back              the total of backward clock steps, in microseconds
--   :ends              leases and entries (`lease:ID`, `entry:KEY`), sorted by expiry time
--   :lease:ID          the claims attached to a lease
--   :lines             the resources that have a member
--   :line:RESOURCE     the claims in a wait queue, sorted by token
--   :writers:RESOURCE  those of the claims that block readers
--   :place:CLAIM       the fields of one member
--   :entries           the keys of all entries
--   :entry:KEY         the fields of one entry
--
-- The channels are `:gone:TOKEN` for one member, `:line:RESOURCE` for a queue, and `:entries`.
-- `:entries:jobs` repeats the keys that the workers of jobs watch, who so hear no other write.

local function announce_entry(key)
  tell('entries', key)
  if key:find('^althing/jobs/') or key:find('^althing/job%-drains/') then
    tell('entries:jobs', key)
  end
end

local function vacate(claim)
  local place = root .. 'place:' .. claim
  local token, line, role, lease = unpack(
    call('HMGET', place, 'token', 'line', 'role', 'lease'))
  if not token then
    return 0
  end
  call('DEL', place)
  call('SREM', root .. lease, claim)
  call('ZREM', root .. 'line:' .. line, claim)
  if role == 'writer' then
    call('ZREM', root .. 'writers:' .. line, claim)
  end
  if call('EXISTS', root .. 'line:' .. line) == 0 then
    call('SREM', root .. 'lines', line)
  end
  tell('gone:' .. token)
  tell('line:' .. line)
  return 1
end

-- Returns the token, resource and role of a member. One whose wait queue was deleted externally
-- excludes nobody, so it is removed.
local function member(claim)
  local place = root .. 'place:' .. claim
  local token, line, role = unpack(call('HMGET', place, 'token', 'line', 'role'))
  if token and not call('ZSCORE', root .. 'line:' .. line, claim) then
    vacate(claim)
    return
  end
  return token, line, role
end

local function remove(key)
  call('DEL', root .. 'entry:' .. key)
  call('ZREM', root .. 'entries', key)
  announce_entry(key)
end

-- Removes a lease with its members, or an entry.
local function finish(what)
  call('ZREM', root .. 'ends', what)
  local key = string.match(what, '^entry:(.*)$')
  if key then
    return remove(key)
  end
  for _, claim in ipairs(call('SMEMBERS', root .. what)) do
    vacate(claim)
  end
  call('DEL', root .. what)
end

-- Returns a claim's token and the tokens of its blockers, nearest first. `before` is the score
-- bound of the earlier members.
local function standing(line, role, token, before, permits)
  local tokens = { token }
  if permits ~= '0' then
    local queue = root .. (role == 'reader' and 'writers:' or 'line:') .. line
    local found = call('ZREVRANGEBYSCORE', queue, before, '-inf', 'WITHSCORES',
      'LIMIT', 0, permits)
    for position = 2, #found, 2 do
      tokens[#tokens + 1] = tonumber(found[position])
    end
  end
  return tokens
end

-- Returns the remaining TTL in microseconds, or -1 if there is none.
local function left(what)
  local ends = what and call('ZSCORE', root .. 'ends', what)
  return ends and tonumber(ends) - now or -1
end

local operations = {}

-- Checks that the user has write permission, and returns the format of the keys. A restricted user
-- has MGET, but not GET.
function operations.greet()
  allow_writes_when_full()
  next_number()
  return tonumber(call('MGET', root .. 'format')[1] or 1)
end

function operations.grant(length)
  allow_writes_when_full()
  local lease = 'lease:' .. text(next_number())
  call('ZADD', root .. 'ends', text(now + length), lease)
  return lease
end

function operations.renew(lease, length)
  allow_writes_when_full()
  if not call('ZSCORE', root .. 'ends', lease) then
    return 0
  end
  next_number()
  call('ZADD', root .. 'ends', text(now + length), lease)
  return 1
end

function operations.claims(lease)
  local claims = {}
  for _, claim in ipairs(call('SMEMBERS', root .. lease)) do
    local _, line, role = member(claim)
    claims[#claims + 1] = line and { claim, line, role } or nil
  end
  return claims
end

function operations.revoke(lease)
  finish(lease)
end

-- Returns the claim's token and its blockers; an empty list if it is blocked and does not wait; 0
-- if its lease has expired.
function operations.enter(claim, line, role, permits, lease, waits, payload)
  allow_writes_when_full()
  if not call('ZSCORE', root .. 'ends', lease) then
    return { 0 }
  end
  local place = root .. 'place:' .. claim
  local token = member(claim)
  if token then
    return standing(line, role, tonumber(token), '(' .. token, permits)
  end
  local stands = standing(line, role, 0, '+inf', permits)
  if waits == '0' and permits ~= '0' and #stands > tonumber(permits) then
    return {}
  end
  token = next_number()
  stands[1] = token
  call('HSET', place, 'token', text(token), 'line', line, 'lease', lease, 'role', role,
    'payload', payload)
  call('SADD', root .. lease, claim)
  call('ZADD', root .. 'line:' .. line, text(token), claim)
  if role == 'writer' then
    call('ZADD', root .. 'writers:' .. line, text(token), claim)
  end
  call('SADD', root .. 'lines', line)
  tell('line:' .. line)
  return stands
end

function operations.look(claim, line, role, permits)
  local token = member(claim)
  return token and standing(line, role, tonumber(token), '(' .. token, permits) or {}
end

-- Returns the time until the first lease of these members expires; 0 if a member is gone.
function operations.stay(line)
  local shortest
  for position = 3, #ARGV do
    local token = ARGV[position]
    local claim = call('ZRANGEBYSCORE', root .. 'line:' .. line, token, token)[1]
    if not claim then
      return 0
    end
    local lease = call('HGET', root .. 'place:' .. claim, 'lease')
    local stays = left(lease)
    if stays < 0 then
      -- The lease's expiry time was deleted externally, so it would never expire.
      finish(lease)
      return 0
    end
    shortest = math.min(shortest or stays, stays)
  end
  return shortest or 0
end

operations.leave = vacate

function operations.say(claim, payload)
  allow_writes_when_full()
  local place = root .. 'place:' .. claim
  local line = call('HGET', place, 'line')
  if not line then
    return 0
  end
  call('HSET', place, 'payload', payload)
  tell('line:' .. line)
  return 1
end

function operations.places(line)
  local places = {}
  for _, claim in ipairs(call('ZRANGE', root .. 'line:' .. line, 0, -1)) do
    local token, role, payload, lease = unpack(
      call('HMGET', root .. 'place:' .. claim, 'token', 'role', 'payload', 'lease'))
    places[#places + 1] = { token, role, payload, now - token, left(lease) }
  end
  return places
end

function operations.lines()
  return call('SMEMBERS', root .. 'lines')
end

function operations.sizes()
  local sizes = {}
  for _, line in ipairs(operations.lines()) do
    sizes[#sizes + 1] = { line, call('ZCARD', root .. 'line:' .. line) }
  end
  return sizes
end

local function entry(key)
  local value, revision = unpack(call('HMGET', root .. 'entry:' .. key, 'value', 'revision'))
  return value and { key, value, revision, left('entry:' .. key) }
end

function operations.read(key)
  return { entry(key) or nil }
end

-- Takes any number of keys. Returns the value and the revision of each, or nil.
function operations.reads()
  local entries = {}
  for at = 2, #ARGV do
    local found = call('HMGET', root .. 'entry:' .. ARGV[at], 'value', 'revision')
    entries[at - 1] = found[1] and found
  end
  return entries
end

function operations.list(prefix)
  local entries = {}
  -- Keys are UTF-8, so none contains the byte 255.
  local keys = call('ZRANGEBYLEX', root .. 'entries', '[' .. prefix, '(' .. prefix .. '\255')
  for _, key in ipairs(keys) do
    entries[#entries + 1] = entry(key)
  end
  return entries
end

function operations.keys(prefix, first, limit)
  local listed = {}
  local keys = call('ZRANGEBYLEX', root .. 'entries', '[' .. first, '(' .. prefix .. '\255',
    'LIMIT', 0, limit)
  for _, key in ipairs(keys) do
    local revision = call('HGET', root .. 'entry:' .. key, 'revision')
    listed[#listed + 1] = revision and { key, revision, left('entry:' .. key) } or nil
  end
  return listed
end

local has_written = false

-- Returns the new revision, or 0 if the condition fails. The condition is `any` or a revision, with
-- 0 for an absent key. After several writes, the caller stores `last`.
function operations.write(key, expected, length, value)
  local name = root .. 'entry:' .. key
  local found = call('HGET', name, 'revision')
  if expected ~= 'any' and expected ~= (found or '0') then
    return 0
  end
  if has_written then
    last = last + 1
  else
    -- Only the first write of a script can be refused. Althing's small records stop jobs, drain
    -- workers and run schedules, and a saga that has begun goes on.
    if not value or found and key:find('^althing%-transactions/')
      or key:find('^althing/') and (#value <= 1024 or found) then
      allow_writes_when_full()
    end
    next_number()
    has_written = true
  end
  if found then
    call('ZREM', root .. 'ends', 'entry:' .. key)
  end
  if not value then
    remove(key)
    return last
  end
  call('HSET', name, 'value', value, 'revision', text(last))
  if not found then
    call('ZADD', root .. 'entries', '0', key)
  end
  if length ~= '0' then
    call('ZADD', root .. 'ends', text(now + length), 'entry:' .. key)
  end
  announce_entry(key)
  return last
end

-- Takes five arguments for each write. The fourth tells whether the fifth is a value.
function operations.writes()
  local revisions = {}
  for at = 2, #ARGV, 5 do
    local value = ARGV[at + 3] == '1' and ARGV[at + 4]
    revisions[#revisions + 1] = operations.write(ARGV[at], ARGV[at + 1], ARGV[at + 2], value)
  end
  if has_written then
    call('SET', root .. 'last', text(last))
  end
  return revisions
end

-- Remove expired leases and entries before every operation.
for _, what in ipairs(call('ZRANGEBYSCORE', root .. 'ends', '-inf', text(now))) do
  finish(what)
end
return respond(operations[ARGV[1]](unpack(ARGV, 2, 8)))
