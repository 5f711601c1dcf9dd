-- A key holds the elements "number:first:value:padding" from first to the highest number.
local call = redis.call
local TYPES = {
  {all = {'HKEYS'}, add = 'HSET', remove = 'HDEL'},
  {all = {'SMEMBERS'}, add = 'SADD', remove = 'SREM'},
  {all = {'ZRANGE', 0, -1}, add = 'ZADD', remove = 'ZREM', is_ordered = true},
  {all = {'LRANGE', 0, -1}, add = 'RPUSH', remove = 'LPOP', is_ordered = true},
}
-- Window length and padding: packed, promoted as it grows, and sent in chunks.
local SIZES = {{2, 0}, {4, 600}, {6, 3000}}

local function load(key)
  local id = tonumber(key:match('%d+$'))
  local kind, size = TYPES[(id + math.floor(id / 8)) % 4 + 1], SIZES[id % 3 + 1]
  local names, first, last, value = {}, 1, 0, false
  for _, name in ipairs(call(kind.all[1], key, unpack(kind.all, 2))) do
    local number, from, text = name:match('^(%d+):(%d+):(%d+):')
    number = tonumber(number)
    assert(not names[number] and (number > last or not kind.is_ordered), 'repeated or misplaced')
    names[number] = name
    if number > last then first, last, value = tonumber(from), number, text end
  end
  for number = first, last do assert(names[number], 'missing element') end
  return value, names, last, kind, size[1], size[2]
end

local function set(key, value)
  local _, names, last, kind, len, padding = load(key)
  local top = last == 0 and value % len + 1 or last + 1
  local args = {}
  for number = last + 1, top do
    if kind.add == 'ZADD' then args[#args + 1] = number end
    args[#args + 1] = table.concat({number, math.max(1, top - len + 1), value, ('.'):rep(padding)}, ':')
    if kind.add == 'HSET' then args[#args + 1] = number end
  end
  call(kind.add, key, unpack(args))
  if ARGV[2] == '0' then call('PERSIST', key) else call('PEXPIRE', key, ARGV[2]) end
  if names[top - len] then call(kind.remove, key, kind.remove == 'LPOP' and 1 or names[top - len]) end
end

local values = {}
for idx, key in ipairs(KEYS) do
  if ARGV[1] ~= 'set' then
    values[idx] = load(key)
  else
    -- Earlier writes stay when memory runs out.
    local is_done, why = pcall(set, key, ARGV[idx + 2])
    why = type(why) == 'table' and why.err or why
    if not is_done then return {err = (why:find('^OOM') or why:find('^TRYAGAIN')) and 'INDOUBT no memory' or why} end
  end
end
if ARGV[1] == 'get' then return values[1] end
return ARGV[1] == 'set' and {ok = 'OK'} or values
