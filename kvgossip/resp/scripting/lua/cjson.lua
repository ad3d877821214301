-- The `cjson` library, with the interface that it has in Redis: cjson.encode({a = {1, 2}}) is '{"a":[1,2]}'.
--
-- As there, an empty table is an object, numbers have 14 significant digits, and null is `cjson.null`.
-- Unlike there, a setting such as cjson.encode_max_depth(5) lasts only until the script ends.

local api, null = {}, newproxy()

local char, floor = string.char, math.floor

-- Settings

local DEFAULTS = {
  decode_invalid_numbers = true,
  decode_max_depth = 1000,
  encode_invalid_numbers = false,
  encode_keep_buffer = true,
  encode_max_depth = 1000,
  encode_number_precision = 14,
}
local settings -- those of the instance of the library that is being called

local function reset(own)
  for name, value in pairs(DEFAULTS) do
    own[name] = value
  end
  own.sparse_convert, own.sparse_ratio, own.sparse_safe = false, 2, 10
  return own
end

-- Changes a setting unless `value` is nil, and returns the setting.
local function configure(name, value)
  if value == "on" or value == "off" then
    settings[name] = value == "on"
  elseif value ~= nil then
    settings[name] = type(settings[name]) == "number" and floor(value) or value
  end
  return settings[name]
end

for name in pairs(DEFAULTS) do
  api[name] = function(value)
    return configure(name, value)
  end
end

function api.encode_sparse_array(convert, ratio, safe)
  return configure("sparse_convert", convert), configure("sparse_ratio", ratio), configure("sparse_safe", safe)
end

-- Encoding

local UNESCAPED = { ['"'] = '"', ["\\"] = "\\", ["/"] = "/", b = "\b", f = "\f", n = "\n", r = "\r", t = "\t" }
local ESCAPED = { ["\127"] = "\\u007f" }
for code = 0, 31 do
  ESCAPED[char(code)] = ("\\u%04x"):format(code)
end
for letter, character in pairs(UNESCAPED) do
  ESCAPED[character] = "\\" .. letter
end

local function is_finite(number)
  return math.abs(number) < math.huge
end

local function encode_string(text)
  return '"' .. text:gsub('[%c"\\/]', ESCAPED) .. '"'
end

local function encode_number(number)
  if is_finite(number) then
    return ("%." .. settings.encode_number_precision .. "g"):format(number)
  elseif settings.encode_invalid_numbers == "null" then
    return "null"
  end
  assert(settings.encode_invalid_numbers, "Cannot serialise number: must not be NaN or Inf")
  return number == number and tostring(number) or "nan"
end

local function encode_key(key)
  if type(key) == "number" then
    return '"' .. encode_number(key) .. '"'
  elseif type(key) ~= "string" then
    error("Cannot serialise " .. type(key) .. ": table key must be a number or string")
  end
  return encode_string(key)
end

-- Returns the highest index of a table that is an array, and 0 for an object.
local function array_length(items)
  local length, count = 0, 0
  for key in pairs(items) do
    if type(key) ~= "number" or key < 1 or key % 1 ~= 0 then
      return 0
    end
    length, count = math.max(length, key), count + 1
  end
  if settings.sparse_ratio > 0 and length > count * settings.sparse_ratio and length > settings.sparse_safe then
    assert(settings.sparse_convert, "Cannot serialise table: excessively sparse array")
    return 0
  end
  return length
end

local function encode(value, depth)
  local kind = type(value)
  if kind == "string" then
    return encode_string(value)
  elseif kind == "number" then
    return encode_number(value)
  elseif kind == "boolean" then
    return tostring(value)
  elseif value == nil or value == null then
    return "null"
  elseif kind ~= "table" then
    error("Cannot serialise " .. kind .. ": type not supported")
  elseif depth > settings.encode_max_depth then
    error("Cannot serialise, excessive nesting (" .. depth .. ")")
  end
  local pieces, length = {}, array_length(value)
  if length > 0 then
    for index = 1, length do
      pieces[index] = encode(rawget(value, index), depth + 1)
    end
    return "[" .. table.concat(pieces, ",") .. "]"
  end
  for key, item in pairs(value) do
    pieces[#pieces + 1] = encode_key(key) .. ":" .. encode(item, depth + 1)
  end
  return "{" .. table.concat(pieces, ",") .. "}"
end

function api.encode(value)
  return encode(value, 1)
end

-- Decoding. Each decode function takes the position of a value, and returns it and the position after it.

local LITERALS = { ["true"] = true, ["false"] = false, null = null }

local function fail(expected, position)
  error("Expected " .. expected .. " but found invalid token at character " .. position)
end

-- Skips white space, and returns the position of the next character and that character ("" at the end).
local function peek(text, position)
  return text:match("^[ \t\r\n]*()(.?)", position)
end

local function utf8(code)
  local function continuation(shift)
    return 0x80 + floor(code / 2 ^ shift) % 0x40
  end
  if code < 0x80 then
    return char(code)
  elseif code < 0x800 then
    return char(0xc0 + floor(code / 2 ^ 6), continuation(0))
  elseif code < 0x10000 then
    return char(0xe0 + floor(code / 2 ^ 12), continuation(6), continuation(0))
  end
  return char(0xf0 + floor(code / 2 ^ 18), continuation(12), continuation(6), continuation(0))
end

local function decode_escape(text, position)
  local character = UNESCAPED[text:sub(position + 1, position + 1)]
  if character then
    return character, position + 2
  end
  local digits = text:match("^\\u(%x%x%x%x)", position) or fail("an escape code", position)
  local code = tonumber(digits, 16)
  if code < 0xd800 or code > 0xdfff then
    return utf8(code), position + 6
  end
  local low_digits = text:match("^\\u([dD][c-fC-F]%x%x)", position + 6)
  if code >= 0xdc00 or not low_digits then
    fail("a surrogate pair", position)
  end
  return utf8(0x10000 + (code - 0xd800) * 0x400 + tonumber(low_digits, 16) - 0xdc00), position + 12
end

local function decode_string(text, position)
  local pieces = {}
  position = position + 1
  while true do
    local plain, stop, delimiter = text:match('^([^"\\]*)()(.?)', position)
    pieces[#pieces + 1] = plain
    if delimiter == '"' then
      return table.concat(pieces), stop + 1
    elseif delimiter == "" then
      fail("the end of a string", stop)
    end
    pieces[#pieces + 1], position = decode_escape(text, stop)
  end
end

local function decode_word(text, position)
  local word, after = text:match("^([%w.+-]*)()", position)
  if LITERALS[word] ~= nil then
    return LITERALS[word], after
  end
  local number = word:sub(1, 1) ~= "." and tonumber(word)
  local is_accepted = settings.decode_invalid_numbers or (word:find("^-?%d") and not word:find("^-?0[%dxX]"))
  if not (number and is_accepted) then
    fail("value", position)
  end
  return number, after
end

-- Decodes the key of an object's member, and the colon after it.
local function decode_key(text, position)
  local start, quote = peek(text, position)
  if quote ~= '"' then
    fail("object key string", start)
  end
  local key, after = decode_string(text, start)
  local colon_position, colon = peek(text, after)
  if colon ~= ":" then
    fail("colon", colon_position)
  end
  return key, colon_position + 1
end

local decode

local function decode_container(text, position, depth, closer)
  if depth > settings.decode_max_depth then
    error("Found too many nested data structures (" .. depth .. ") at character " .. position)
  end
  local items = {}
  local first_position, character = peek(text, position + 1)
  if character == closer then
    return items, first_position + 1
  end
  repeat
    position = position + 1 -- the opening bracket or the comma
    local key = #items + 1
    if closer == "}" then
      key, position = decode_key(text, position)
    end
    items[key], position = decode(text, position, depth + 1)
    position, character = peek(text, position)
  until character ~= ","
  if character ~= closer then
    fail("comma or '" .. closer .. "'", position)
  end
  return items, position + 1
end

function decode(text, position, depth)
  local start, character = peek(text, position)
  if character == '"' then
    return decode_string(text, start)
  elseif character == "{" then
    return decode_container(text, start, depth, "}")
  elseif character == "[" then
    return decode_container(text, start, depth, "]")
  end
  return decode_word(text, start)
end

function api.decode(input)
  if type(input) ~= "string" and type(input) ~= "number" then
    error("bad argument #1 to 'decode' (string expected, got " .. type(input) .. ")")
  end
  local text = tostring(input)
  local value, after = decode(text, 1, 1)
  local position, character = peek(text, after)
  if character ~= "" then
    fail("the end", position)
  end
  return value
end

-- Instances. cjson.new() returns a copy of the library with settings of its own.

local function instantiate(own)
  local instance = { null = null }
  for name, action in pairs(api) do
    instance[name] = function(...)
      settings = own
      return action(...)
    end
  end
  function instance.new()
    return instantiate(reset({}))
  end
  return instance
end

local shared = reset({})

return {
  api = instantiate(shared),
  reset = function()
    reset(shared)
  end,
}
