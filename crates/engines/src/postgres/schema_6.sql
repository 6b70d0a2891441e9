-- Version 6: tokens and revisions follow the clock, so they keep growing after a restore, and after
-- logical replication, which leaves sequences behind.
--
-- The sequence may lag by 100,000 microseconds. Other sessions cannot draw that many numbers while
-- one sets it, so it never goes back.

-- Advances the sequence to the current time. It has its owner's rights, because clients need only
-- USAGE on the sequence.
CREATE OR REPLACE FUNCTION {prefix}_catch_up(numbers regclass) RETURNS void LANGUAGE plpgsql
SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  moment bigint;
BEGIN
  IF NOT EXISTS (SELECT FROM pg_class WHERE oid = numbers AND relname = '{prefix}_numbers') THEN
    RAISE EXCEPTION '% is not the sequence of Althing', numbers;
  END IF;
  -- {prefix}_attend sets the sequence under the same lock.
  PERFORM pg_advisory_xact_lock(hashtextextended('{prefix} awake', 0));
  moment := date_part('epoch', clock_timestamp()) * 1000000;
  IF nextval(numbers) < moment - 100000 THEN
    PERFORM setval(numbers, moment);
  END IF;
  -- The rollback frees the lock before the caller commits. It does not undo setval.
  RAISE SQLSTATE 'AL001';
EXCEPTION WHEN SQLSTATE 'AL001' THEN
  NULL;
END $$;

-- Returns a new token or revision.
CREATE OR REPLACE FUNCTION {prefix}_draw() RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
  drawn bigint := nextval('{prefix}_numbers');
BEGIN
  IF drawn >= (date_part('epoch', clock_timestamp()) * 1000000)::bigint - 100000 THEN
    RETURN drawn;
  END IF;
  PERFORM {prefix}_catch_up('{prefix}_numbers');
  RETURN nextval('{prefix}_numbers');
END $$;

-- Roles that may call the functions below keep working, whatever the default privileges are.
GRANT EXECUTE ON FUNCTION {prefix}_catch_up, {prefix}_draw TO PUBLIC;

-- These differ from version 5 only in how they draw their number.
CREATE OR REPLACE FUNCTION {prefix}_enter(
  of_kind text, of_name text, of_claim text, of_lease bigint,
  shares boolean, permits bigint, waits boolean, says bytea
) RETURNS SETOF bigint LANGUAGE plpgsql AS $$
DECLARE
  own bigint;
  ahead bigint[];
BEGIN
  PERFORM {prefix}_begin(of_kind || '/' || of_name);
  IF NOT EXISTS (
    SELECT FROM {prefix}_leases WHERE id = of_lease AND ends > clock_timestamp()
  ) THEN
    RETURN NEXT 0;
    RETURN;
  END IF;
  SELECT token INTO own FROM {prefix}_places
   WHERE claim = of_claim AND kind = of_kind AND name = of_name;
  ahead := {prefix}_ahead(
    of_kind, of_name, coalesce(own, 9223372036854775807), shares, permits);
  IF own IS NULL THEN
    IF NOT waits AND permits > 0 AND cardinality(ahead) >= permits THEN
      RETURN;
    END IF;
    own := {prefix}_draw();
    INSERT INTO {prefix}_places (kind, name, token, claim, lease, is_shared, payload)
    VALUES (of_kind, of_name, own, of_claim, of_lease, shares, says);
    IF {prefix}_is_watched(of_kind) THEN
      PERFORM pg_notify('{prefix}', '0 ' || of_kind || '/' || of_name);
    END IF;
  END IF;
  RETURN NEXT own;
  RETURN QUERY SELECT unnest(ahead);
END $$;

CREATE OR REPLACE FUNCTION {prefix}_write(of_key text, expected bigint, says bytea, lasts bigint)
RETURNS SETOF bigint LANGUAGE plpgsql AS $$
DECLARE
  found_revision bigint;
  new_revision bigint;
  new_end timestamptz;
BEGIN
  PERFORM {prefix}_begin('key/' || of_key);
  SELECT revision INTO found_revision FROM {prefix}_entries
   WHERE key = of_key AND (ends IS NULL OR ends > clock_timestamp());
  IF expected >= 0 AND coalesce(found_revision, 0) <> expected THEN
    RETURN;
  END IF;
  new_revision := {prefix}_draw();
  IF says IS NULL THEN
    DELETE FROM {prefix}_entries WHERE key = of_key;
  ELSE
    new_end := clock_timestamp() + lasts * interval '1 microsecond';
    INSERT INTO {prefix}_entries VALUES (of_key, says, new_revision, new_end)
    ON CONFLICT (key) DO UPDATE
       SET value = says, revision = new_revision, ends = new_end;
  END IF;
  DELETE FROM {prefix}_entries WHERE key IN (
    SELECT key FROM {prefix}_entries WHERE ends <= clock_timestamp()
     ORDER BY ends LIMIT 10 FOR UPDATE SKIP LOCKED);
  PERFORM pg_notify('{prefix}', '0 key/' || of_key);
  RETURN NEXT new_revision;
END $$;

-- The clock covers the numbers that a crash has lost, and the skip only matters if it was set
-- back. A longer skip would stay ahead of the clock, and a restore would then repeat its numbers.
CREATE OR REPLACE FUNCTION {prefix}_attend(lasts bigint) RETURNS bigint LANGUAGE plpgsql AS $$
BEGIN
  IF NOT EXISTS (SELECT FROM {prefix}_awake) THEN
    PERFORM {prefix}_begin('awake');
    IF NOT EXISTS (SELECT FROM {prefix}_awake) THEN
      PERFORM setval('{prefix}_numbers', greatest(nextval('{prefix}_numbers') + (1 << 20),
        (date_part('epoch', clock_timestamp()) * 1000000)::bigint));
      INSERT INTO {prefix}_awake VALUES (clock_timestamp());
    END IF;
  END IF;
  PERFORM set_config('idle_session_timeout', lasts::text, false);
  -- Lock waits have no time limit. Older servers lack transaction_timeout.
  PERFORM set_config(name, '0', false) FROM pg_settings
    WHERE name IN ('statement_timeout', 'lock_timeout', 'transaction_timeout');
  BEGIN
    -- Removes disconnected waiters from the queue. Some platforms do not support this.
    PERFORM set_config('client_connection_check_interval', '1s', false);
  EXCEPTION WHEN invalid_parameter_value THEN
    NULL;
  END;
  RETURN pg_backend_pid();
END $$;

CREATE OR REPLACE FUNCTION {prefix}_schema_6() RETURNS void LANGUAGE sql AS $$ SELECT $$;
