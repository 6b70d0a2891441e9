-- The start of both scripts: the key prefix, the clock, tokens and wakeups.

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
-- poll.
local function tell(channel, message)
  redis.pcall('PUBLISH', root .. channel, message or '')
end
