-- Removes expired sessions. ARGV: id. Returns the delay until the next session may expire.
sweep()
return { next_expiry() }
