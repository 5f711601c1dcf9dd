-- A key holds the elements "number:first:value:padding" from first to the highest number.
local call = redis.call
local TYPES = {
  hash = {all = {'HKEYS'}, add = 'HSET', remove = 'HDEL'},
  set = {all = {'SMEMBERS'}, add = 'SADD', remove = 'SREM'},
  zset = {all = {'ZRANGE', 0, -1}, add = 'ZADD', remove = 'ZREM', is_ordered = true},
  list = {all = {'LRANGE', 0, -1}, add = 'RPUSH', remove = 'LPOP', is_ordered = true},
  stream = {all = {'XRANGE', '-', '+'}, remove = 'XDEL', is_ordered = true},
  -- A ring of elements of equal width, each written by a patch.
  string = {},
}
local TYPE_NAMES = {'hash', 'set', 'zset', 'list', 'stream', 'string'}
local PREFIX_LEN = 40
-- Window length and padding: packed, promoted as it grows, and sent in chunks.
local SIZES = {{2, 0}, {4, 600}, {6, 3000}}

local function elements(key, kind, padding)
  if kind ~= TYPES.string then return kind and call(kind.all[1], key, unpack(kind.all, 2)) or {} end
  local all, ring = {}, call('GET', key)
  for at = 1, #ring, PREFIX_LEN + padding do all[#all + 1] = ring:sub(at, at + PREFIX_LEN) end
  return all
end

-- Delivers the new entries and acknowledges the earlier ones. Exactly the former are then pending.
local function consume(key, consumer)
  if #call('XINFO', 'GROUPS', key) == 0 then call('XGROUP', 'CREATE', key, 'g', 0) end
  local earlier = call('XPENDING', key, 'g', '-', '+', 100)
  local new = call('XREADGROUP', 'GROUP', 'g', consumer, 'STREAMS', key, '>')[1][2]
  for _, pending in ipairs(earlier) do call('XACK', key, 'g', pending[1]) end
  assert(#call('XPENDING', key, 'g', '-', '+', 100, consumer) == #new, 'delivered twice')
end

local function load(key)
  local id = tonumber(key:match('%d+$'))
  local kind, size = TYPES[call('TYPE', key).ok], SIZES[id % 3 + 1]
  local names, first, last, value = {}, 1, 0, false
  for _, name in ipairs(elements(key, kind, size[2])) do
    if kind == TYPES.stream then name = name[2][2] end
    local number, from, text = name:match('^(%d+):(%d+):(%d+):')
    number = tonumber(number)
    assert(not names[number] and (number > last or not kind.is_ordered), 'repeated or misplaced')
    names[number] = kind == TYPES.stream and number or name
    if number > last then first, last, value = tonumber(from), number, text end
  end
  for number = first, last do assert(names[number], 'missing element') end
  return value, names, last, kind, size[1], size[2]
end

local function set(key, value)
  local _, names, last, kind, len, padding = load(key)
  kind = kind or TYPES[TYPE_NAMES[math.floor(value / 7 + key:byte(-1)) % #TYPE_NAMES + 1]]
  local top = last == 0 and value % len + 1 or last + 1
  local args = {}
  for number = last + 1, top do
    if kind.add == 'ZADD' then args[#args + 1] = number end
    args[#args + 1] = table.concat({number, math.max(1, top - len + 1), value, ('.'):rep(padding)}, ':')
    if kind.add == 'HSET' then args[#args + 1] = number end
  end
  if kind == TYPES.stream then
    for idx, name in ipairs(args) do call('XADD', key, 'MAXLEN', len + top % 2, last + idx, 'n', name) end
  elseif kind == TYPES.string then
    for idx, name in ipairs(args) do args[idx] = name .. ('.'):rep(PREFIX_LEN + padding - #name) end
    call('SETRANGE', key, last % len * (PREFIX_LEN + padding), table.concat(args))
  else
    call(kind.add, key, unpack(args))
  end
  if ARGV[2] == '0' then call('PERSIST', key) else call('PEXPIRE', key, ARGV[2]) end
  if kind.remove and names[top - len] then
    call(kind.remove, key, kind.remove == 'LPOP' and 1 or names[top - len])
  end
  if kind == TYPES.stream then consume(key, top % 3) end
end

local values = {}
for idx, key in ipairs(KEYS) do
  if ARGV[1] ~= 'set' then
    values[idx] = load(key)
  else
    set(key, ARGV[idx + 2])
  end
end
if ARGV[1] == 'get' then return values[1] end
return ARGV[1] == 'set' and {ok = 'OK'} or values
