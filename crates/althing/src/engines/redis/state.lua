-- Who is in which line, and what each key holds, on one server. The server runs one script at a
-- time and none by halves, so that each operation at the end of this file happens at one moment.
--
-- KEYS[1] is the prefix in braces, which every key begins with:
--
--   :last            the last number that was given to anything
--   :back            by how much the server's clock was seen to go back, in microseconds
--   :ends            what ends by itself (`lease:ID`, `entry:KEY`), sorted by when
--   :lease:ID        the claims whose places hang on a lease
--   :lines           the lines that have a place
--   :line:LINE       the claims in a line, sorted by the numbers of their places
--   :writers:LINE    those of them that readers have to wait for
--   :place:CLAIM     what is known of a place
--   :entries         every key that has an entry
--   :entry:KEY       what the entry is
--
-- The channels are `:gone:TOKEN` for one place, `:line:LINE` for a line, and `:entries`.

local root = KEYS[1] .. ':'
local call = redis.call

-- Numbers are below 2^53, which Lua keeps exactly; by itself it would write them with an exponent.
local function text(number)
  return string.format('%.0f', number)
end

-- The server's clock in microseconds, set right where it has gone back: what was to end in ten
-- seconds would otherwise end an hour late.
local last, back = unpack(call('MGET', root .. 'last', root .. 'back'))
last, back = tonumber(last or 0), tonumber(back or 0)
local time = call('TIME')
local now = time[1] * 1000000 + time[2] + back
if now < last then
  call('SET', root .. 'back', text(back + last - now))
  now = last
end

-- A number greater than every one before it. It is the time, so that this also holds where the
-- server has forgotten the last one.
local function next_number()
  last = math.max(last + 1, now)
  call('SET', root .. 'last', text(last))
  return last
end

-- Wakes whoever listens. One that cannot be woken looks again by itself; an error here would leave
-- the operation half done.
local function tell(channel, message)
  redis.pcall('PUBLISH', root .. channel, message or '')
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

local function remove(key)
  call('DEL', root .. 'entry:' .. key)
  call('ZREM', root .. 'entries', key)
  tell('entries', key)
end

-- Ends a lease with all its places, or an entry.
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

-- The number of a claim's place, and those that it has to wait for, the nearest first. `before`
-- says what comes before it.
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

-- How long something lasts if nobody renews it; -1 for ever.
local function left(what)
  local ends = what and call('ZSCORE', root .. 'ends', what)
  return ends and tonumber(ends) - now or -1
end

local operations = {}

-- A server whose memory is full refuses a write that allocates, unless the script has already
-- written. Held locks must survive that, and stay visible.
local function allow_writes_when_full()
  call('DEL', root .. 'nothing')
end

-- Shows that we may write here.
function operations.greet()
  allow_writes_when_full()
  return next_number()
end

function operations.grant(length)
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

function operations.revoke(lease)
  finish(lease)
end

-- The number of the place and those ahead of it; nothing where the claim would have to wait and
-- does not want to; 0 where its lease has ended.
function operations.enter(claim, line, role, permits, lease, waits, payload)
  if not call('ZSCORE', root .. 'ends', lease) then
    return { 0 }
  end
  local place = root .. 'place:' .. claim
  local token = call('HGET', place, 'token')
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
  local token = call('HGET', root .. 'place:' .. claim, 'token')
  return token and standing(line, role, tonumber(token), '(' .. token, permits) or {}
end

-- How long all of these places stay if no lease is renewed; 0 where one is gone.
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
      -- Somebody has taken the end of the lease away, and nothing else would end it.
      finish(lease)
      return 0
    end
    shortest = math.min(shortest or stays, stays)
  end
  return shortest or 0
end

operations.leave = vacate

function operations.say(claim, payload)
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

local function entry(key)
  local value, revision = unpack(call('HMGET', root .. 'entry:' .. key, 'value', 'revision'))
  return value and { key, value, revision, left('entry:' .. key) }
end

function operations.read(key)
  return { entry(key) or nil }
end

function operations.list(prefix)
  local entries = {}
  -- No key has the byte 255: they are UTF-8.
  local keys = call('ZRANGEBYLEX', root .. 'entries', '[' .. prefix, '(' .. prefix .. '\255')
  for _, key in ipairs(keys) do
    entries[#entries + 1] = entry(key)
  end
  return entries
end

-- The revision, or 0 where the entry is not as expected: `any`, or a revision, which is 0 where
-- there is none.
function operations.write(key, expected, length, value)
  local name = root .. 'entry:' .. key
  if expected ~= 'any' and expected ~= (call('HGET', name, 'revision') or '0') then
    return 0
  end
  local revision = next_number()
  call('ZREM', root .. 'ends', 'entry:' .. key)
  if not value then
    remove(key)
    return revision
  end
  call('HSET', name, 'value', value, 'revision', text(revision))
  call('ZADD', root .. 'entries', 0, key)
  if length ~= '0' then
    call('ZADD', root .. 'ends', text(now + length), 'entry:' .. key)
  end
  tell('entries', key)
  return revision
end

-- What has ended by now is gone before anything else is done.
for _, what in ipairs(call('ZRANGEBYSCORE', root .. 'ends', '-inf', text(now))) do
  finish(what)
end
return operations[ARGV[1]](unpack(ARGV, 2, 8))
