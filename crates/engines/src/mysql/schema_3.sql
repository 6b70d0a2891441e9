-- Version 3: tokens and revisions follow the clock, so they keep growing after a restore.

-- Locks a bucket, and returns its next number: at least the time in microseconds. A dump of only
-- the schema has no buckets.
CREATE PROCEDURE {prefix}_draw(of_bucket INT, OUT drawn BIGINT) SQL SECURITY INVOKER
BEGIN
  SELECT MAX(last) INTO drawn FROM {prefix}_numbers WHERE bucket = of_bucket FOR UPDATE;
  IF drawn IS NULL THEN
    INSERT INTO {prefix}_numbers VALUES (of_bucket, 0) ON DUPLICATE KEY UPDATE last = last;
    SELECT last INTO drawn FROM {prefix}_numbers WHERE bucket = of_bucket FOR UPDATE;
  END IF;
  SET drawn = GREATEST(drawn + 1, TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6)));
END
$$

-- These differ from version 2 only in how they draw their number. They have new names, because a
-- procedure is missing for running clients while it is replaced.
CREATE PROCEDURE {prefix}_enter_3(
  of_kind VARBINARY(16), of_name VARBINARY(512), of_claim VARBINARY(32), of_lease BIGINT,
  shares BOOLEAN, permits BIGINT, waits BOOLEAN, says LONGBLOB
) SQL SECURITY INVOKER
BEGIN
  DECLARE of_bucket INT DEFAULT CRC32(CONCAT(of_kind, '/', of_name)) % 256;
  DECLARE own, drawn, in_the_way BIGINT;
  DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN ROLLBACK; RESIGNAL; END;
  START TRANSACTION;
  CALL {prefix}_draw(of_bucket, drawn);
  IF NOT EXISTS (
    SELECT * FROM {prefix}_leases WHERE id = of_lease AND ends > UTC_TIMESTAMP(6)
  ) THEN
    COMMIT;
    SELECT 0;
  ELSE
    SELECT MAX(token) INTO own FROM {prefix}_places
     WHERE claim = of_claim AND kind = of_kind AND name = of_name;
    CALL {prefix}_clear(of_kind, of_name, IFNULL(own, drawn), shares, permits);
    IF own IS NULL AND NOT waits AND permits > 0 THEN
      SELECT COUNT(*) INTO in_the_way FROM (
        SELECT token FROM {prefix}_places
         WHERE kind = of_kind AND name = of_name AND NOT (shares AND is_shared) LIMIT permits
      ) nearest;
    END IF;
    IF own IS NULL AND (in_the_way IS NULL OR in_the_way < permits) THEN
      SET own = drawn;
      UPDATE {prefix}_numbers SET last = drawn WHERE bucket = of_bucket;
      INSERT INTO {prefix}_places
      VALUES (of_kind, of_name, own, of_claim, of_lease, shares, says, UTC_TIMESTAMP(6));
    END IF;
    COMMIT;
    CALL {prefix}_standing(of_kind, of_name, own, shares, permits);
  END IF;
END
$$

CREATE PROCEDURE {prefix}_write_3(
  of_key VARBINARY(512), expected BIGINT, says LONGBLOB, lasts BIGINT
) SQL SECURITY INVOKER
BEGIN
  DECLARE of_bucket INT DEFAULT CRC32(CONCAT('key/', of_key)) % 256;
  DECLARE found, drawn BIGINT;
  DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN ROLLBACK; RESIGNAL; END;
  IF EXISTS (SELECT * FROM {prefix}_entries WHERE ends <= UTC_TIMESTAMP(6)) THEN
    DELETE FROM {prefix}_entries WHERE ends <= UTC_TIMESTAMP(6) ORDER BY ends LIMIT 10;
  END IF;
  START TRANSACTION;
  CALL {prefix}_draw(of_bucket, drawn);
  SELECT IFNULL(MAX(revision), 0) INTO found FROM {prefix}_entries
   WHERE name = of_key AND (ends IS NULL OR ends > UTC_TIMESTAMP(6));
  IF expected >= 0 AND found <> expected THEN
    SET drawn = NULL;
  ELSE
    UPDATE {prefix}_numbers SET last = drawn WHERE bucket = of_bucket;
    IF says IS NULL THEN
      DELETE FROM {prefix}_entries WHERE name = of_key;
    ELSE
      REPLACE INTO {prefix}_entries
      VALUES (of_key, says, drawn, DATE_ADD(UTC_TIMESTAMP(6), INTERVAL lasts MICROSECOND));
    END IF;
  END IF;
  COMMIT;
  SELECT drawn FROM DUAL WHERE drawn IS NOT NULL;
END
$$

CREATE PROCEDURE {prefix}_schema_3() SQL SECURITY INVOKER
BEGIN
  CALL {prefix}_schema_2();
END
$$
