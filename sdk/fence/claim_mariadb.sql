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
