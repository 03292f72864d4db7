-- Repeats this session's withdrawals. ARGV: id, attempts.
local ended = over()
if ended then
    return { ended }
end
for at = 2, #ARGV do
    local entry = read(ARGV[at])
    if entry then
        remove(ARGV[at], entry)
    end
end
return { 'ok' }
