-- Finds unpublished removals. ARGV: id, the attempts expected to have entries. Returns the delay
-- until the next check, and the attempts without an entry.
sweep()
local gone = { '' }
for at = 2, #ARGV do
    local entry = read(ARGV[at])
    if entry and not alive(entry.owner) then
        bury(entry.owner)
        entry = nil
    end
    if not entry then
        gone[#gone + 1] = ARGV[at]
    end
end
gone[1] = next_expiry()
return gone
