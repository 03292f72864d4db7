-- Finds unpublished removals. ARGV: id, the attempts expected to have entries. Returns the delay
-- until the next check, and the attempts without an entry.
sweep()
local gone = { '' }
for at, header in ipairs(redis.call('HMGET', entries, unpack(ARGV, 2))) do
    local entry = parse(header)
    if entry and not alive(entry.owner) then
        bury(entry.owner)
        entry = nil
    end
    if not entry then
        gone[#gone + 1] = ARGV[at + 1]
    end
end
gone[1] = next_expiry()
return gone
