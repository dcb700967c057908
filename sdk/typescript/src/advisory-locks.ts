// The statements with which a holder ends a stalled transaction. docs/internals/sql-advisory-locks.md explains them.

export const tryAdvisoryLock: string = `
SELECT 1 FROM pg_advisory_xact_lock_shared({key} # {token})
WHERE pg_try_advisory_xact_lock({key})`;

export const ownerIsProtected: string = `
SELECT 1 FROM pg_locks JOIN pg_stat_activity USING (pid)
WHERE locktype = 'advisory' AND granted AND datname = current_database() AND objsubid = 1
AND ((classid::bigint << 32) | objid::bigint) = {key}
AND (state_change IS NULL
  OR NOT (pg_has_role(usesysid, 'USAGE') OR pg_has_role('pg_signal_backend', 'USAGE')))`;

export const awaitAdvisoryLock: string = `
DO $$
DECLARE
  lock_key bigint = {key};
  configured text = current_setting('lock_timeout');
  max_wait interval = NULLIF(configured, '0');
  one_wait interval = LEAST(max_wait, 2 * current_setting('deadlock_timeout')::interval);
BEGIN
  LOOP
    BEGIN
      PERFORM pg_stat_clear_snapshot();
      PERFORM pg_terminate_backend(pid) FROM (
        SELECT pid, mode, ((classid::bigint << 32) | objid::bigint) # lock_key AS token
        FROM pg_locks JOIN pg_stat_activity USING (pid)
        WHERE locktype = 'advisory' AND granted AND datname = current_database() AND objsubid = 1
        AND state_change < clock_timestamp() - interval '{seconds} s'
      ) stalled GROUP BY pid
      HAVING bool_or(token = 0) AND max(token) FILTER (WHERE mode = 'ShareLock' AND token >> 53 = 0) < {token};
    EXCEPTION WHEN insufficient_privilege THEN NULL;
    END;
    BEGIN
      PERFORM set_config('lock_timeout', ceil(1000 * extract(epoch FROM one_wait))::text, true);
      PERFORM pg_advisory_xact_lock(lock_key);
      PERFORM set_config('lock_timeout', configured, true);
      RETURN;
    EXCEPTION WHEN lock_not_available THEN
      IF clock_timestamp() - statement_timestamp() >= max_wait THEN RAISE; END IF;
    END;
  END LOOP;
END $$`;

export const checkAndLimit: string = `INSERT INTO {table} AS f (resource, token) SELECT {resource}, {token} WHERE CASE
WHEN (SELECT count(set_config(name, LEAST(NULLIF(setting::bigint, 0), {ms})::text, true)) FROM pg_settings
  WHERE {first} AND name IN ('idle_in_transaction_session_timeout', 'tcp_user_timeout')) >= 0
THEN (SELECT pg_try_advisory_xact_lock({key}) FROM pg_advisory_xact_lock_shared({key} # {token})) END
ON CONFLICT (resource) DO UPDATE SET token = excluded.token WHERE f.token <= excluded.token
RETURNING set_config('mortise.fenced', 'set', true), CASE WHEN {last} THEN
  set_config('statement_timeout', LEAST({ms}, NULLIF(
    1000 * extract(epoch FROM current_setting('statement_timeout')::interval), 0))::int::text, true) END`;

export const hasIdleTimeout: string = `
SELECT 1 FROM DUAL
WHERE 0 /*M!100300 + @@idle_transaction_timeout + @@idle_write_transaction_timeout */ > 0`;
