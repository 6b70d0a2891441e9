-- The message queues on one Redis server. Each operation at the end of this file is atomic.
--
-- A group's messages are in a stream, under the ID `POSITION-0`. Sorted sets index them, because a
-- stream's own consumer groups accept an acknowledgement from any consumer, and know neither delays
-- nor keys. Members are positions of 15 digits, so equal scores sort by position.
--
--   :queues          all groups, as `QUEUE/GROUP`, sorted by name
--   :q:QUEUE/GROUP   the totals, the turns, `paused` and `policy`, and these suffixes:
--     :stream        the messages: `m` (delay, ID, key and headers, a line each) and `b` (body)
--     :waiting       unleased messages that no earlier one blocks, by the time they are ready
--     :blocked       messages behind an earlier one with their key, by the same time
--     :leased        leased messages, by the end of their lease
--     :claims        position -> `TOKEN ATTEMPTS READY_AT`, after the first claim or a replacement
--     :names         position -> ID and key, a line each, if the message has either
--     :sizes         position -> bytes, if the message is large
--     :ids           ID -> position; a line feed and a key -> position of its offered message
--     :active        the keys that have an unfinished message
--     :behind        `KEY\nPOSITION` of each blocked message
--     :outcomes      position -> attempts, a line feed, and `+` for done or `-` and the reason;
--                    position and `t` -> time of death; position and `a` -> record of an attempt
--     :results       position -> result
--     :finished, :completed, :dead   the outcomes by position, by completion, and the dead ones
--     :retained      done messages by the end of their retention
--     :idle          the line of `support/line.rs`: the idle consumers, by the time they joined
--
-- The channel `:q:QUEUE/GROUP` wakes all consumers, and that with `:idle:ID` calls one. Those that
-- stand in line also subscribe to that with `:idle`, which only counts them.

local SUFFIXES = { '', ':stream', ':waiting', ':blocked', ':leased', ':claims', ':names', ':sizes',
  ':ids', ':active', ':behind', ':outcomes', ':results', ':finished', ':completed', ':dead',
  ':retained', ':idle' }
-- Maximum number of messages that one call changes, so that other clients do not wait long.
local BATCH = 1000
local BATCH_BYTES = 4 * 1024 * 1024
-- A message up to this size has no entry in `:sizes`. A full batch of them is within BATCH_BYTES.
local SMALL = 4096
-- Matches a generated ID, which is unique and is not kept after its message is done.
local GENERATED = '^auto~'
-- The constants of `support/turns.rs`, in microseconds.
local BOOKING_HORIZON, LATENESS_MAX = 2000000, 100000
-- `POLL_MAX` of `support/line.rs`, in microseconds.
local POLL_MAX = 16000000
-- Only this many consumers at the front of the line wake when a delay ends.
local FRONT = 4
-- The most consumers in a line. Those that have crashed stay in it until they are at the front.
local LINE_MAX = 10000

local name = ARGV[2]
local group = root .. 'q:' .. (name or '')

local function member(position)
  return string.format('%015.0f', position)
end

-- Runs a command with a list of arguments, unless the list is empty.
local function bulk(command, suffix, arguments)
  if #arguments == 0 then
    return {}
  end
  return call(command, group .. suffix, unpack(arguments))
end

local function add(counter, count)
  return count > 0 and call('HINCRBY', group, counter, count)
end

-- Calls consumers from the front of the line. One that no longer subscribes does not count.
local function call_idle(count)
  for _ = 1, BATCH do
    local id = count > 0 and call('ZRANGE', group .. ':idle', -1, -1)[1]
    if not id then
      return
    end
    call('ZREM', group .. ':idle', id)
    count = count - (tell('q:' .. name .. ':idle:' .. id) == 0 and 0 or 1)
  end
end

-- Wakes this many consumers, or else all. A cluster cannot tell whether one still subscribes.
local function announce(count)
  if count and not IS_CLUSTER then
    return call_idle(count)
  end
  tell('q:' .. name)
end

-- Returns the IDs and keys of messages. Both are empty if a message has none.
local function names_of(positions)
  local ids, keys = {}, {}
  if call('EXISTS', group .. ':names') == 1 then
    for index, names in ipairs(bulk('HMGET', ':names', positions)) do
      if names then
        ids[index], keys[index] = string.match(names, '^([^\n]*)\n(.*)$')
      end
    end
  end
  return ids, keys
end

local function forget_ids(positions)
  for _, id in pairs((names_of(positions))) do
    call('HDEL', group .. ':ids', id)
  end
  bulk('HDEL', ':names', positions)
end

-- Deletes the fields of `:outcomes` that end in `letter`.
local function drop_details(positions, letter)
  if call('EXISTS', group .. ':outcomes') == 1 then
    local fields = {}
    for index, position in ipairs(positions) do
      fields[index] = position .. letter
    end
    bulk('HDEL', ':outcomes', fields)
  end
end

local function drop_messages(positions)
  drop_details(positions, 'a')
  bulk('XDEL', ':stream', positions)
  bulk('HDEL', ':sizes', positions)
end

local function drop_outcomes(positions)
  for _, suffix in ipairs({ ':finished', ':completed', ':dead' }) do
    bulk('ZREM', suffix, positions)
  end
  drop_details(positions, 't')
  bulk('HDEL', ':outcomes', positions)
  bulk('HDEL', ':results', positions)
end

local function forget_expired()
  local due = call('ZRANGEBYSCORE', group .. ':retained', 0, text(now), 'LIMIT', 0, BATCH)
  if #due > 0 then
    bulk('ZREM', ':retained', due)
    forget_ids(due)
    drop_outcomes(due)
    drop_messages(due)
  end
end

-- Returns whether an earlier message with this key is unfinished. If so, this one waits behind it.
local function block(position, key, ready_at)
  if not key or key == '' then
    return false
  elseif call('SADD', group .. ':active', key) == 1 then
    call('HSET', group .. ':ids', '\n' .. key, position)
    return false
  end
  call('ZADD', group .. ':blocked', ready_at, position)
  call('ZADD', group .. ':behind', 0, key .. '\n' .. position)
  return true
end

local function free_key(key)
  call('SREM', group .. ':active', key)
  call('HDEL', group .. ':ids', '\n' .. key)
end

local function unblock_next(key)
  if not key or key == '' then
    return
  end
  local behind = group .. ':behind'
  local first = call('ZRANGEBYLEX', behind, '[' .. key .. '\n', '(' .. key .. '\11', 'LIMIT', 0, 1)
  if not first[1] then
    return free_key(key)
  end
  local position = string.sub(first[1], #key + 2)
  call('HSET', group .. ':ids', '\n' .. key, position)
  call('ZADD', group .. ':waiting', call('ZSCORE', group .. ':blocked', position), position)
  call('ZREM', group .. ':blocked', position)
  call('ZREM', behind, first[1])
end

-- Lists a finished message. `state` is `+`, or `-` and the reason.
local function record(position, attempts, state, result)
  call('HSET', group .. ':outcomes', position, attempts .. '\n' .. state)
  if result then
    call('HSET', group .. ':results', position, result)
  end
  call('ZADD', group .. ':finished', position, position)
  call('ZADD', group .. ':completed', add('completions', 1), position)
  if state ~= '+' then
    call('ZADD', group .. ':dead', position, position)
    call('HSET', group .. ':outcomes', position .. 't', text(now))
  end
end

-- Returns the fields of a claim: token, attempts, and the time at which the message became ready.
local function parse(claim)
  return string.match(claim or '', '^(%d+) (%d+) (%d+)$')
end

-- Passes the index, metadata and body of each message to `visit`. Adjacent ones share a read.
local function read(positions, visit)
  local first = 1
  while first <= #positions do
    local last, start = first, tonumber(positions[first])
    while positions[last + 1] and tonumber(positions[last + 1]) == start + last + 1 - first do
      last = last + 1
    end
    local entries = call('XRANGE', group .. ':stream', positions[first], positions[last])
    for offset, entry in ipairs(entries) do
      visit(first + offset - 1, entry[2][2], entry[2][4])
    end
    first = last + 1
  end
end

local function groups_of(queue)
  return call('ZRANGEBYLEX', root .. 'queues', '[' .. queue .. '/', '(' .. queue .. '0')
end

local function create()
  call('ZADD', root .. 'queues', 0, name)
  call('HINCRBY', group, 'sent', 0)
end

-- Stores the messages of ARGV in the current group, and marks them in `is_stored`.
local function store(is_stored)
  forget_expired()
  local sent = tonumber(call('HGET', group, 'sent'))
  local before, waiting, generated, names, immediately = sent, {}, {}, {}, text(now)
  for index = 3, #ARGV, 2 do
    local meta, body, position = ARGV[index], ARGV[index + 1], member(sent + 1)
    local delay, id, key = string.match(meta, '^(%d+)\n([^\n]*)\n([^\n]*)\n')
    local is_generated = id and string.find(id, GENERATED)
    if is_generated then
      generated[#generated + 1] = id
      generated[#generated + 1] = position
    end
    if not id or id == '' or is_generated or call('HSETNX', group .. ':ids', id, position) == 1 then
      sent, is_stored[index] = sent + 1, true
      call('XADD', group .. ':stream', position, 'm', meta, 'b', body)
      if #meta + #body > SMALL then
        call('HSET', group .. ':sizes', position, #meta + #body)
      end
      if id and (id ~= '' or key ~= '') then
        names[#names + 1] = position
        names[#names + 1] = id .. '\n' .. key
      end
      local ready_at = delay and delay ~= '0' and text(now + delay) or immediately
      if not block(position, key, ready_at) then
        waiting[#waiting + 1] = ready_at
        waiting[#waiting + 1] = position
      end
    end
  end
  bulk('HSET', ':ids', generated)
  bulk('HSET', ':names', names)
  bulk('ZADD', ':waiting', waiting)
  add('sent', sent - before)
  add('duplicates', (#ARGV - 2) / 2 - (sent - before))
  announce(sent - before)
end

-- Returns the positions to claim: expired leases, then ready messages. Also returns the time at
-- which each of the latter became ready. Adds the ID and attempts of those that die to `buried`.
local function due_messages(limit, attempts_max, reason, buried)
  local positions, ready_at, moment = {}, {}, text(now)
  local expired = call('ZRANGEBYSCORE', group .. ':leased', 0, moment, 'LIMIT', 0, limit)
  for index, claim in ipairs(bulk('HMGET', ':claims', expired)) do
    local position, _, attempts = expired[index], parse(claim)
    if tonumber(attempts) < attempts_max then
      positions[#positions + 1] = position
    else
      call('ZREM', group .. ':leased', position)
      call('HDEL', group .. ':claims', position)
      record(position, attempts, '-' .. reason)
      local ids, keys = names_of({ position })
      unblock_next(keys[1])
      buried[#buried + 1] = { ids[1] or '', tonumber(attempts) }
    end
  end
  local ready = call('ZRANGEBYSCORE', group .. ':waiting', 0, moment, 'WITHSCORES', 'LIMIT', 0,
    limit - #positions)
  for index = 1, #ready, 2 do
    positions[#positions + 1] = ready[index]
    ready_at[#positions] = ready[index + 1]
  end
  if call('EXISTS', group .. ':sizes') == 1 then
    local bytes = 0
    for index, size in ipairs(bulk('HMGET', ':sizes', positions)) do
      bytes = bytes + (tonumber(size) or SMALL)
      if bytes > BATCH_BYTES and index > 1 then
        positions[index], ready_at[index] = nil, nil
      end
    end
  end
  return positions, ready_at
end

-- Returns the microseconds from now until the first time in these indexes after `since`, or false.
local function next_due(suffixes, since)
  local due = math.huge
  for _, suffix in ipairs(suffixes) do
    local first = call('ZRANGEBYSCORE', group .. suffix, since, '+inf', 'WITHSCORES', 'LIMIT', 0, 1)
    due = math.min(due, tonumber(first[2]) or due)
  end
  return due < math.huge and due - now or false
end

local function count_later(suffix)
  return call('ZCOUNT', group .. suffix, '(' .. text(now), '+inf')
end

-- Deletes the remaining data of messages that the caller has removed from their index.
local function erase(positions, keeps_ids)
  bulk('HDEL', ':claims', positions)
  forget_ids(keeps_ids and {} or positions)
  drop_outcomes(positions)
  drop_messages(positions)
  add('purged', #positions)
end

-- Deletes a message if it is in this index. With a `retention`, a chosen ID stays known.
local function remove(position, suffix, retention)
  if call('ZREM', group .. suffix, position) == 0 then
    return 0
  end
  local ids, keys = names_of({ position })
  if suffix == ':blocked' then
    call('ZREM', group .. ':behind', keys[1] .. '\n' .. position)
  elseif suffix ~= ':dead' then
    unblock_next(keys[1])
    announce(1)
  end
  local keeps_id = retention and ids[1] ~= '' and not string.find(ids[1], GENERATED)
  if keeps_id then
    call('ZADD', group .. ':retained', text(now + retention), position)
  end
  erase({ position }, keeps_id)
  return 1
end

-- Makes a blocked message ready at most `slack` later than the first of these, which it replaces.
local function continue_wait(own, replaced, slack)
  local ready = tonumber(call('ZSCORE', group .. ':blocked', own))
  local first = ready
  for _, position in ipairs({ own, unpack(replaced) }) do
    local _, _, since = parse(call('HGET', group .. ':claims', position))
    since = since or call('ZSCORE', group .. ':blocked', position)
      or call('ZSCORE', group .. ':waiting', position)
    first = math.min(first, tonumber(since))
  end
  call('HSET', group .. ':claims', own, '0 0 ' .. text(first))
  call('ZADD', group .. ':blocked', text(math.min(ready, first + slack)), own)
end

-- Deletes up to `limit` messages that the one with this ID replaces, and returns their number. The
-- offered message of the key goes last, so that no replaced one is offered.
local function replace_by(id, slack, retention, limit)
  local own = call('HGET', group .. ':ids', id)
  if not own or not call('ZSCORE', group .. ':blocked', own) then
    return 0
  end
  local key = select(2, names_of({ own }))[1]
  local earlier = call('ZRANGEBYLEX', group .. ':behind', '[' .. key .. '\n',
    '(' .. key .. '\n' .. own, 'LIMIT', 0, limit)
  for index, entry in ipairs(earlier) do
    earlier[index] = string.sub(entry, #key + 2)
  end
  local offered = #earlier < limit and call('HGET', group .. ':ids', '\n' .. key)
  if offered and offered < own and call('ZSCORE', group .. ':waiting', offered) then
    earlier[#earlier + 1] = offered
  end
  if slack >= 0 and #earlier > 0 then
    continue_wait(own, earlier, slack)
  end
  for _, position in ipairs(earlier) do
    remove(position, position == offered and ':waiting' or ':blocked', retention)
  end
  add('replaced', #earlier)
  return #earlier
end

-- The rule of `support/turns.rs`. Returns the number of free turns and the time of the first, or
-- zero and the time at which the consumer should return.
local function admit(interval, burst)
  local stored = call('HMGET', group, 'last_turn', 'booked_turn', 'paused_until')
  local taken, booked = tonumber(stored[1]) or 0, tonumber(stored[2]) or 0
  if (tonumber(stored[3]) or 0) > now then
    return 0, tonumber(stored[3])
  elseif interval == 0 then
    return BATCH
  end
  local turn, earliest = taken > now and now or taken + interval, now - (burst - 1) * interval
  if turn <= now then
    turn = turn < earliest - LATENESS_MAX and earliest or turn
    return math.min(burst, math.floor((now - turn) / interval) + 1), turn
  end
  local horizon = now + BOOKING_HORIZON
  local unbooked = booked <= horizon and math.max(turn, booked + interval) or turn
  if unbooked <= horizon then
    call('HSET', group, 'booked_turn', text(unbooked))
  end
  return 0, math.max(turn, math.min(unbooked, horizon))
end

-- Returns the position and the attempts of each receipt in ARGV that names the current delivery.
local function current(first, step)
  local positions, attempts, ready_at = {}, {}, {}
  for index = first, #ARGV, step do
    positions[#positions + 1] = ARGV[index]
  end
  for index, claim in ipairs(bulk('HMGET', ':claims', positions)) do
    local token, count, ready = parse(claim)
    if token == ARGV[first + (index - 1) * step + 1] then
      attempts[index], ready_at[index] = count, ready
    end
  end
  return positions, attempts, ready_at
end

-- Returns the number of consumers before one that has found nothing.
local function join_line(id)
  local line = group .. ':idle'
  local joined = id ~= '' and call('ZSCORE', line, id)
  if joined then
    local front = call('ZRANGE', line, -1, -1)[1]
    if front ~= id and redis.pcall('PUBSUB', 'NUMSUB', line .. ':' .. front)[2] == 0 then
      call('ZREM', line, front)
    end
    return call('ZCOUNT', line, '(' .. joined, '+inf')
  elseif id ~= '' and call('EXISTS', group) == 1 then
    call('ZADD', line, text(now), id)
    bulk('ZREM', ':idle', call('ZRANGE', line, 0, -LINE_MAX))
  end
  return 0
end

-- A consumer that has messages no longer watches the waiting ones, so it calls others for them.
local function leave_line(id)
  if call('EXISTS', group .. ':idle') == 1 then
    call('ZREM', group .. ':idle', id)
    local due = next_due({ ':waiting' }, 0) or POLL_MAX
    call_idle(due <= 0 and 2 or due < POLL_MAX and 1 or 0)
  end
end

local operations = {}

function operations.create()
  if not call('ZSCORE', root .. 'queues', name) or not call('HGET', group, 'sent') then
    allow_writes_when_full()
    create()
  end
end

function operations.delete()
  call('ZREM', root .. 'queues', name)
  for _, suffix in ipairs(SUFFIXES) do
    call('UNLINK', group .. suffix)
  end
end

function operations.groups()
  return call('ZRANGE', root .. 'queues', 0, -1)
end

-- QUEUE, then the metadata and body of each message. Returns the number of duplicates.
function operations.send()
  local names = groups_of(name)
  local is_new, is_stored, duplicates = #names == 0, {}, (#ARGV - 2) / 2
  for _, found in ipairs(is_new and { name .. '/default' } or names) do
    name, group = found, root .. 'q:' .. found
    if is_new then
      create()
    end
    store(is_stored)
  end
  for _ in pairs(is_stored) do
    duplicates = duplicates - 1
  end
  return duplicates
end

-- GROUP LIMIT LEASE ATTEMPTS_MAX REASON INTERVAL BURST CONSUMER [RUNNING_MAX]. Returns the token,
-- the position, attempt, metadata and body of each message, the messages that have died, and the
-- consumer's rank in the line, or -1 if the claim is too early. Without messages, the first value
-- is the microseconds until the next turn, or until a delay or a lease ends.
function operations.claim()
  local interval, positions, ready_at, buried = tonumber(ARGV[7]), {}, {}, {}
  local turns, turn = admit(interval, tonumber(ARGV[8]))
  if turns == 0 then
    call('ZREM', group .. ':idle', ARGV[9])
    return { turn - now, {}, {}, -1 }
  end
  local limit = math.min(tonumber(ARGV[3]), turns)
  if ARGV[10] then
    limit = math.min(limit, ARGV[10] - count_later(':leased'))
  end
  if limit > 0 and not call('HGET', group, 'paused') then
    positions, ready_at = due_messages(limit, tonumber(ARGV[5]), ARGV[6], buried)
  end
  if #positions == 0 then
    forget_expired()
    local rank = join_line(ARGV[9])
    local watched = { ':leased', rank < FRONT and ':waiting' or nil }
    return { next_due(watched, '(' .. text(now)) or 2 ^ 50, {}, buried, rank }
  elseif turn then
    call('HSET', group, 'last_turn', text(turn + (#positions - 1) * interval))
  end
  bulk('ZREM', ':waiting', positions)
  leave_line(ARGV[9])
  local token, lease_end = next_number(), text(now + ARGV[4])
  local earlier, prefix = bulk('HMGET', ':claims', positions), text(token) .. ' '
  local leased, claims, messages = {}, {}, {}
  read(positions, function(index, meta, body)
    local position, attempt, ready = positions[index], 1, ready_at[index]
    if earlier[index] then
      local _, attempts, before = parse(earlier[index])
      attempt, ready = attempts + 1, ready or before
    end
    leased[2 * index - 1], leased[2 * index] = lease_end, position
    claims[2 * index - 1], claims[2 * index] = position, prefix .. attempt .. ' ' .. ready
    messages[4 * index - 3], messages[4 * index - 2] = tonumber(position), attempt
    messages[4 * index - 1], messages[4 * index] = meta, body
  end)
  bulk('ZADD', ':leased', leased)
  bulk('HSET', ':claims', claims)
  return { token, messages, buried, 0 }
end

-- GROUP CONSUMER. One that is not in the line has been called.
function operations.step_aside()
  if call('ZREM', group .. ':idle', ARGV[3]) == 0 then
    call_idle(1)
  end
  leave_line(ARGV[3])
end

-- GROUP LEASE, then the position and token of each delivery. Returns a `1` or `0` for each.
function operations.renew()
  local positions, attempts = current(4, 2)
  local is_held, lease_end = {}, text(now + ARGV[3])
  for index, position in ipairs(positions) do
    is_held[index] = attempts[index] and '1' or '0'
    if attempts[index] then
      call('ZADD', group .. ':leased', lease_end, position)
    end
  end
  return table.concat(is_held)
end

-- GROUP RETENTION, then the position, token, outcome and result of each delivery. An outcome is `+`
-- (done), `-REASON` (dead), `<` (release) or the delay of a retry. A result starts with `=`.
function operations.settle(is_postponed, is_limited)
  local positions, attempts, ready_at = current(4, 4)
  local ids, keys = names_of(positions)
  local is_stored, ended, finished, dropped, unnamed, done = {}, {}, {}, {}, {}, 0
  local generated, has_keys = {}, false
  for index, position in ipairs(positions) do
    is_stored[index] = attempts[index] and '1' or '0'
    ended[#ended + 1] = attempts[index] and position or nil
  end
  bulk('ZREM', ':leased', ended)
  for index, count in pairs(attempts) do
    local position, outcome, result = positions[index], ARGV[4 * index + 2], ARGV[4 * index + 3]
    result = result ~= '' and string.sub(result, 2)
    if outcome == '+' or string.byte(outcome) == string.byte('-') then
      finished[#finished + 1] = position
      has_keys = has_keys or (keys[index] or '') ~= ''
      unblock_next(keys[index])
      if result or outcome ~= '+' then
        record(position, count, outcome, result)
      else
        dropped[#dropped + 1] = position
      end
    else
      local ready = outcome == '<' and ready_at[index] or text(now + outcome)
      count = (is_postponed or outcome == '<') and count - 1 or count
      call('HSET', group .. ':claims', position, '0 ' .. count .. ' ' .. ready)
      call('ZADD', group .. ':waiting', ready, position)
    end
    if outcome == '+' then
      done = done + 1
      if not result and string.find(ids[index] or '', GENERATED) then
        generated[#generated + 1], unnamed[#unnamed + 1] = ids[index], position
      elseif result or (ids[index] or '') ~= '' then
        call('ZADD', group .. ':retained', text(now + ARGV[3]), position)
      elseif keys[index] then
        unnamed[#unnamed + 1] = position
      end
    end
  end
  bulk('HDEL', ':claims', finished)
  bulk('HDEL', ':names', unnamed)
  bulk('HDEL', ':ids', generated)
  drop_messages(dropped)
  add('done', done)
  if is_limited or has_keys then
    announce(#ended)
  elseif #finished < #ended then
    announce(#ended - #finished)
  end
  return table.concat(is_stored)
end

-- Like `settle`, but always wakes consumers, which may be waiting because of RUNNING_MAX.
function operations.settle_and_announce()
  return operations.settle(false, true)
end

-- Like `settle_and_announce`, but a retry costs no attempt.
function operations.postpone()
  return operations.settle(true, true)
end

-- GROUP, then the position and token of each delivery. Returns a `1` or `0` for each.
function operations.expire()
  local positions, attempts = current(3, 2)
  local is_held, count = {}, 0
  for index, position in ipairs(positions) do
    is_held[index] = attempts[index] and remove(position, ':leased') or 0
    count = count + is_held[index]
  end
  add('expired', count)
  return table.concat(is_held)
end

-- GROUP, then the position, token and record of each delivery.
function operations.record_attempts()
  local positions, attempts = current(3, 3)
  for index in pairs(attempts) do
    call('HSET', group .. ':outcomes', positions[index] .. 'a', ARGV[3 * index + 2])
  end
end

-- GROUP ID.
function operations.is_unfinished()
  local position = call('HGET', group .. ':ids', ARGV[3])
  for _, suffix in ipairs(position and { ':blocked', ':waiting', ':leased' } or {}) do
    if call('ZSCORE', group .. suffix, position) then
      return 1
    end
  end
  return 0
end

-- GROUP. Returns sent, done, purged, duplicates, leased, delayed, dead and the age of the oldest.
function operations.counts()
  local totals = call('HMGET', group, 'sent', 'done', 'purged', 'duplicates')
  if not totals[1] then
    return {}
  end
  return { tonumber(totals[1]), tonumber(totals[2]) or 0, tonumber(totals[3]) or 0,
    tonumber(totals[4]) or 0, count_later(':leased'),
    count_later(':waiting') + count_later(':blocked'), call('ZCARD', group .. ':dead'),
    -(next_due({ ':leased', ':waiting', ':blocked' }, 0) or 1) }
end

-- GROUP INDEX AFTER LIMIT. Returns the cursor, metadata, body, outcome and result of each message.
function operations.list()
  forget_expired()
  local found = call('ZRANGEBYSCORE', group .. ARGV[3], '(' .. ARGV[4], '+inf', 'WITHSCORES',
    'LIMIT', 0, ARGV[5])
  local records, bytes = {}, 0
  for index = 1, #found, 2 do
    local position = found[index]
    local fields = call('XRANGE', group .. ':stream', position, position)[1][2]
    local result = call('HGET', group .. ':results', position)
    bytes = bytes + #fields[2] + #fields[4] + #(result or '')
    if bytes > BATCH_BYTES and index > 1 then
      break
    end
    local outcome = call('HGET', group .. ':outcomes', position)
    records[#records + 1] = { tonumber(found[index + 1]), fields[2], fields[4], outcome, result }
  end
  return records
end

-- GROUP AFTER [ID]. Returns the number of replayed messages, and the position to continue after.
function operations.replay()
  local first, last = '(' .. ARGV[3], '+inf'
  if ARGV[4] then
    first = call('HGET', group .. ':ids', ARGV[4]) or 0
    last = first
  end
  local dead = call('ZRANGEBYSCORE', group .. ':dead', first, last, 'LIMIT', 0, BATCH)
  local _, keys = names_of(dead)
  drop_outcomes(dead)
  for index, position in ipairs(dead) do
    if not block(position, keys[index], text(now)) then
      call('ZADD', group .. ':waiting', text(now), position)
    end
  end
  announce()
  return { #dead, tonumber(dead[#dead]) or 0 }
end

-- GROUP, then the indexes to empty. Returns the number of purged messages, at most BATCH. Blocked
-- messages go first, so that none is left behind a purged one.
function operations.purge()
  local count = 0
  for index = 3, #ARGV do
    local suffix = ARGV[index]
    local positions = count < BATCH and call('ZRANGE', group .. suffix, 0, BATCH - count - 1) or {}
    bulk('ZREM', suffix, positions)
    for at, key in pairs(suffix ~= ':dead' and select(2, names_of(positions)) or {}) do
      if suffix == ':blocked' then
        call('ZREM', group .. ':behind', key .. '\n' .. positions[at])
      else
        free_key(key)
      end
    end
    erase(positions)
    count = count + #positions
  end
  return count
end

-- GROUP ID. Returns the number of deleted messages.
function operations.cancel()
  local position = call('HGET', group .. ':ids', ARGV[3])
  for _, suffix in ipairs(position and { ':blocked', ':waiting', ':leased', ':dead' } or {}) do
    if remove(position, suffix) == 1 then
      return 1
    end
  end
  return 0
end

-- QUEUE RETENTION, then the ID and the slack of each message, which is -1 without a longest delay.
-- Returns the number of deleted messages, at most BATCH.
function operations.replace()
  local count = 0
  for _, found in ipairs(groups_of(name)) do
    name, group = found, root .. 'q:' .. found
    for index = 4, #ARGV, 2 do
      count = count + replace_by(ARGV[index], tonumber(ARGV[index + 1]), ARGV[3], BATCH - count)
    end
  end
  return count
end

-- GROUP, then positions. Returns the number of deleted messages.
function operations.discard()
  local count = 0
  for index = 3, #ARGV do
    count = count + remove(member(ARGV[index]), ':dead')
  end
  add('discarded', count)
  return count
end

local STAGES = { ready = { ':blocked', ':waiting', ':leased' },
  delayed = { ':blocked', ':waiting' }, leased = { ':leased' }, dead = { ':dead' } }

-- Returns the score, position and index of the first messages of a stage after a cursor.
local function first_after(stage, since, after, limit)
  local found, last = {}, stage == 'ready' and text(now) or '+inf'
  if stage == 'dead' then
    since = after
  elseif stage ~= 'ready' and since <= now then
    since, after = now + 1, 0
  end
  for _, suffix in ipairs(STAGES[stage]) do
    local count = limit + call('ZCOUNT', group .. suffix, text(since), text(since))
    local listed =
      call('ZRANGEBYSCORE', group .. suffix, text(since), last, 'WITHSCORES', 'LIMIT', 0, count)
    for index = 1, #listed, 2 do
      local position, score = listed[index], tonumber(listed[index + 1])
      if score > since or tonumber(position) > after then
        found[#found + 1] = { score, position, suffix }
      end
    end
  end
  table.sort(found, function(one, other)
    return one[1] < other[1] or one[1] == other[1] and one[2] < other[2]
  end)
  return { unpack(found, 1, math.min(limit, #found)) }
end

-- Returns the score, position, time since 1970, attempts, metadata and body of a message, whether
-- it is blocked, its outcome, and the record of its attempt.
local function describe(score, position, suffix)
  local fields = call('XRANGE', group .. ':stream', position, position)[1][2]
  local _, attempts = parse(call('HGET', group .. ':claims', position))
  local outcome = call('HGET', group .. ':outcomes', position)
  local time = score
  if suffix == ':dead' then
    time = tonumber(call('HGET', group .. ':outcomes', position .. 't'))
  end
  return { score, tonumber(position), time and time - back or false,
    tonumber(attempts) or 0, fields[2], fields[4], suffix == ':blocked' and 1 or 0, outcome,
    call('HGET', group .. ':outcomes', position .. 'a') or '' }
end

-- Describes as many messages as fit into a response.
local function describe_all(found)
  local peeked, bytes = {}, 0
  for _, it in ipairs(found) do
    local message = describe(unpack(it))
    bytes = bytes + #message[5] + #message[6]
    if bytes > BATCH_BYTES then
      break
    end
    peeked[#peeked + 1] = message
  end
  return peeked
end

-- GROUP STAGE TIME POSITION LIMIT.
function operations.peek()
  return describe_all(first_after(ARGV[3], ARGV[4] + 0, ARGV[5] + 0, ARGV[6] + 0))
end

-- GROUP LIMIT. A scheduled message has no claim, so this visits none.
function operations.retries()
  local found, claims = {}, call('HSCAN', group .. ':claims', 0, 'COUNT', 5 * BATCH)[2]
  for index = 1, #claims, 2 do
    local token, attempts = parse(claims[index + 1])
    if token == '0' and attempts ~= '0' and #found < tonumber(ARGV[3]) then
      local score = tonumber(call('ZSCORE', group .. ':waiting', claims[index])) or 0
      found[#found + 1] = score > now and { score, claims[index], ':waiting' } or nil
    end
  end
  return describe_all(found)
end

-- GROUP ID. Returns the stage and the description of a message, or `done`, or `unknown`.
function operations.find()
  local position = call('HGET', group .. ':ids', ARGV[3])
  for _, stage in ipairs(position and { 'delayed', 'leased', 'dead' } or {}) do
    for _, suffix in ipairs(STAGES[stage]) do
      local score = tonumber(call('ZSCORE', group .. suffix, position))
      if score then
        local is_ready = stage ~= 'dead' and score <= now
        return { is_ready and 'ready' or stage, describe(score, position, suffix) }
      end
    end
  end
  return { position and 'done' or 'unknown', false }
end

-- GROUP, then the score and position of each message. Returns how many are ready now.
function operations.hasten()
  local count = 0
  for index = 3, #ARGV, 2 do
    local score, position = tonumber(ARGV[index]), member(ARGV[index + 1])
    if tonumber(call('ZSCORE', group .. ':waiting', position)) == score then
      call('ZADD', group .. ':waiting', text(math.min(score, now)), position)
      count = count + 1
    end
  end
  announce()
  return count
end

-- GROUP CURSOR. Returns the number of retries that are ready now, and the next cursor.
function operations.hasten_retries()
  local cursor, claims = unpack(call('HSCAN', group .. ':claims', ARGV[3], 'COUNT', BATCH))
  local count = 0
  for index = 1, #claims, 2 do
    local position, token, attempts = claims[index], parse(claims[index + 1])
    local score = token == '0' and tonumber(call('ZSCORE', group .. ':waiting', position)) or 0
    if score > now and (attempts ~= '0' or call('HGET', group .. ':outcomes', position .. 'a')) then
      call('ZADD', group .. ':waiting', text(now), position)
      count = count + 1
    end
  end
  announce()
  return { count, cursor }
end

-- GROUP. Returns the totals, the pause, the policy, and the microseconds of a timed pause.
function operations.status()
  local paused, policy, ends = unpack(call('HMGET', group, 'paused', 'policy', 'paused_until'))
  return { call('HMGET', group, 'sent', 'done', 'expired', 'replaced', 'discarded'), paused, policy,
    math.max(0, (tonumber(ends) or 0) - now) }
end

-- GROUP MICROSECONDS. Returns whether the group exists.
function operations.pause_for()
  local sent, paused_until = unpack(call('HMGET', group, 'sent', 'paused_until'))
  if not sent then
    return 0
  end
  local ends = ARGV[3] == '0' and 0 or math.max(tonumber(paused_until) or 0, now + ARGV[3])
  call('HSET', group, 'paused_until', text(ends))
  return 1
end

-- GROUP FIELD [VALUE]. Sets or deletes the field, and returns whether the group exists.
function operations.configure()
  if not call('HGET', group, 'sent') then
    return 0
  elseif ARGV[4] then
    call('HSET', group, ARGV[3], ARGV[4])
  else
    call('HDEL', group, ARGV[3])
  end
  announce()
  return 1
end

-- The remaining operations are for a cluster. See `directory.rs`.

-- Like `send`, but returns nothing instead of creating the queue.
function operations.send_to_existing()
  return call('EXISTS', root .. 'queues') == 1 and operations.send()
end

-- Returns whether the queue has no group. If so, deletes its counter, unless that is ahead of the
-- clock.
function operations.tidy()
  local is_unused = call('EXISTS', root .. 'queues') == 0
  if is_unused and call('EXISTS', root .. 'back') == 0 then
    call('DEL', root .. 'last')
  end
  return is_unused and 1 or 0
end

function operations.enlist()
  call('SADD', root .. 'directory', name)
end

function operations.delist()
  call('SREM', root .. 'directory', name)
end

function operations.directory()
  return call('SMEMBERS', root .. 'directory')
end

-- Everything but sending works on a full server.
local CHANGES = ' claim renew settle settle_and_announce postpone record_attempts replay purge \
 cancel hasten hasten_retries replace discard expire configure pause_for enlist '
if CHANGES:find(' ' .. ARGV[1] .. ' ', 1, true) then
  allow_writes_when_full()
end
return respond(operations[ARGV[1]]())
