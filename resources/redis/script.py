"""The Lua script that checks the fence and applies a batch atomically, and its argument and reply formats.

Tokens and indexes are compared as fixed-width decimal strings, because Lua numbers are exact only up to 2^53.
"""

from typing import Any

import msgpack

from ...base.token import FencingToken

REFUSALS_KEPT = 10_000
NUMBER_WIDTH = 20
"""The most decimal digits that a 64-bit number can have."""

KEYS = ("fence", "operations", "lanes", "claims", "refusals", "accepted", "applied")
"""The ledger's Redis keys. ``operations`` is a hash of records by operation id.

With ``forget_after``, ``applied`` orders those ids by time, so that old records can be deleted.
"""


KEY_PREFIX = b"fencepost:"
"""Effects may not use keys with this prefix."""


def key_prefix(name: str) -> str:
    """The prefix of a resource's ledger keys. Its hash tag, in braces, puts all of them into one hash slot."""
    return f"fencepost:{{{name}}}:"


def number(value: int) -> str:
    return f"{value:0{NUMBER_WIDTH}d}"


def token_text(token: FencingToken) -> str:
    return number(token.incarnation) + number(token.term)


def token_of(text: bytes) -> FencingToken:
    return FencingToken(int(text[:NUMBER_WIDTH]), int(text[NUMBER_WIDTH:]))


def pack(value: Any) -> bytes:
    """Encode a value for the script as MessagePack. Lua's ``cmsgpack`` does not distinguish strings from bytes."""
    return bytes(msgpack.packb(value, use_bin_type=False))


def unpack(data: bytes) -> Any:
    return msgpack.unpackb(data, raw=True, strict_map_key=False)


APPLIED, REPLAYED, REUSED, SUPERSEDED, FAILED, WAITS, BEHIND = (b"A", b"R", b"U", b"S", b"F", b"W", b"B")
DOUBTFUL = b"D"
"""The status codes that the script uses for each attempt."""

PASSED, STALE, DUPLICATE, FOREIGN, FORGOTTEN = (b"PASSED", b"STALE", b"DUPLICATE", b"FOREIGN", b"FORGOTTEN")
"""The status of a batch. Nothing was applied unless it is PASSED."""

READS = (
    *("GET", "STRLEN", "EXISTS", "TYPE", "TTL", "PTTL", "HGET", "HMGET", "HGETALL", "HLEN", "HEXISTS"),
    *("LLEN", "LRANGE", "LINDEX", "SCARD", "SISMEMBER", "SMEMBERS", "ZSCORE", "ZRANK", "ZCARD", "XLEN"),
)
_HASH_WRITES = ("HSET", "HSETNX", "HINCRBY", "HINCRBYFLOAT")


def undo_commands(command: str) -> tuple[str, ...]:
    """The Redis commands that the script needs in order to undo ``command``.

    Each comes with sample arguments that are harmless on a missing key.
    """
    if command in READS:
        return ()
    if command in _HASH_WRITES:
        return ("TYPE", "DEL", "HDEL field")
    if command in ("RPUSH", "LPUSH"):
        return ("TYPE", "DEL", "LLEN", "LTRIM 0 -1")
    return ("TYPE", "DEL", "DUMP", "PTTL", "RESTORE 0 invalid")


_CONSTANTS = f"""
local REFUSALS_KEPT = {REFUSALS_KEPT}
local READ = {{{", ".join(f"{name} = true" for name in READS)}}}
local HASH = {{{", ".join(f"{name} = true" for name in _HASH_WRITES)}}}
"""

_STEP = """
local fence, operations, lanes, claims, refusals, accepted, applied = unpack(KEYS)
local cluster, token, holder, now, claimed, forget_before = unpack(ARGV)
local attempts = ARGV[7] ~= '' and cmsgpack.unpack(ARGV[7]) or nil
local RESULT_BYTES_MAX = 65536

-- 1. Check the cluster and the fence first, so that a deposed leader always learns that it is deposed.
local stored = redis.call('HMGET', fence, 'cluster', 'token', 'holder', 'partial')
local function answer(code, outcomes)
  -- A replica can join at any time, and lowers the guarantee.
  local replication = redis.pcall('INFO', 'replication')
  if type(replication) ~= 'string' then replication = '' end
  return {code, stored[1] or '', stored[2] or '', stored[3] or '', outcomes or {}, replication}
end
local function refuse(code, reason)
  local ids = {}
  for place, attempt in ipairs(attempts or {}) do ids[place] = attempt[1] end
  redis.call('RPUSH', refusals, cmsgpack.pack({now, token, holder, stored[2], stored[3], ids, reason}))
  redis.call('LTRIM', refusals, -REFUSALS_KEPT, -1)
  return answer(code)
end
if stored[1] and stored[1] ~= cluster then return answer('FOREIGN') end
if attempts and claimed ~= '' and (not stored[2] or stored[2] < claimed) then return answer('FORGOTTEN') end
if stored[2] and token < stored[2] then return refuse('STALE', 'STALE_LEADER') end
if stored[2] == token and stored[3] ~= holder then return refuse('DUPLICATE', 'DUPLICATE_GENERATION') end

-- 2. Raise the fence. A full server refuses this first write, and so never fails between an effect and its record.
local sequence = redis.call('INCRBY', accepted, 0)
if not stored[2] or token > stored[2] then
  redis.call('HSET', fence, 'cluster', cluster, 'token', token, 'holder', holder)
  redis.call('RPUSH', claims, cmsgpack.pack({token, holder, sequence, now}))
end
if not attempts then return answer('PASSED') end

-- These writes change nothing. They make a user who may not write the ledger fail before the effect, not after it.
redis.call('HSET', fence, 'cluster', cluster)
if forget_before ~= '' then
  redis.call('ZADD', applied, 'XX', 0, '')
  for _, id in ipairs(redis.call('ZRANGEBYSCORE', applied, '-inf', forget_before, 'LIMIT', 0, 256)) do
    redis.call('HDEL', operations, id)
    redis.call('ZREM', applied, id)
  end
end

-- 3. Redis does not roll back, so an effect of several commands saves what it changes and undoes it after a failure.
-- A copy holds all that a key of these types has. That of another need not, as with the rules of a time series.
local COPIED = {string = true, hash = true, list = true, set = true, zset = true, stream = true}

-- When each of the fields expires, or nil if the server does not tell. A server without the command has no such expiry.
local function expiries(key, fields)
  local times = redis.pcall('HPEXPIRETIME', key, 'FIELDS', #fields, unpack(fields))
  if not times.err then return times end
  return string.find(times.err, 'Unknown .*command') and {} or nil
end

-- Returns the function that undoes the command, or nil if it is not known how to.
local function note(words)
  local name, key = words[1], words[2]
  if READ[name] then return function() end end
  local kind = redis.call('TYPE', key).ok
  if kind == 'none' then return function() redis.call('DEL', key) end end
  if not COPIED[kind] then return nil end
  if HASH[name] and kind == 'hash' and #words > 2 then
    local fields = {}
    for place = 3, #words, 2 do fields[#fields + 1] = words[place] end
    local before, times = redis.call('HMGET', key, unpack(fields)), expiries(key, fields)
    if times then
      return function()
        for place, field in ipairs(fields) do
          if before[place] then redis.call('HSET', key, field, before[place]) else redis.call('HDEL', key, field) end
          if (times[place] or 0) > 0 then redis.call('HPEXPIREAT', key, times[place], 'FIELDS', 1, field) end
        end
      end
    end
  end
  if (name == 'RPUSH' or name == 'LPUSH') and kind == 'list' then
    local length = redis.call('LLEN', key)
    return function()
      if name == 'RPUSH' then redis.call('LTRIM', key, 0, length - 1) else redis.call('LTRIM', key, -length, -1) end
    end
  end
  local was = redis.call('DUMP', key)
  local left = redis.call('PTTL', key)
  return function()
    redis.call('RESTORE', key, left < 0 and 0 or math.max(left, 1), was, 'REPLACE')
  end
end

local function plain(reply)
  if type(reply) ~= 'table' then return reply end
  if reply.ok then return reply.ok end
  local copy = {}
  for place, each in ipairs(reply) do copy[place] = plain(each) end
  return copy
end

local SERVER = {OOM = true, MISCONF = true, READONLY = true, NOREPLICAS = true, NOPERM = true, MASTERDOWN = true}
-- In a script an ACL denial is a plain ERR, in words that changed with Redis 7.2.
local function is_about_server(error)
  return SERVER[string.match(error, '^(%u+) ')] or string.find(error, 'The user executing the script', 1, true)
    or string.find(error, 'ACL failure in script', 1, true)
end

-- Lua has rounded an integer reply beyond 2^53, so a counter is read again as a string.
local COUNTER = {INCR = true, INCRBY = true, DECR = true, DECRBY = true}
local function digits_of(words)
  if words[1] == 'HINCRBY' then return redis.pcall('HGET', words[2], words[3]) end
  return COUNTER[words[1]] and redis.pcall('GET', words[2])
end

local function run(commands)
  local replies, undo, exact = {}, {}, true
  for place, words in ipairs(commands) do
    local reply
    if place < #commands then
      local noted, back = pcall(note, words)
      undo[place] = noted and back
      if noted and not back then
        reply = {err = 'step ' .. place .. ' could not be undone, because of the type of its key; make it the last'}
      end
    end
    reply = reply or redis.pcall(unpack(words))
    if type(reply) == 'table' and reply.err then
      for back = place - 1, 1, -1 do
        if not (undo[back] and pcall(undo[back])) then
          return nil, 'D', 'partly applied: step ' .. place .. ' failed, and the server refused to undo the first '
            .. back .. ' (check its ACL): ' .. reply.err
        end
      end
      return nil, (is_about_server(reply.err) and 'W' or 'F'), reply.err
    end
    replies[place] = plain(reply)
    if type(reply) == 'number' and math.abs(reply) >= 2 ^ 53 then
      replies[place] = {integer = digits_of(words)}
      exact = exact and type(replies[place].integer) == 'string'
    end
  end
  local result = cmsgpack.pack(replies)
  -- The effect has succeeded even if its result is too large or inexact to keep.
  return exact and #result <= RESULT_BYTES_MAX and result or ''
end

-- 4. For each attempt in order: deduplicate, check the lane, apply the effect and record it.
local outcomes, blocked, any_partial = {}, {}, stored[4]
for place, attempt in ipairs(attempts) do
  local id, digest, effect, lane, index, try, commands, status, error = unpack(attempt, 1, 9)
  local outcome
  if lane ~= '' and blocked[lane] then
    outcome = {'B', ''}
  else
    local known = redis.call('HGET', operations, id)
    local reached = lane ~= '' and redis.call('HGET', lanes, lane)
    local partial = any_partial and redis.call('HGET', fence, 'partial:' .. id)
    local here = string.sub(token, 1, 20) .. index
    if known then
      known = cmsgpack.unpack(known)
      outcome = known[2] == digest and {'R', known[10]} or {'U', ''}
    elseif partial then
      outcome = {'D', partial}
    elseif status == 'D' then
      outcome = {status, error}
    elseif reached and here <= reached then
      outcome = {'S', reached}
    elseif status ~= '' then
      outcome = {status, error}
    else
      local result, code, why = run(commands)
      if code then
        outcome = {code, why}
        if code == 'D' then
          -- Record the partial effect, so that its steps are not repeated if this answer is lost.
          redis.call('HSET', fence, 'partial', 1, 'partial:' .. id, why)
          any_partial = true
        end
      else
        sequence = redis.call('INCRBY', accepted, 1)
        redis.call('HSET', operations, id, cmsgpack.pack(
          {sequence, digest, effect, lane, index, token, holder, try, now, result}))
        if forget_before ~= '' then redis.call('ZADD', applied, string.sub(now, 1, -7), id) end
        if lane ~= '' then redis.call('HSET', lanes, lane, here) end
        outcome = {'A', result}
      end
    end
  end
  if lane ~= '' and outcome[1] ~= 'A' and outcome[1] ~= 'R' then blocked[lane] = true end
  outcomes[place] = outcome
end
return answer('PASSED', outcomes)
"""

SCRIPT = _CONSTANTS + _STEP

RELEASE = """
local fence, claims = KEYS[1], KEYS[4]
local cluster, token, holder, now, owner = unpack(ARGV)
local stored = redis.call('HMGET', fence, 'cluster', 'token', 'holder')
if stored[1] == owner and owner ~= cluster then
  -- A write that changes nothing: if it is refused, the ledger is not left without an owner.
  redis.call('HSET', fence, 'cluster', owner)
  redis.call('DEL', unpack(KEYS))
  redis.call('HSET', fence, 'cluster', cluster, 'token', token, 'holder', holder)
  redis.call('RPUSH', claims, cmsgpack.pack({token, holder, 0, now}))
end
return {stored[1] or '', stored[2] or '', stored[3] or ''}
"""
"""Replaces the ledger of ``owner`` with an empty one of this cluster. Returns the fence as it was."""

QUERY = """
local stored = redis.call('HMGET', KEYS[1], 'cluster', 'token', 'holder', 'partial:' .. ARGV[1])
return {stored[1] or '', stored[2] or '', stored[3] or '', stored[4] or '', redis.call('HGET', KEYS[2], ARGV[1]) or ''}
"""
"""Atomically reads the fence, whether a command is partly applied, and its record."""

RECORD_DIGEST, RECORD_RESULT = 1, 9
"""Field positions in a command's record."""
