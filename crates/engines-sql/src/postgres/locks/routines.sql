-- Althing's locks and keys. Every change is a single function call, so a client that crashes
-- cannot leave a transaction or its locks open.
--
-- Tokens and revisions follow the clock, so they keep growing after a restore, and after
-- logical replication, which leaves sequences behind.
--
-- The sequence is set only if it lags the clock by over 100,000 microseconds. Other sessions cannot
-- draw that many numbers while one session sets it, so it never goes back.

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

-- Starts a change and locks the given resource or key, if any. Changes to one resource are
-- serialized, so a number drawn under the lock exceeds all earlier ones for it.
CREATE OR REPLACE FUNCTION {prefix}_begin(of_what text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  IF current_setting('transaction_isolation') <> 'read committed' THEN
    RAISE EXCEPTION 'Althing needs the isolation level READ COMMITTED'
      USING ERRCODE = 'invalid_transaction_state';
  END IF;
  IF current_setting('synchronous_commit') IN ('off', 'local', 'remote_write') THEN
    PERFORM set_config('synchronous_commit', 'on', true);
  END IF;
  PERFORM set_config('lock_timeout', '4s', true);
  IF of_what IS NOT NULL THEN
    PERFORM pg_advisory_xact_lock(hashtextextended('{prefix} ' || of_what, 0));
  END IF;
END $$;

-- Whether this kind of resource can have observers, so that every change must notify.
CREATE OR REPLACE FUNCTION {prefix}_is_watched(of_kind text) RETURNS boolean
LANGUAGE sql IMMUTABLE AS $$ SELECT of_kind IN ('election', 'group', 'barrier') $$;

-- Restarts leases that begin in the future, which means that the clock was set back. Their
-- remaining time is unknown, and their holders may still be running.
CREATE OR REPLACE FUNCTION {prefix}_mend() RETURNS void LANGUAGE sql AS $$
  UPDATE {prefix}_leases SET begins = clock_timestamp(), ends = ends - begins + clock_timestamp()
   WHERE begins > clock_timestamp() $$;

-- Returns the tokens of the nearest members that block a claim. Deletes their expired leases first.
CREATE OR REPLACE FUNCTION {prefix}_ahead(
  of_kind text, of_name text, below bigint, shares boolean, permits bigint
) RETURNS bigint[] LANGUAGE plpgsql AS $$
DECLARE
  tokens bigint[];
  overdue bigint[];
  is_early boolean;
BEGIN
  IF permits = 0 THEN
    RETURN '{}';
  END IF;
  LOOP
    SELECT array_agg(nearest.token ORDER BY nearest.token DESC),
           array_agg(nearest.lease) FILTER (WHERE nearest.ends <= clock_timestamp()),
           bool_or(nearest.begins > clock_timestamp())
      INTO tokens, overdue, is_early
      FROM (SELECT place.token, place.lease, lease.begins, lease.ends
              FROM {prefix}_places place JOIN {prefix}_leases lease ON lease.id = place.lease
             WHERE place.kind = of_kind AND place.name = of_name AND place.token < below
               AND NOT (shares AND place.is_shared)
             ORDER BY place.token DESC LIMIT permits) nearest;
    IF overdue IS NULL AND is_early IS NOT TRUE THEN
      RETURN coalesce(tokens, '{}');
    END IF;
    PERFORM {prefix}_begin(NULL);
    PERFORM {prefix}_mend();
    DELETE FROM {prefix}_leases WHERE id = ANY (overdue) AND ends <= clock_timestamp();
  END LOOP;
END $$;

CREATE OR REPLACE FUNCTION {prefix}_grant(of_lease bigint, lasts bigint) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
  PERFORM {prefix}_begin(NULL);
  -- Deletes expired leases that block no waiter, because nothing else would.
  PERFORM {prefix}_mend();
  DELETE FROM {prefix}_leases WHERE id IN (
    SELECT id FROM {prefix}_leases WHERE ends <= clock_timestamp()
     ORDER BY id LIMIT 100 FOR UPDATE SKIP LOCKED);
  INSERT INTO {prefix}_leases (id, begins, ends)
  VALUES (of_lease, clock_timestamp(), clock_timestamp() + lasts * interval '1 microsecond');
END $$;

CREATE OR REPLACE FUNCTION {prefix}_renew(of_lease bigint, lasts bigint) RETURNS SETOF bigint
LANGUAGE plpgsql AS $$
BEGIN
  PERFORM {prefix}_begin(NULL);
  RETURN QUERY UPDATE {prefix}_leases
    SET begins = clock_timestamp(), ends = clock_timestamp() + lasts * interval '1 microsecond'
    WHERE id = of_lease AND ends > clock_timestamp() RETURNING id;
END $$;

CREATE OR REPLACE FUNCTION {prefix}_revoke(of_lease bigint) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  place record;
BEGIN
  PERFORM {prefix}_begin(NULL);
  FOR place IN DELETE FROM {prefix}_places WHERE lease = of_lease RETURNING token, kind, name LOOP
    PERFORM pg_notify('{prefix}', place.token || ' ' || place.kind || '/' || place.name);
  END LOOP;
  DELETE FROM {prefix}_leases WHERE id = of_lease;
END $$;

-- Adds a claim to a wait queue. Returns its token, then the tokens of its blockers. Returns 0 if
-- the lease has expired, and no rows if the claim is blocked and does not wait.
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

-- Returns the same rows as the function above, or none if the claim is not in the queue.
CREATE OR REPLACE FUNCTION {prefix}_look(
  of_kind text, of_name text, of_claim text, shares boolean, permits bigint
) RETURNS SETOF bigint LANGUAGE plpgsql AS $$
DECLARE
  own bigint;
  ahead bigint[];
BEGIN
  SELECT place.token INTO own
    FROM {prefix}_places place JOIN {prefix}_leases lease ON lease.id = place.lease
   WHERE place.claim = of_claim AND place.kind = of_kind AND place.name = of_name
     AND lease.ends > clock_timestamp();
  IF own IS NOT NULL THEN
    ahead := {prefix}_ahead(of_kind, of_name, own, shares, permits);
    RETURN NEXT own;
    RETURN QUERY SELECT unnest(ahead);
  END IF;
END $$;

-- Returns the shortest remaining lease of these members, in microseconds. Returns no rows if one of
-- them is gone, or its lease has expired or begins in the future.
CREATE OR REPLACE FUNCTION {prefix}_rest(of_kind text, of_name text, tokens text)
RETURNS SETOF bigint LANGUAGE plpgsql AS $$
DECLARE
  wanted bigint[] := string_to_array(tokens, ',');
BEGIN
  RETURN QUERY
  SELECT ceil(extract(epoch FROM min(lease.ends) - clock_timestamp()) * 1000000)::bigint
    FROM {prefix}_places place JOIN {prefix}_leases lease ON lease.id = place.lease
   WHERE place.kind = of_kind AND place.name = of_name AND place.token = ANY (wanted)
     AND clock_timestamp() BETWEEN lease.begins AND lease.ends
  HAVING count(*) = cardinality(wanted);
END $$;

-- Leaves a wait queue without waiting for the disk. A crash can restore the row while its lease is
-- still valid, so the client later repeats the release with the function below.
CREATE OR REPLACE FUNCTION {prefix}_leave(of_kind text, of_name text, of_claim text)
RETURNS SETOF bigint LANGUAGE plpgsql AS $$
DECLARE
  own bigint;
BEGIN
  -- Under this lock, a concurrent claim either sees the removal or gets the notification.
  PERFORM {prefix}_begin(of_kind || '/' || of_name);
  PERFORM set_config('synchronous_commit', 'off', true);
  DELETE FROM {prefix}_places
   WHERE claim = of_claim AND kind = of_kind AND name = of_name RETURNING token INTO own;
  IF own IS NULL THEN
    RETURN;
  END IF;
  IF {prefix}_is_watched(of_kind) OR EXISTS (
    SELECT FROM {prefix}_places WHERE kind = of_kind AND name = of_name AND token > own
  ) THEN
    PERFORM pg_notify('{prefix}', own || ' ' || of_kind || '/' || of_name);
  END IF;
  RETURN NEXT own;
END $$;

-- Repeats the release of these claims, and makes it and all earlier commits durable.
CREATE OR REPLACE FUNCTION {prefix}_settle(claims text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  place record;
BEGIN
  PERFORM {prefix}_begin(NULL);
  FOR place IN DELETE FROM {prefix}_places WHERE claim = ANY (string_to_array(claims, ','))
               RETURNING token, kind, name LOOP
    PERFORM pg_notify('{prefix}', place.token || ' ' || place.kind || '/' || place.name);
  END LOOP;
  -- A transaction without writes would not wait for the disk.
  PERFORM pg_logical_emit_message(true, '{prefix}', '');
END $$;

CREATE OR REPLACE FUNCTION {prefix}_say(of_kind text, of_name text, of_claim text, says bytea)
RETURNS SETOF bigint LANGUAGE plpgsql AS $$
BEGIN
  PERFORM {prefix}_begin(NULL);
  RETURN QUERY UPDATE {prefix}_places SET payload = says
    WHERE claim = of_claim AND kind = of_kind AND name = of_name RETURNING token;
  PERFORM pg_notify('{prefix}', '0 ' || of_kind || '/' || of_name);
END $$;

-- Lists the members of a queue, with their age and remaining lease in microseconds.
CREATE OR REPLACE FUNCTION {prefix}_line(of_kind text, of_name text)
RETURNS TABLE (token bigint, shared bigint, payload bytea, age bigint, rest bigint)
LANGUAGE sql AS $$
  SELECT place.token, place.is_shared::int::bigint, place.payload,
         (extract(epoch FROM clock_timestamp() - place.since) * 1000000)::bigint,
         ceil(extract(epoch FROM lease.ends - greatest(lease.begins, clock_timestamp()))
              * 1000000)::bigint
    FROM {prefix}_places place JOIN {prefix}_leases lease ON lease.id = place.lease
   WHERE place.kind = of_kind AND place.name = of_name AND lease.ends > clock_timestamp()
   ORDER BY place.token $$;

CREATE OR REPLACE FUNCTION {prefix}_lines() RETURNS TABLE (kind text, name text)
LANGUAGE sql AS $$
  SELECT DISTINCT place.kind, place.name
    FROM {prefix}_places place JOIN {prefix}_leases lease ON lease.id = place.lease
   WHERE lease.ends > clock_timestamp() $$;

-- Lists the entries in an inclusive key range, with their remaining time in microseconds.
CREATE OR REPLACE FUNCTION {prefix}_list(first_key text, last_key text, with_values boolean)
RETURNS TABLE (key text, revision bigint, rest bigint, value bytea) LANGUAGE sql AS $$
  SELECT entry.key, entry.revision,
         ceil(extract(epoch FROM entry.ends - clock_timestamp()) * 1000000)::bigint,
         CASE WHEN with_values THEN entry.value END
    FROM {prefix}_entries entry
   WHERE entry.key BETWEEN first_key AND last_key
     AND (entry.ends IS NULL OR entry.ends > clock_timestamp())
   ORDER BY entry.key $$;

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
  -- The index cannot compare with clock_timestamp(), so each write would visit all keys with a TTL.
  IF (SELECT min(ends) FROM {prefix}_entries) <= statement_timestamp() THEN
    DELETE FROM {prefix}_entries WHERE key IN (
      SELECT key FROM {prefix}_entries WHERE ends <= statement_timestamp()
       ORDER BY ends LIMIT 10 FOR UPDATE SKIP LOCKED);
  END IF;
  PERFORM pg_notify('{prefix}', '0 key/' || of_key);
  RETURN NEXT new_revision;
END $$;

-- Sets up a session for advisory locks. A crash can lose drawn numbers, so the first session after
-- it advances the sequence to the clock, and by at least 2^20 in case the clock was set back. A
-- longer skip would stay ahead of the clock, and a restore would then repeat its numbers.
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

-- Returns the waiter ID of a backend that started waiting at this time. It exceeds all tokens.
CREATE OR REPLACE FUNCTION {prefix}_place(since timestamptz, process int) RETURNS bigint
LANGUAGE sql AS $$
  SELECT (1::bigint << 61) + ((extract(epoch FROM since) * 1000000)::bigint << 9) + (process & 511)
$$;

-- Returns which of these backends (comma-separated PIDs) wait for an advisory lock, with their
-- waiter IDs. PL/pgSQL defers resolving waitstart, which servers before version 14 lack.
CREATE OR REPLACE FUNCTION {prefix}_waits(processes text)
RETURNS TABLE (process bigint, place bigint) LANGUAGE plpgsql AS $$
BEGIN
  RETURN QUERY SELECT pid::bigint, {prefix}_place(waitstart, pid) FROM pg_locks
   WHERE locktype = 'advisory' AND waitstart IS NOT NULL
     AND pid = ANY (string_to_array(processes, ',')::int[]);
END $$;

-- Lists the holders and then the waiters of an advisory lock: token or waiter ID, whether the lock
-- is shared, and application name.
--
-- A holder publishes its token as a second advisory lock with the key token + 2^62. That is the
-- cheapest state that ends with the session.
CREATE OR REPLACE FUNCTION {prefix}_sessions(of_line text)
RETURNS TABLE (token bigint, shares boolean, says text) LANGUAGE plpgsql AS $$
BEGIN
  RETURN QUERY
  SELECT COALESCE(max(number.classid::bigint << 32 | number.objid::bigint) - (1::bigint << 62),
                  {prefix}_place(lock.waitstart, lock.pid)),
         lock.mode = 'ShareLock', activity.application_name
    FROM pg_locks lock
    LEFT JOIN pg_locks number ON lock.granted AND number.pid = lock.pid
                             AND number.locktype = 'advisory'
                             AND (number.classid, number.objid) <> (lock.classid, lock.objid)
    JOIN pg_stat_activity activity ON activity.pid = lock.pid AND activity.datid = lock.database
   WHERE lock.locktype = 'advisory' AND lock.objsubid = 1
     AND lock.classid::bigint << 32 | lock.objid::bigint = hashtextextended(of_line, 0)
     AND activity.datname = current_database()
     AND (number.pid IS NOT NULL OR lock.waitstart IS NOT NULL)
   GROUP BY lock.pid, lock.granted, lock.mode, lock.waitstart, activity.application_name
   ORDER BY lock.granted DESC, 1;
END $$;

-- Other functions call these two, so every role needs them, whatever the default privileges are.
GRANT EXECUTE ON FUNCTION {prefix}_catch_up, {prefix}_draw TO PUBLIC;

-- Marks the schema as complete and at version 5.
CREATE OR REPLACE FUNCTION {prefix}_schema_5() RETURNS void LANGUAGE sql AS $$ SELECT $$;

CREATE OR REPLACE FUNCTION {prefix}_schema_6() RETURNS void LANGUAGE sql AS $$ SELECT $$;
