-- Althing's locks and keys. Every change is one procedure call, so a client that stops
-- midway leaves no row locked.
--
-- Tokens and revisions follow the clock, so they keep growing after a restore.

-- Locks a bucket, and returns its next number: at least the time in microseconds. Creates a missing
-- bucket, because a schema-only dump has none.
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

-- A start time in the future means that the clock was set back. The lease restarts, because its
-- remaining time is unknown and its holder may be alive.
CREATE PROCEDURE {prefix}_mend() SQL SECURITY INVOKER
BEGIN
  IF EXISTS (SELECT * FROM {prefix}_leases WHERE begins > UTC_TIMESTAMP(6)) THEN
    UPDATE {prefix}_leases
       SET ends = DATE_ADD(
             UTC_TIMESTAMP(6), INTERVAL TIMESTAMPDIFF(MICROSECOND, begins, ends) MICROSECOND),
           begins = UTC_TIMESTAMP(6)
     WHERE begins > UTC_TIMESTAMP(6);
  END IF;
END
$$

-- Deletes the expired leases of blocking members.
CREATE PROCEDURE {prefix}_clear(
  of_kind VARBINARY(16), of_name VARBINARY(512), below BIGINT, shares BOOLEAN, permits BIGINT
) SQL SECURITY INVOKER
BEGIN
  DECLARE overdue, early BIGINT DEFAULT 0;
  IF permits > 0 THEN
    REPEAT
      SELECT COUNT(IF(nearest.ends <= UTC_TIMESTAMP(6), 1, NULL)),
             COUNT(IF(nearest.begins > UTC_TIMESTAMP(6), 1, NULL)) INTO overdue, early FROM (
        SELECT lease.begins, lease.ends
          FROM {prefix}_places place JOIN {prefix}_leases lease ON lease.id = place.lease
         WHERE place.kind = of_kind AND place.name = of_name AND place.token < below
           AND NOT (shares AND place.is_shared)
         ORDER BY place.token DESC LIMIT permits
      ) nearest;
      IF early > 0 THEN
        CALL {prefix}_mend();
      END IF;
      IF overdue > 0 THEN
        DELETE FROM {prefix}_leases WHERE ends <= UTC_TIMESTAMP(6) AND id IN (
          SELECT nearest.lease FROM (
            SELECT place.lease FROM {prefix}_places place
             WHERE place.kind = of_kind AND place.name = of_name AND place.token < below
               AND NOT (shares AND place.is_shared)
             ORDER BY place.token DESC LIMIT permits
          ) nearest);
      END IF;
    UNTIL overdue = 0 AND early = 0 END REPEAT;
  END IF;
END
$$

CREATE PROCEDURE {prefix}_grant(of_lease BIGINT, lasts BIGINT) SQL SECURITY INVOKER
BEGIN
  -- An expired lease that blocks no claim would otherwise never be found.
  CALL {prefix}_mend();
  IF EXISTS (SELECT * FROM {prefix}_leases WHERE ends <= UTC_TIMESTAMP(6)) THEN
    DELETE FROM {prefix}_leases WHERE ends <= UTC_TIMESTAMP(6) ORDER BY id LIMIT 100;
  END IF;
  INSERT INTO {prefix}_leases (id, begins, ends) VALUES
    (of_lease, UTC_TIMESTAMP(6), DATE_ADD(UTC_TIMESTAMP(6), INTERVAL lasts MICROSECOND));
END
$$

CREATE PROCEDURE {prefix}_renew(of_lease BIGINT, lasts BIGINT) SQL SECURITY INVOKER
BEGIN
  DECLARE done BIGINT;
  UPDATE {prefix}_leases
     SET begins = UTC_TIMESTAMP(6), ends = DATE_ADD(UTC_TIMESTAMP(6), INTERVAL lasts MICROSECOND)
   WHERE id = of_lease AND ends > UTC_TIMESTAMP(6);
  SET done = ROW_COUNT();
  SELECT done FROM DUAL WHERE done > 0;
END
$$

CREATE PROCEDURE {prefix}_revoke(of_lease BIGINT) SQL SECURITY INVOKER
BEGIN
  DELETE FROM {prefix}_leases WHERE id = of_lease;
END
$$

-- Returns the claim's token, then those of its nearest blockers. Returns no rows if the claim is
-- not in the queue; it may just have been removed.
CREATE PROCEDURE {prefix}_standing(
  of_kind VARBINARY(16), of_name VARBINARY(512), own BIGINT, shares BOOLEAN, permits BIGINT
) SQL SECURITY INVOKER
BEGIN
  DECLARE places BIGINT DEFAULT permits + 1;
  SELECT token FROM {prefix}_places
   WHERE kind = of_kind AND name = of_name AND token <= own
     AND (token = own OR NOT (shares AND is_shared))
     AND EXISTS (SELECT * FROM {prefix}_places mine
                  WHERE mine.kind = of_kind AND mine.name = of_name AND mine.token = own)
   ORDER BY token DESC LIMIT places;
END
$$

CREATE PROCEDURE {prefix}_look(
  of_kind VARBINARY(16), of_name VARBINARY(512), of_claim VARBINARY(32),
  shares BOOLEAN, permits BIGINT
) SQL SECURITY INVOKER
BEGIN
  DECLARE own BIGINT;
  SELECT MAX(place.token) INTO own
    FROM {prefix}_places place JOIN {prefix}_leases lease ON lease.id = place.lease
   WHERE place.claim = of_claim AND place.kind = of_kind AND place.name = of_name
     AND lease.ends > UTC_TIMESTAMP(6);
  CALL {prefix}_clear(of_kind, of_name, own, shares, permits);
  CALL {prefix}_standing(of_kind, of_name, own, shares, permits);
END
$$

-- Returns the microseconds until the first lease of these members expires, and the number of
-- members up to the last of them, capped at 100. Returns no rows if a member is gone or may be
-- gone.
CREATE PROCEDURE {prefix}_rest(of_kind VARBINARY(16), of_name VARBINARY(512), tokens LONGBLOB)
SQL SECURITY INVOKER
BEGIN
  DECLARE wanted BIGINT DEFAULT 1 + LENGTH(tokens) - LENGTH(REPLACE(tokens, ',', ''));
  -- The tokens are in descending order.
  DECLARE greatest_one BIGINT DEFAULT SUBSTRING_INDEX(tokens, ',', 1);
  DECLARE smallest BIGINT DEFAULT SUBSTRING_INDEX(tokens, ',', -1);
  SELECT TIMESTAMPDIFF(MICROSECOND, UTC_TIMESTAMP(6), MIN(lease.ends)),
         (SELECT COUNT(*) FROM (
            SELECT token FROM {prefix}_places
             WHERE kind = of_kind AND name = of_name AND token <= greatest_one LIMIT 100
          ) nearest)
    FROM {prefix}_places place JOIN {prefix}_leases lease ON lease.id = place.lease
   WHERE place.kind = of_kind AND place.name = of_name AND place.token >= smallest
     AND place.token <= greatest_one AND FIND_IN_SET(place.token, tokens)
     AND UTC_TIMESTAMP(6) BETWEEN lease.begins AND lease.ends
  HAVING COUNT(*) = wanted;
END
$$

CREATE PROCEDURE {prefix}_leave(
  of_kind VARBINARY(16), of_name VARBINARY(512), of_claim VARBINARY(32)
) SQL SECURITY INVOKER
BEGIN
  DECLARE done BIGINT;
  DELETE FROM {prefix}_places WHERE claim = of_claim AND kind = of_kind AND name = of_name;
  SET done = ROW_COUNT();
  SELECT done FROM DUAL WHERE done > 0;
END
$$

CREATE PROCEDURE {prefix}_say(
  of_kind VARBINARY(16), of_name VARBINARY(512), of_claim VARBINARY(32), says LONGBLOB
) SQL SECURITY INVOKER
BEGIN
  UPDATE {prefix}_places SET payload = says
   WHERE claim = of_claim AND kind = of_kind AND name = of_name;
  SELECT token FROM {prefix}_places WHERE claim = of_claim AND kind = of_kind AND name = of_name;
END
$$

-- Returns each member with its age and remaining lease time, in microseconds.
CREATE PROCEDURE {prefix}_line(of_kind VARBINARY(16), of_name VARBINARY(512)) SQL SECURITY INVOKER
BEGIN
  SELECT place.token, place.is_shared, place.payload,
         TIMESTAMPDIFF(MICROSECOND, place.since, UTC_TIMESTAMP(6)),
         TIMESTAMPDIFF(MICROSECOND, GREATEST(lease.begins, UTC_TIMESTAMP(6)), lease.ends)
    FROM {prefix}_places place JOIN {prefix}_leases lease ON lease.id = place.lease
   WHERE place.kind = of_kind AND place.name = of_name AND lease.ends > UTC_TIMESTAMP(6)
   ORDER BY place.token;
END
$$

CREATE PROCEDURE {prefix}_lines() SQL SECURITY INVOKER
BEGIN
  SELECT DISTINCT place.kind, place.name
    FROM {prefix}_places place JOIN {prefix}_leases lease ON lease.id = place.lease
   WHERE lease.ends > UTC_TIMESTAMP(6);
END
$$

-- Returns the entries in a key range, with their remaining TTL in microseconds.
CREATE PROCEDURE {prefix}_list(
  first_key VARBINARY(2048), last_key VARBINARY(2048), with_values BOOLEAN
) SQL SECURITY INVOKER
BEGIN
  SELECT name, revision, TIMESTAMPDIFF(MICROSECOND, UTC_TIMESTAMP(6), ends),
         IF(with_values, value, NULL)
    FROM {prefix}_entries
   WHERE name BETWEEN first_key AND last_key AND (ends IS NULL OR ends > UTC_TIMESTAMP(6))
   ORDER BY name;
END
$$

-- The next two procedures have a version suffix, because replacing a procedure under the same name
-- makes it briefly unavailable to running clients.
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

-- Marks this version of the schema as fully installed.
CREATE PROCEDURE {prefix}_schema_2() SQL SECURITY INVOKER
BEGIN
  SELECT 1 FROM {prefix}_numbers, {prefix}_leases, {prefix}_places, {prefix}_entries LIMIT 0;
END
$$

CREATE PROCEDURE {prefix}_schema_3() SQL SECURITY INVOKER
BEGIN
  CALL {prefix}_schema_2();
END
$$
