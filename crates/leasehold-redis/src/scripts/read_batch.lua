-- Answers several reads. KEYS: the session's, then the key of each register. ARGV: id, then three
-- words for each read:
--
--     'queue', queue, ''
--     'entry', queue, attempt
--     'register', '', the number of bytes to return, or '-1' for the whole value
--
-- An answer is its number of fields followed by the fields, or '?' if the read must be sent
-- separately. The script blocks the server, so it stops early once it has used up its budget.
local MAX_QUEUE_LEN, MAX_ENTRIES, MAX_BYTES = 64, 512, 2 ^ 22
local entries_read, bytes_read = 0, 0
local next_key = 6

-- Returns the entries with their values, or nil if the values are too large for one reply.
local function with_values(found)
    local fields, bytes = {}, 0
    for _, entry in ipairs(found) do
        local value = redis.call('HGET', entries, '=' .. entry.attempt) or ''
        bytes = bytes + #value
        bytes_read = bytes_read + #value
        if bytes > MAX_BYTES then
            return nil
        end
        for _, field in ipairs({ entry.attempt, entry.order, entry.version, entry.mode, value }) do
            fields[#fields + 1] = field
        end
    end
    return fields
end

local readers = {}

function readers.queue(queue)
    local found = list(queue, MAX_QUEUE_LEN + 1)
    entries_read = entries_read + #found
    return #found <= MAX_QUEUE_LEN and with_values(found) or nil
end

-- The separate read finds out why an entry is missing.
function readers.entry(queue, attempt)
    local entry = read(attempt)
    if not (entry and entry.queue == queue and alive(entry.owner) and is_queued(attempt, entry)) then
        return nil
    end
    entry.attempt = attempt
    return with_values({ entry })
end

-- The separate read reports a foreign key, and waits for the Redis replicas to confirm a change.
function readers.register(_, length)
    local stored = redis.pcall('HMGET', KEYS[next_key], 'version', 'value', 'unconfirmed')
    next_key = next_key + 1
    local version, value, unconfirmed = unpack(stored)
    if stored.err or unconfirmed then
        return nil
    elseif not version and not value then
        return {}
    elseif version and value then
        bytes_read = bytes_read + #value
        return { version, string.sub(value, 1, tonumber(length)) }
    end
end

local reply = {}
for at = 2, #ARGV, 3 do
    local fields = readers[ARGV[at]](ARGV[at + 1], ARGV[at + 2])
    reply[#reply + 1] = fields and tostring(#fields) or '?'
    for _, field in ipairs(fields or {}) do
        reply[#reply + 1] = field
    end
    if entries_read >= MAX_ENTRIES or bytes_read >= MAX_BYTES then
        break
    end
end
return reply
