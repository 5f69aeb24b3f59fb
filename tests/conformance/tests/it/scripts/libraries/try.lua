-- The start of each generated script. `try` runs one call, and adds its outcome to `results` as text.

local results, events = {}, {}
local nan, inf, negative_zero = tonumber('nan'), math.huge, tonumber('-0')

local function show(value, depth)
  local kind = type(value)
  if kind == 'number' then
    return value ~= value and 'nan' or string.format('%.17g', value)
  elseif kind == 'string' then
    return "'" .. value:gsub(': 0x%x+', ': address') .. "'"
  elseif kind == 'boolean' then
    return tostring(value)
  elseif kind ~= 'table' or depth > 3 then
    return kind
  end

  local members = {}
  for key, member in next, value do
    members[#members + 1] = show(key, depth + 1) .. '=' .. show(member, depth + 1)
  end
  table.sort(members)
  return '{' .. table.concat(members, ',') .. '}'
end

local function list(...)
  local shown = {}
  for at = 1, select('#', ...) do
    shown[at] = show(select(at, ...), 0)
  end
  return table.concat(shown, ' ')
end

local function outcome(ok, ...)
  return ok and list(...) or 'error'
end

local function try(call, ...)
  events = {}
  local before = list(...)
  local result = outcome(pcall(call, ...))

  local after = list(...)
  if result ~= 'error' then
    result = result .. table.concat(events) .. (after == before and '' or ' leaves ' .. after)
  end
  results[#results + 1] = result
end

-- A function that records its calls.
local function spy(name, result)
  return function(...)
    events[#events + 1] = ' ' .. name .. '(' .. list(...) .. ')'
    return result
  end
end

-- A metatable whose methods record their calls.
local function meta(names, result)
  local methods = {}
  for name in names:gmatch('%S+') do
    methods['__' .. name] = spy(name, result)
  end
  return methods
end

local EVENTS = 'add sub mul div mod pow unm concat len eq lt le index newindex call tostring iter pairs ipairs namecall'
local all_true, all_false, only_lt = meta(EVENTS, 1), meta(EVENTS, false), meta('lt', true)

-- The first few steps of a loop.
local function steps(...)
  local seen = {}
  for a, b in ... do
    seen[#seen + 1] = list(a, b)
    if #seen == 6 then
      break
    end
  end
  return seen
end

-- The last bits of these results depend on the C library.
local function rounded(number)
  return number ~= number and 'nan' or string.format('%.12g', number)
end

-- Calls a function of a new cjson, whose settings do not outlast the call.
local function with_cjson(call)
  return call(cjson.new())
end

