INSERT INTO {table} AS f (resource, token) SELECT {resource}, {token} WHERE CASE
WHEN (SELECT count(set_config(name, LEAST(NULLIF(setting::bigint, 0), {ms})::text, true)) FROM pg_settings
  WHERE {first} AND name IN ('idle_in_transaction_session_timeout', 'tcp_user_timeout')) >= 0
THEN (SELECT pg_try_advisory_xact_lock({key}) FROM pg_advisory_xact_lock_shared({key} # {token})) END
ON CONFLICT (resource) DO UPDATE SET token = excluded.token WHERE f.token <= excluded.token
RETURNING set_config('mortise.fenced', 'set', true), CASE WHEN {last} THEN
  set_config('statement_timeout', LEAST({ms}, NULLIF(
    1000 * extract(epoch FROM current_setting('statement_timeout')::interval), 0))::int::text, true) END
