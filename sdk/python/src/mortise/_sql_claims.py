"""The statements with which a holder ends a stalled transaction. docs/internals/sql-claims.md explains them."""

POSTGRES = """
DO $$
DECLARE
  claim bigint = {key};
  configured text = current_setting('lock_timeout');
  max_wait interval = NULLIF(configured, '0');
  one_wait interval = LEAST(max_wait, 2 * current_setting('deadlock_timeout')::interval);
BEGIN
  LOOP
    PERFORM pg_stat_clear_snapshot();
    PERFORM pg_terminate_backend(pid) FROM pg_locks JOIN pg_stat_activity USING (pid)
      WHERE locktype = 'advisory' AND granted AND datname = current_database()
      AND objsubid = 1 AND ((classid::bigint << 32) | objid::bigint) = claim
      AND COALESCE(state_change, statement_timestamp()) < clock_timestamp() - interval '{seconds} s';
    BEGIN
      PERFORM set_config('lock_timeout', ceil(1000 * extract(epoch FROM one_wait))::text, true);
      PERFORM pg_advisory_xact_lock(claim);
      PERFORM set_config('lock_timeout', configured, true);
      RETURN;
    EXCEPTION WHEN lock_not_available THEN
      IF clock_timestamp() - statement_timestamp() >= max_wait THEN RAISE; END IF;
    END;
  END LOOP;
END $$
"""

MARIADB = """
BEGIN NOT ATOMIC
  DECLARE prefix VARBINARY(1001) DEFAULT CONCAT(LEFT({resource}, 1000), x'00');
  DECLARE waited, matches INT DEFAULT 0;
  waiting: LOOP
    BEGIN
      DECLARE EXIT HANDLER FOR 1205 IF waited >= @@innodb_lock_wait_timeout THEN RESIGNAL; END IF;
      SET waited = waited + 2;
      SET STATEMENT innodb_lock_wait_timeout = 2 FOR
        INSERT INTO {table} (resource, token, version) VALUES ({resource}, 0, 0)
        ON DUPLICATE KEY UPDATE token = token;
      LEAVE waiting;
    END;
    FOR stalled IN (SELECT id FROM information_schema.processlist WHERE time_ms >= 1000 * {seconds}) DO
      BEGIN
        DECLARE EXIT HANDLER FOR 1205 BEGIN
          DECLARE EXIT HANDLER FOR 1094 BEGIN END;
          KILL CONNECTION stalled.id;
        END;
        SET STATEMENT innodb_lock_wait_timeout = 0 FOR
          SELECT count(*) INTO matches FROM {table}
          WHERE resource = CONCAT(prefix, stalled.id) LOCK IN SHARE MODE;
      END;
    END FOR;
  END LOOP;
  BEGIN
    DECLARE EXIT HANDLER FOR 1205 BEGIN END;
    SET STATEMENT innodb_lock_wait_timeout = 0 FOR
      INSERT INTO {table} (resource, token, version) VALUES (CONCAT(prefix, CONNECTION_ID()), 0, 0);
    DELETE FROM {table} WHERE resource = CONCAT(prefix, CONNECTION_ID());
  END;
END
"""

MARIADB_SUPPORT = (
    "SELECT INSTR(VERSION(), 'MariaDB') > 0 AND @@innodb_rollback_on_timeout = 0 AND INSTR(@@sql_mode, 'ORACLE') = 0"
)
