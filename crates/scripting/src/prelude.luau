-- The Lua glue between scripts and the native Rust functions: it raises their errors, and emulates Lua 5.1.
--
-- It runs once for each VM, before any client code. It copies the Luau globals that it needs into locals,
-- because most of them are removed afterwards.
--
-- A native function returns `failure, results...` and never raises. `settle` raises the failure with the
-- caller's source position, as luaL_error does.

local bridge, lib = ...

local error, type, select, rawget, pairs = error, type, select, rawget, pairs
local tostring, tonumber, xpcall, pcall = tostring, tonumber, xpcall, pcall
local unpack, collectgarbage = unpack, collectgarbage
local info, format, gsub, concat, pack = debug.info, string.format, string.gsub, table.concat, table.pack
local create, resume, yield, status = coroutine.create, coroutine.resume, coroutine.yield, coroutine.status
local running, isyieldable = coroutine.running, coroutine.isyieldable
local translate = bridge.explain
local compile = bridge.compile

local HERE = "prelude"
-- The maximum number of results of a C function in Lua 5.1, and the slightly higher limit on the arguments of
-- a native call. Rust holds a reference for each value, so they must be bounded.
local VALUES_MAX = 8000
local ARGUMENTS_MAX = VALUES_MAX + 250

-- The last field that this run has missed in a library, and the source position at which it did.
local missed, missed_at

-- The __index handler of libraries.
local function missing(_, name)
	local source, line = info(2, "sl")
	if source ~= nil and type(name) == "string" then
		missed, missed_at = name, source .. ":" .. line .. ": "
	end
end

-- Returns an error in Lua 5.1's wording. Luau does not name the field whose call has failed, so the one that was last
-- missed on that line is named.
local function explain(failure, here, name)
	if missed ~= nil and failure == missed_at .. "attempt to call a nil value" then
		return missed_at .. "attempt to call field '" .. missed .. "' (a nil value)"
	end
	return translate(failure, here, name)
end

local function settle(failure, ...)
	if failure == nil then
		return ...
	end
	error(failure, 3)
end

local function guard(native)
	return function(...)
		if select("#", ...) > ARGUMENTS_MAX then
			error("stack overflow (too many arguments)", 2)
		end
		return settle(native(...))
	end
end

local function guard_all(natives)
	for name, native in pairs(natives) do
		if type(native) == "function" then
			natives[name] = guard(native)
		end
	end
	-- These functions raise their own errors.
	for name, native in pairs(natives.direct or {}) do
		natives[name] = native
	end
	natives.direct = nil
	return natives
end

-- Returns a native function's results, with an error that names the function as one of Valkey's `server`.
local function in_servers_name(failure, ...)
	if type(failure) == "table" then
		failure.err = gsub(gsub(failure.err, "redis%.", "server."), "Library names", "Function names")
	end
	return failure, ...
end

-- The functions of `server` that differ from those of `redis`, because their errors name them.
local server = lib.server
for name, native in pairs({
	register_function = lib.loading.register_function,
	set_repl = lib.redis.set_repl,
	setresp = lib.redis.setresp,
}) do
	server[name] = function(...)
		return in_servers_name(native(...))
	end
end

for _, natives in pairs(lib) do
	guard_all(natives)
end

-- cjson.new returns a new cjson instance with its own settings.
local new_json = bridge.new_json
lib.cjson.new = function()
	return guard_all(new_json())
end

-- Lua 5.1's math.log takes no base, so a second argument is ignored.
local log = math.log
lib.math.log = function(...)
	if select("#", ...) > 1 then
		return log((...))
	end
	return log(...)
end

-- Replacements for the Luau functions that differ from Lua 5.1's.

local globals = {}

-- Converts pcall's results: a Redis error table becomes its text, and a Luau message gets Lua 5.1's wording.
local function caught(done, ...)
	if done then
		return true, ...
	end
	local failure = ...
	if type(failure) == "table" then
		local text = failure.err
		if type(text) == "string" or type(text) == "number" then
			return false, text
		end
		return false, failure
	end
	return false, explain(failure)
end

function globals.pcall(...)
	if select("#", ...) == 0 then
		error("bad argument #1 to 'pcall' (value expected)", 2)
	end
	return caught(pcall(...))
end

-- Returns the results of a protected call. Every caught error passes through `explain`, which notes a lack of memory.
local function noted(done, ...)
	if not done then
		explain((...))
	end
	return done, ...
end

local function raised_again(done, ...)
	if done then
		return ...
	end
	error((...), 0)
end

-- The handler may lack memory too, before or after it has seen the error.
function globals.xpcall(f, handler)
	return noted(xpcall(f, function(failure)
		return raised_again(noted(pcall(handler, explain(failure))))
	end))
end

local null = lib.cjson.null

function globals.tostring(...)
	if select("#", ...) == 0 then
		error("bad argument #1 to 'tostring' (value expected)", 2)
	end
	local value = ...
	if type(value) == "number" then
		return format("%.14g", value)
	elseif value == null then
		return "userdata: (nil)"
	end
	return tostring(value)
end

local function bad_argument(index, name, expected, value)
	local got = value == nil and "no value" or type(value)
	error("bad argument #" .. index .. " to '" .. name .. "' (" .. expected .. " expected, got " .. got .. ")", 3)
end

-- Replaces Luau's assert, which truncates long messages.
function globals.assert(...)
	if select("#", ...) == 0 then
		error("bad argument #1 to 'assert' (value expected)", 2)
	end
	local value, message = ...
	if value then
		return ...
	end
	if message == nil then
		message = "assertion failed!"
	elseif type(message) == "number" then
		message = format("%.14g", message)
	elseif type(message) ~= "string" then
		bad_argument(2, "assert", "string", message)
	end
	error(message, 2)
end

function globals.unpack(values, first, last)
	if type(values) ~= "table" then
		bad_argument(1, "unpack", "table", values)
	end
	local from, to = tonumber(first or 1), tonumber(last or #values)
	if from == nil then
		bad_argument(2, "unpack", "number", first)
	end
	if to == nil then
		bad_argument(3, "unpack", "number", last)
	end
	if to - from >= VALUES_MAX then
		error("too many results to unpack", 2)
	end
	return unpack(values, from, to)
end

-- collectgarbage only pretends to work, because a script could otherwise stop the collector for all later
-- scripts.
function globals.collectgarbage(option)
	if option == "count" then
		return collectgarbage("count")
	elseif option == nil or option == "collect" or option == "stop" or option == "restart" then
		return 0
	elseif option == "step" then
		return true
	elseif option == "setpause" or option == "setstepmul" then
		return 200
	end
	error("bad argument #1 to 'collectgarbage' (invalid option '" .. tostring(option) .. "')", 2)
end

function globals.loadstring(text, name)
	if type(text) == "number" then
		text = format("%.14g", text)
	end
	if type(text) ~= "string" then
		bad_argument(1, "loadstring", "string", text)
	end
	return compile(text, name)
end

function globals.load(reader, name)
	if type(reader) ~= "function" then
		bad_argument(1, "load", "function", reader)
	end
	local parts = {}
	while true do
		local part = reader()
		if part == nil or part == "" then
			break
		end
		if type(part) ~= "string" then
			return nil, "reader function must return a string"
		end
		parts[#parts + 1] = part
	end
	return compile(concat(parts), name or "=(load)")
end

local strings, tables = {}, {}

-- string.dump returns a stub. As in Redis, bytecode cannot be loaded anyway.
function strings.dump(f)
	if type(f) ~= "function" then
		bad_argument(1, "dump", "function", f)
	end
	return "\27Lua"
end

-- Luau's positions have 32 bits, and Lua 5.1's have 64. Compiled code calls these functions only for a position outside the text.
local POSITION_MAX = 2 ^ 31 - 1

local function is_far(position)
	return (tonumber(position) or 0) > POSITION_MAX
end

for _, name in { "sub", "byte" } do
	local cut = string[name]
	strings[name] = function(...)
		local text, first, last = ...
		if is_far(first) or is_far(last) then
			return cut(text, is_far(first) and POSITION_MAX - 1 or first, is_far(last) and POSITION_MAX - 1 or last)
		end
		return cut(...)
	end
end

-- Luau's plain search and its matching of a set (`[...]*`) take time proportional to the product of both
-- lengths, and cannot be interrupted. So large searches are done in Rust or refused.
local find = string.find
local PLAIN_COST_MAX, SET_COST_MAX = 1e7, 1e9

local function cost(text, pattern)
	return type(text) == "string" and type(pattern) == "string" and #text * #pattern or 0
end

local function check_sets(text, pattern)
	if cost(text, pattern) > SET_COST_MAX and find(pattern, "[", 1, true) then
		bridge.note_refusal("ERR pattern too complex")
		error("pattern too complex", 3)
	end
end

-- In Lua 5.1, a search whose start is past the end of the text starts at the end.
local function is_past_end(text, init)
	return type(text) == "string" and type(init) == "number" and init > #text
end

function strings.find(...)
	local text, pattern, init, plain = ...
	if cost(text, pattern) > PLAIN_COST_MAX then
		if plain or not find(pattern, "[%^$*+?.()%[%]%%-]") then
			return settle(bridge.find_plain(text, pattern, init))
		end
		check_sets(text, pattern)
	end
	if init and is_past_end(text, init) then
		return find(text, pattern, #text + 1, plain)
	end
	return find(...)
end

for _, name in { "match", "gmatch" } do
	local search = string[name]
	strings[name] = function(...)
		check_sets(...)
		local text, pattern, init = ...
		if init and is_past_end(text, init) then
			return search(text, pattern, #text + 1)
		end
		return search(...)
	end
end

-- In a Lua 5.1 replacement string, a % followed by a non-digit stands for that character.
local function escaped(mark)
	return mark == "" and "\0" or not find(mark, "[%d%%]") and mark
end

function strings.gsub(...)
	local text, pattern, replacement = ...
	check_sets(text, pattern)
	if type(replacement) == "string" and find(replacement, "%", 1, true) then
		replacement = gsub(replacement, "%%(.?)", escaped)
		return gsub(text, pattern, replacement, select(4, ...))
	end
	return gsub(...)
end

-- Returns the arguments of `format`, with each number for a %s converted to 14 significant digits as in Lua
-- 5.1.
local gmatch = string.gmatch

local function with_short_numbers(...)
	local values = pack(...)
	local index = 1
	for kind in gmatch(values[1], "%%[-+ #0-9.]*(.)") do
		if kind ~= "%" then
			index = index + 1
			local value = values[index]
			if kind == "s" and type(value) == "number" then
				values[index] = format("%.14g", value)
			end
		end
	end
	return unpack(values, 1, values.n)
end

function strings.format(...)
	local text = ...
	if type(text) == "string" and find(text, "s", 1, true) then
		for index = 2, select("#", ...) do
			local value = select(index, ...)
			-- Integers below 1e14 print the same in Luau and Lua 5.1, so they need no conversion.
			if type(value) == "number" and (value % 1 ~= 0 or value >= 1e14 or value <= -1e14) then
				return format(with_short_numbers(...))
			end
		end
	end
	return format(...)
end

-- Long strings are sorted with a Lua comparison function, because that can be interrupted and the built-in
-- one cannot.
local sort = table.sort
local LONG = 1000

local function ascending(left, right)
	return left < right
end

local function has_long(values)
	for index = 1, #values do
		local value = rawget(values, index)
		if type(value) ~= "string" then
			return false
		elseif #value > LONG then
			return true
		end
	end
	return false
end

-- Returns true if the comparison function is non-strict, like `<=`. Luau refuses such an order for more than
-- three values.
local function is_non_strict(values, order)
	local first = rawget(values, 1)
	return first ~= nil and rawget(values, 4) ~= nil and order(first, first)
end

function tables.sort(...)
	local values, order = ...
	if type(values) == "table" then
		if order == nil and has_long(values) then
			return sort(values, ascending)
		elseif type(order) == "function" and is_non_strict(values, order) then
			return sort(values, function(left, right)
				return not order(right, left)
			end)
		end
	end
	return sort(...)
end

function tables.setn()
	error("'setn' is obsolete", 2)
end

-- Coroutines for scripts. The VM may suspend a run at any point, which looks like the running coroutine
-- yielding nothing. Its resumer then yields too, and resumes it later. A script's own yields begin with MARK
-- to tell them apart.

local coroutines = {}
local MARK = {}
-- The coroutine in which the current script runs, which the script sees as the main thread.
local main

function coroutines.running()
	local here = running()
	if here == main then
		return nil
	end
	return here
end

function coroutines.yield(...)
	local here = running()
	if here == nil or here == main then
		error("attempt to yield across metamethod/C-call boundary", 0)
	end
	return yield(MARK, ...)
end

local function is_suspended_by_vm(co, done, ...)
	return done and select("#", ...) == 0 and status(co) == "suspended"
end

local function unmarked(done, ...)
	if done and select("#", ...) > 0 and rawequal((...), MARK) then
		return done, select(2, ...)
	end
	return noted(done, ...)
end

local function resume_until_yield(co, ...)
	if not is_suspended_by_vm(co, ...) then
		return unmarked(...)
	end
	local results
	repeat
		if isyieldable() then
			yield()
		end
		results = pack(resume(co))
	until not is_suspended_by_vm(co, unpack(results, 1, results.n))
	return unmarked(unpack(results, 1, results.n))
end

function coroutines.resume(co, ...)
	if type(co) ~= "thread" then
		error("bad argument #1 to 'resume' (coroutine expected)", 2)
	end
	return resume_until_yield(co, resume(co, ...))
end

local function delivered(done, ...)
	if done then
		return ...
	end
	error((...), 3)
end

function coroutines.wrap(f)
	if type(f) ~= "function" then
		bad_argument(1, "wrap", "function", f)
	end
	local co = create(f)
	return function(...)
		return delivered(resume_until_yield(co, resume(co, ...)))
	end
end

-- The __index handler of protected tables: raises Redis's error for an undefined global.
local function nonexistent(_, name)
	if type(name) ~= "string" and type(name) ~= "number" then
		error("Second argument to luaProtectedTableError must be a string or number", 2)
	end
	error("Script attempted to access nonexistent global variable '" .. name .. "'", 2)
end

-- The error handler of a run: returns a table with the error and the source position of the innermost frame
-- that belongs to the script.
local function locate(failure)
	local place, here = {}, nil
	for level = 2, 8 do
		local source, line = info(level, "sl")
		if source == nil then
			break
		end
		if source ~= "[C]" and source ~= HERE then
			place.source, place.line = "@" .. source, line
			here = source .. ":" .. line .. ": "
			break
		end
	end
	if type(failure) == "table" then
		place.err = rawget(failure, "err")
	else
		place.err = "ERR " .. tostring(explain(failure, here, info(2, "n")))
	end
	return place
end

local function run(f, ...)
	main, missed = running(), nil
	local done, value = xpcall(f, locate, ...)
	main = nil
	return done, value
end

return {
	globals = globals,
	coroutine = coroutines,
	string = strings,
	table = tables,
	server = server,
	nonexistent = nonexistent,
	metatable_of_libraries = { __index = missing },
	run = run,
	metatable_of_strings = getmetatable(""),
}
