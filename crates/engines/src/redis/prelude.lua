-- The start of both scripts: the key prefix, the clock, tokens and wakeups.
--
-- KEYS[1] names the cluster slot of all keys, and never exists itself. A node that is giving the
-- slot away therefore refuses the whole script, which would otherwise see only some of its keys.

local root = KEYS[1] .. ':'
local call = redis.call

-- Formats an integer without an exponent. All numbers are below 2^53, so Lua keeps them exact.
local function text(number)
  return string.format('%.0f', number)
end

-- Returns the server's time in microseconds, corrected for backward steps. Without that, setting
-- the clock back by an hour would extend every lease by an hour.
local last, back = unpack(call('MGET', root .. 'last', root .. 'back'))
last, back = tonumber(last or 0), tonumber(back or 0)
local time = call('TIME')
local now = time[1] * 1000000 + time[2] + back
if now < last then
  call('SET', root .. 'back', text(back + last - now))
  now = last
end

-- Returns a number greater than all earlier ones. It is based on the time, so this also holds after
-- the server has lost its data.
local function next_number()
  last = math.max(last + 1, now)
  call('SET', root .. 'last', text(last))
  return last
end

-- Wakes the subscribers. Ignores errors, which would leave the operation half done; waiters also
-- poll. Returns their number, or the error.
local function tell(channel, message)
  return redis.pcall('PUBLISH', root .. channel, message or '')
end

-- A server whose memory is full refuses a write that allocates, unless the script has already
-- written. This no-op write precedes each change that brings no new data.
local function allow_writes_when_full()
  call('DEL', root .. 'nothing')
end

-- Ends a script. The client defines GUARD before this file: `primary` makes a server that was
-- demoted refuse even a read. `replicas` also gives each call a write for WAIT to confirm, so that
-- no response rests on an earlier write that the replicas lack.
local function respond(result)
  if GUARD ~= 'none' then
    call('DEL', root .. 'nothing')
  end
  if GUARD == 'replicas' then
    call('SET', root .. 'nothing', '')
    call('DEL', root .. 'nothing')
  end
  return result
end
