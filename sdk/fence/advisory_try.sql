SELECT 1 FROM pg_advisory_xact_lock_shared({key} # {token})
WHERE pg_try_advisory_xact_lock({key})
