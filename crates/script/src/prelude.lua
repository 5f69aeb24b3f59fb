-- The globals of scripts: Luau's own functions with their adapters, and native ones beside them.
--
-- Everything that scripts share is frozen here or by the caller: Luau refuses to change a frozen table, whichever
-- function tries. So a script leaves nothing for the next but the settings of cjson and the state of math.random, as
-- with the peers. The server holds those, not the interpreter.
--
-- Whatever catches an error rewords it as Lua 5.1 would have raised it.

local native = ...

assert(1 / 3 .. '' == '0.33333333333333', "Luau's texts of numbers are not those of Lua 5.1")
assert(#setmetatable({}, { __len = error }) == 0)

local error, type, tostring, select = error, type, tostring, select
local pairs, next, rawget, rawset = pairs, next, rawget, rawset
local getmetatable, setmetatable = getmetatable, setmetatable
local pcall, xpcall, resume = pcall, xpcall, coroutine.resume
local concat, freeze, isfrozen = table.concat, table.freeze, table.isfrozen
local sort = table.sort
local where, translate = native.where, native.translate

local function missing(_, name)
  error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
end

-- An error as a table with the text, and where it was raised.
local function described(err, source, line)
  err = translate(err)
  if type(err) ~= 'table' then
    err = { err = 'ERR ' .. tostring(err) }
  end
  if source and not isfrozen(err) then
    rawset(err, 'source', source)
    rawset(err, 'line', line)
  end
  return err
end

-- Describes the error that ends a script. Scripts cannot reach this function: it lifts the memory limit, so that
-- there is room for the description.
local function handler(err)
  native.lift_memory_limit()
  return described(err, where())
end

-- What Lua 5.1 has, without what Luau adds: a script that runs here runs on the peers.
local function only(library, names)
  local chosen = {}
  for name in names:gmatch('%S+') do
    chosen[name] = library[name] or error('Luau has no ' .. name)
  end
  return chosen
end

local base = only(_G, 'assert error gcinfo getmetatable ipairs next pairs rawequal rawget rawset select '
  .. 'setmetatable tonumber tostring type unpack')
base._VERSION = 'Lua 5.1'

local function caught(ok, ...)
  if ok then
    return ok, ...
  end
  return false, translate((...))
end

-- Scripts of old expect a text where a failed command raises a table: so the peers' pcall gives the
-- table's text.
local function told(ok, ...)
  if ok then
    return ok, ...
  end
  local err = translate((...))
  if type(err) == 'table' then
    local text = err.err
    if type(text) == 'string' or type(text) == 'number' then
      return false, text
    end
    return false, err, text
  end
  return false, err
end

function base.pcall(f, ...)
  return told(pcall(f, ...))
end

function base.xpcall(...)
  local f, on_error = ...
  if select('#', ...) < 2 then
    error("bad argument #2 to 'xpcall' (value expected)", 2)
  end

  return xpcall(f, function(err)
    return on_error(translate(err))
  end)
end

base.collectgarbage = native.collectgarbage
base.loadstring = native.compile

local function read_all(reader)
  local pieces = {}
  for piece in function() return reader() end do
    if piece == '' then
      break
    end
    if type(piece) ~= 'string' and type(piece) ~= 'number' then
      error('reader function must return a string')
    end
    pieces[#pieces + 1] = piece
  end
  return concat(pieces)
end

function base.load(reader, name)
  if type(reader) ~= 'function' then
    local got = reader == nil and 'no value' or type(reader)
    error("bad argument #1 to 'load' (function expected, got " .. got .. ')', 2)
  end

  local ok, text = caught(pcall(read_all, reader))
  if not ok then
    return nil, text
  end
  return native.compile(text, if name == nil then '=(load)' else name)
end

local lib_string = only(string, 'byte char find format gmatch gsub len lower match rep reverse sub upper')
lib_string.gfind = lib_string.gmatch

local lib_table = only(table, 'concat foreach foreachi getn insert maxn remove')

function lib_table.setn()
  error("'setn' is obsolete", 2)
end

-- Luau's sort has no safe points, so it gets no list of more bytes.
local SORT_BYTES_MAX = 2 ^ 24
local ITEM_BYTES = 64

local function is_heavy(list)
  local bytes = 0
  for _, item in next, list do
    bytes = bytes + ITEM_BYTES + (type(item) == 'string' and #item or 0)
    if bytes > SORT_BYTES_MAX then
      return true
    end
  end
  return false
end

-- Quicksort with the median of three. It makes the same comparisons as Lua 5.1, which decide the order of equal
-- elements, and whether an order function such as `a <= b` is an error.
local function quicksort(list, low, high, less)
  while low < high do
    if less(list[high], list[low]) then
      list[low], list[high] = list[high], list[low]
    end
    if high - low == 1 then
      return
    end

    local middle = (low + high) // 2
    if less(list[middle], list[low]) then
      list[middle], list[low] = list[low], list[middle]
    elseif less(list[high], list[middle]) then
      list[middle], list[high] = list[high], list[middle]
    end
    if high - low == 2 then
      return
    end

    local pivot = list[middle]
    local up, down = low, high - 1
    list[middle], list[down] = list[down], pivot
    while true do
      up += 1
      while less(list[up], pivot) do
        if up > high then
          error('invalid order function for sorting')
        end
        up += 1
      end

      down -= 1
      while less(pivot, list[down]) do
        if down < low then
          error('invalid order function for sorting')
        end
        down -= 1
      end

      if down < up then
        break
      end
      list[up], list[down] = list[down], list[up]
    end
    list[up], list[high - 1] = list[high - 1], list[up]

    -- Recursion into the smaller part keeps the stack low.
    if up - low < high - up then
      quicksort(list, low, up - 1, less)
      low = up + 1
    else
      quicksort(list, up + 1, high, less)
      high = up - 1
    end
  end
end

local function ascending(a, b)
  return a < b
end

function lib_table.sort(...)
  local list, less = ...
  if type(list) == 'table' then
    if type(less) == 'function' then
      return quicksort(list, 1, #list, less)
    end
    if less == nil and (type(rawget(list, 1)) == 'table' or is_heavy(list)) then
      return quicksort(list, 1, #list, ascending)
    end
  end

  -- Equal numbers or strings cannot be told apart, so any algorithm will do. Luau also reports wrong arguments.
  return sort(...)
end

local lib_math = only(math, 'abs acos asin atan atan2 ceil cos cosh deg exp floor fmod frexp huge ldexp log '
  .. 'log10 max min modf pi pow rad sin sinh sqrt tan tanh')
lib_math.mod = math.fmod
lib_math.random = native.random
lib_math.randomseed = native.randomseed

local lib_coroutine = only(coroutine, 'create running status wrap yield')

function lib_coroutine.resume(...)
  return caught(resume(...))
end

local libraries = {
  bit = native.bit,
  cjson = native.cjson,
  cmsgpack = native.cmsgpack,
  struct = native.struct,
  string = lib_string,
  table = lib_table,
  math = lib_math,
  coroutine = lib_coroutine,
  os = { clock = native.clock },
}
for _, library in pairs(libraries) do
  freeze(library)
end

-- The methods of strings.
local methods = getmetatable('')
methods.__index = lib_string
freeze(methods)

-- The commands.

local function error_reply(...)
  local text = ...
  if select('#', ...) ~= 1 or type(text) ~= 'string' then
    return { err = 'ERR wrong number or type of arguments' }
  end

  text = text:match('^%-?(%Z*)')
  local code, message = text:match('^([^ ]*) (.*)')
  if not code then
    code, message = 'ERR', text
  end
  return { err = code .. ' ' .. (message:match('[^\r\n].*') or ''):gsub('[\r\n]+$', '') }
end

local function status_reply(...)
  local text = ...
  if select('#', ...) ~= 1 or type(text) ~= 'string' then
    return { err = 'ERR wrong number or type of arguments' }
  end
  return { ok = text }
end

-- The `redis` table of functions; that of scripts has some more.
local function commands()
  local api = {
    call = native.call,
    pcall = native.pcall,
    error_reply = error_reply,
    status_reply = status_reply,
    log = native.log,
    sha1hex = native.sha1hex,
    setresp = native.setresp,
    set_repl = native.set_repl,
    acl_check_cmd = native.acl_check_cmd,
  }
  for name, value in pairs(native.constants) do
    api[name] = value
  end
  return api
end

local eval_api = commands()
-- There is no debugger: a breakpoint is not stopped at, a debug line is not shown.
function eval_api.breakpoint()
  return false
end
function eval_api.debug() end
function eval_api.replicate_commands()
  return true
end

-- Fills a table of globals, which the caller freezes.
local function globals(to, redis)
  for name, value in pairs(base) do
    to[name] = value
  end
  for name, library in pairs(libraries) do
    to[name] = library
  end
  freeze(redis)
  to.redis = redis
  to.server = redis
  return to
end

local names_missing = freeze({ __index = missing })

local eval_globals = globals({}, eval_api)
eval_globals._G = eval_globals
function eval_globals.__redis__err__handler(err)
  return described(err, where())
end
setmetatable(eval_globals, names_missing)

-- Libraries of functions find one table of globals while they are loaded, and the same table with other
-- contents when their functions run.

local function_globals = setmetatable({}, names_missing)
local function_own = globals({ _G = function_globals }, commands())

-- What the library that is being loaded has registered; none at other times.
local loading = {}

local LOAD = 'redis.register_function'

local function fault(text)
  error({ err = 'ERR ' .. text }, 0)
end

local function named(arg)
  local f = {}
  for key, value in pairs(arg) do
    if key == 'function_name' then
      if type(value) ~= 'string' and type(value) ~= 'number' then
        fault('function_name argument given to ' .. LOAD .. ' must be a string')
      end
      f.name = tostring(value)
    elseif key == 'description' then
      if type(value) ~= 'string' and type(value) ~= 'number' then
        fault('description argument given to ' .. LOAD .. ' must be a string')
      end
      f.description = tostring(value)
    elseif key == 'callback' then
      if type(value) ~= 'function' then
        fault('callback argument given to ' .. LOAD .. ' must be a function')
      end
      f.callback = value
    elseif key == 'flags' then
      if type(value) ~= 'table' then
        fault('flags argument to ' .. LOAD .. ' must be a table representing function flags')
      end
      f.flags = value
    else
      fault('unknown argument given to ' .. LOAD)
    end
  end
  if not f.name then
    fault(LOAD .. ' must get a function name argument')
  end
  if not f.callback then
    fault(LOAD .. ' must get a callback argument')
  end
  return f
end

local function positional(name, callback)
  if type(name) ~= 'string' and type(name) ~= 'number' then
    fault('first argument to ' .. LOAD .. ' must be a string')
  end
  if type(callback) ~= 'function' then
    fault('second argument to ' .. LOAD .. ' must be a function')
  end
  return { name = tostring(name), callback = callback }
end

local function register_function(...)
  local count = select('#', ...)
  if count < 1 or count > 2 then
    fault('wrong number of arguments to ' .. LOAD)
  end
  local f
  if count == 1 then
    if type((...)) ~= 'table' then
      fault('calling ' .. LOAD .. ' with a single argument is only applicable to Lua table '
        .. '(representing named arguments).')
    end
    f = named((...))
  else
    f = positional(...)
  end
  local err = native.check_function(f.name, f.flags)
  if err then
    fault(err)
  end
  local registered = loading.functions
  if not registered then
    fault(LOAD .. ' can only be called on FUNCTION LOAD command')
  end
  for at = 1, #registered do
    if registered[at].name == f.name then
      fault('Function already exists in the library')
    end
  end
  registered[#registered + 1] = f
end

local load_api = { register_function = register_function, log = native.log }
for _, name in next, {
  'LOG_DEBUG', 'LOG_VERBOSE', 'LOG_NOTICE', 'LOG_WARNING', 'REDIS_VERSION', 'REDIS_VERSION_NUM',
  'SERVER_NAME', 'SERVER_VERSION', 'SERVER_VERSION_NUM',
} do
  load_api[name] = native.constants[name]
end
freeze(setmetatable(load_api, names_missing))

return {
  handler = handler,
  eval_globals = eval_globals,
  function_globals = function_globals,
  function_own = function_own,
  load_own = { redis = load_api, server = load_api },
  loading = loading,
}
