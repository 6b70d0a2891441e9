-- Althing's message queues. Every change is a single function call.
--
-- A session keeps its query plans while a table grows from empty to millions of rows. Each query
-- therefore has one possible plan: the functions turn off scans of whole tables, there are no
-- joins, and all indexes of the messages but the primary key are partial.
--
-- An open snapshot, as of a backup, keeps every dead row. Two rules keep calls from reading those:
--
-- - Both indexes of the groups end with `generation`, which rises with every 32 sent or settled
--   messages. A lookup starts at the highest and stops at the first live row.
-- - A scan of waiting or leased messages starts at the group's low-water mark for that state.
--   Whoever makes a message due before the mark lowers it, under the group's lock. A settlement
--   raises the marks.

CREATE OR REPLACE FUNCTION {prefix}_queue_group(of_queue text, of_name text)
RETURNS SETOF {prefix}_queue_groups LANGUAGE sql STABLE AS $$
  SELECT * FROM {prefix}_queue_groups
   WHERE queue = of_queue AND name = of_name ORDER BY generation DESC LIMIT 1 $$;

CREATE OR REPLACE FUNCTION {prefix}_queue_micros(moment timestamptz) RETURNS bigint
LANGUAGE sql STABLE AS $$ SELECT (extract(epoch FROM moment) * 1000000)::bigint $$;

-- Returns the first time from `since` on at which a message in this state is due.
CREATE OR REPLACE FUNCTION {prefix}_queue_next_due(
  of_group bigint, of_state {prefix}_queue_state, since timestamptz
) RETURNS SETOF timestamptz LANGUAGE sql STABLE AS $$
  SELECT due FROM {prefix}_queue_messages
   WHERE group_id = of_group AND state = of_state AND due >= since ORDER BY due LIMIT 1 $$;

-- Lowers the marks of a locked group. NULL leaves a mark as it is.
CREATE OR REPLACE FUNCTION {prefix}_queue_lower(
  of_group bigint, waiting timestamptz, leased timestamptz
) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  UPDATE {prefix}_queue_groups
     SET waiting_from = least(waiting_from, waiting), leased_from = least(leased_from, leased)
   WHERE ctid = (SELECT ctid FROM {prefix}_queue_groups
                  WHERE id = of_group ORDER BY generation DESC LIMIT 1)
     AND (waiting < waiting_from OR leased < leased_from);
END $$;

-- Names the advisory lock that claims share. They do not lock the group, so `leased_from` may rise
-- only while none is running.
CREATE OR REPLACE FUNCTION {prefix}_queue_claims(of_queue text, of_name text) RETURNS bigint
LANGUAGE sql IMMUTABLE AS $$
  SELECT hashtextextended('{prefix} claims ' || of_queue || '/' || of_name, 0) $$;

-- Starts a change and locks a group. Returns NULL if the group does not exist.
CREATE OR REPLACE FUNCTION {prefix}_queue_lock(of_queue text, of_name text)
RETURNS {prefix}_queue_groups LANGUAGE plpgsql AS $$
DECLARE
  locked {prefix}_queue_groups;
BEGIN
  PERFORM {prefix}_begin(NULL);
  SELECT * INTO locked FROM {prefix}_queue_groups
   WHERE queue = of_queue AND name = of_name ORDER BY generation DESC LIMIT 1 FOR UPDATE;
  RETURN locked;
END $$;

-- Returns the oldest unfinished message of a key.
CREATE OR REPLACE FUNCTION {prefix}_queue_first(of_group bigint, of_key text) RETURNS SETOF bigint
LANGUAGE sql STABLE AS $$
  SELECT handle FROM {prefix}_queue_messages
   WHERE group_id = of_group AND key = of_key AND state < 'dead' ORDER BY position LIMIT 1 $$;

-- Offers the next message of each key whose current one has finished.
CREATE OR REPLACE FUNCTION {prefix}_queue_unblock(of_group bigint, keys text[]) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
  earliest timestamptz;
BEGIN
  WITH offered AS (
    UPDATE {prefix}_queue_messages SET state = 'waiting' WHERE handle = ANY (ARRAY(
      SELECT (SELECT * FROM {prefix}_queue_first(of_group, freed))
        FROM unnest(keys) freed WHERE freed IS NOT NULL)) RETURNING due)
  SELECT min(due) INTO earliest FROM offered;
  IF earliest IS NOT NULL THEN
    PERFORM {prefix}_queue_lower(of_group, earliest, NULL);
  END IF;
END $$;

CREATE OR REPLACE FUNCTION {prefix}_queue_create(of_queue text, of_name text) RETURNS void
LANGUAGE plpgsql {settings} AS $$
BEGIN
  -- The unique index compares only rows of one generation.
  PERFORM {prefix}_begin('queue ' || of_queue || '/' || of_name);
  INSERT INTO {prefix}_queue_groups (queue, name) SELECT of_queue, of_name
   WHERE NOT EXISTS (SELECT FROM {prefix}_queue_group(of_queue, of_name)) ON CONFLICT DO NOTHING;
END $$;

CREATE OR REPLACE FUNCTION {prefix}_queue_detach(of_queue text, of_name text) RETURNS void
LANGUAGE plpgsql {settings} AS $$
BEGIN
  PERFORM {prefix}_begin(NULL);
  UPDATE {prefix}_queue_groups SET queue = NULL WHERE queue = of_queue AND name = of_name;
END $$;

-- Deletes some rows of a detached group. Returns no row if there is no such group.
CREATE OR REPLACE FUNCTION {prefix}_queue_sweep() RETURNS SETOF bigint
LANGUAGE plpgsql {settings} AS $$
DECLARE
  detached bigint;
BEGIN
  PERFORM {prefix}_begin(NULL);
  SELECT id INTO detached FROM {prefix}_queue_groups WHERE queue IS NULL LIMIT 1 FOR UPDATE;
  IF FOUND THEN
    DELETE FROM {prefix}_queue_messages WHERE handle = ANY (ARRAY(
      SELECT handle FROM {prefix}_queue_messages WHERE group_id = detached AND due IS NOT NULL
       UNION ALL
      SELECT handle FROM {prefix}_queue_messages WHERE group_id = detached AND state = 'dead'
       LIMIT {rows_max}));
    IF NOT FOUND THEN
      DELETE FROM {prefix}_queue_groups WHERE id = detached;
    END IF;
    RETURN NEXT detached;
  END IF;
END $$;

CREATE OR REPLACE FUNCTION {prefix}_queue_names() RETURNS TABLE (of_queue text, of_name text)
LANGUAGE sql AS $$ SELECT queue, name FROM {prefix}_queue_groups WHERE queue IS NOT NULL $$;

-- Returns for each ID the message that has it, after deleting those whose retention has ended.
CREATE OR REPLACE FUNCTION {prefix}_queue_known(of_group bigint, ids text[]) RETURNS bigint[]
LANGUAGE plpgsql AS $$
DECLARE
  known bigint[];
BEGIN
  LOOP
    known := ARRAY(SELECT (SELECT handle FROM {prefix}_queue_messages
                            WHERE group_id = of_group AND id = given) FROM unnest(ids) given);
    -- The cast keeps the index on `due` out of the plan.
    DELETE FROM {prefix}_queue_messages
     WHERE handle = ANY (known) AND state = 'done' AND (due <= clock_timestamp())::int = 1;
    EXIT WHEN NOT FOUND;
  END LOOP;
  RETURN known;
END $$;

-- Returns the number of messages that were duplicates in every group. The IDs are distinct:
-- `repeated` counts those that the client has dropped. `is_plain` means that there is no key and no
-- chosen ID.
CREATE OR REPLACE FUNCTION {prefix}_queue_send(
  of_queue text, repeated bigint, is_plain boolean,
  delays bigint[], bodies bytea[], all_headers text[], ids text[], keys text[]
) RETURNS bigint LANGUAGE plpgsql {settings} AS $$
DECLARE
  target record;
  previous text := '';
  moment timestamptz;
  known bigint[];
  dropped bigint[];
  stored bigint;
BEGIN
  PERFORM {prefix}_begin(NULL);
  LOOP
    LOOP
      SELECT ctid, id, name, sent INTO target FROM {prefix}_queue_groups
       WHERE queue = of_queue AND name > previous ORDER BY name, generation DESC LIMIT 1 FOR UPDATE;
      EXIT WHEN NOT FOUND;
      previous := target.name;
      moment := clock_timestamp();
      IF is_plain THEN
        INSERT INTO {prefix}_queue_messages
               (group_id, position, ready_at, due, state, id, unindexed_id, headers, body)
        SELECT target.id, target.sent + n, moment + delay * interval '1 microsecond',
               moment + delay * interval '1 microsecond', 'waiting',
               CASE WHEN delay > 0 THEN id END, CASE WHEN delay = 0 THEN id END, headers, body
          FROM unnest(delays, bodies, all_headers, ids)
               WITH ORDINALITY given (delay, body, headers, id, n);
        GET DIAGNOSTICS stored = ROW_COUNT;
      ELSE
        known := {prefix}_queue_known(target.id, ids);
        INSERT INTO {prefix}_queue_messages
               (group_id, position, ready_at, due, state, id, key, headers, body)
        SELECT target.id, target.sent + row_number() OVER (ORDER BY n), ready, ready,
               CASE WHEN key IS NULL THEN 'waiting'::{prefix}_queue_state
                    WHEN turn > 1 THEN 'blocked'
                    WHEN (SELECT * FROM {prefix}_queue_first(target.id, key)) IS NULL THEN 'waiting'
                    ELSE 'blocked' END,
               id, key, headers, body
          FROM (SELECT *, moment + delay * interval '1 microsecond' AS ready,
                       row_number() OVER (PARTITION BY key COLLATE "C" ORDER BY n) AS turn
                  FROM unnest(delays, bodies, all_headers, ids, keys, known)
                       WITH ORDINALITY given (delay, body, headers, id, key, earlier, n)
                 WHERE earlier IS NULL) fresh;
        GET DIAGNOSTICS stored = ROW_COUNT;
        dropped := ARRAY(SELECT CASE WHEN here IS NOT NULL THEN elsewhere END
                           FROM unnest(known, coalesce(dropped, known)) given (here, elsewhere));
      END IF;
      UPDATE {prefix}_queue_groups
         SET duplicates = duplicates + repeated + cardinality(delays) - stored,
             sent = sent + stored, waiting_from = least(waiting_from, moment),
             changes = changes + cardinality(delays),
             generation = (changes + cardinality(delays)) / 32
       WHERE ctid = target.ctid;
    END LOOP;
    EXIT WHEN previous <> '';
    PERFORM {prefix}_queue_create(of_queue, 'default');
  END LOOP;
  RETURN coalesce(cardinality(array_remove(dropped, NULL)), 0);
END $$;

-- Returns the receipts that were held. The kinds are 0 done, 1 done with a result, 2 retry,
-- 3 release and 4 dead.
CREATE OR REPLACE FUNCTION {prefix}_queue_settle(
  of_queue text, of_name text, retention bigint,
  handles bigint[], tokens bigint[], kinds bigint[], delays bigint[], reasons text[],
  results bytea[]
) RETURNS TABLE (held bigint, held_token bigint) LANGUAGE plpgsql {settings} AS $$
DECLARE
  locked {prefix}_queue_groups := {prefix}_queue_lock(of_queue, of_name);
  moment timestamptz := clock_timestamp();
  kept_until timestamptz := moment + retention * interval '1 microsecond';
  given record;
  ended bigint[];
  its_key text;
  keys text[] := '{}';
  its_due timestamptz;
  finished bigint := locked.done + locked.dead;
  raises_marks boolean := finished / 16 < (finished + cardinality(handles)) / 16;
  lease_end timestamptz;
BEGIN
  IF raises_marks THEN
    SELECT due INTO lease_end FROM {prefix}_queue_messages WHERE handle = handles[1];
  END IF;
  -- The messages of one claim share their token.
  FOR given IN SELECT token, array_agg(handle) AS handles
                 FROM unnest(handles, tokens, kinds) it (handle, token, kind)
                WHERE kind = 0 GROUP BY token LOOP
    WITH deleted AS (
      DELETE FROM {prefix}_queue_messages
       WHERE handle = ANY (given.handles) AND token = given.token AND state = 'leased'
         AND group_id = locked.id AND coalesce(starts_with(id, '{generated}'), true)
      RETURNING handle, key)
    SELECT coalesce(array_agg(handle), '{}'), keys || array_agg(key) FILTER (WHERE key IS NOT NULL)
      INTO ended, keys FROM deleted;
    IF cardinality(ended) < cardinality(given.handles) THEN
      WITH kept AS (
        UPDATE {prefix}_queue_messages SET state = 'done', due = kept_until, headers = '', body = ''
         WHERE handle = ANY (given.handles) AND token = given.token AND state = 'leased'
           AND group_id = locked.id RETURNING handle, key)
      SELECT ended || array_agg(handle), keys || array_agg(key) FILTER (WHERE key IS NOT NULL)
        INTO ended, keys FROM kept;
    END IF;
    locked.done := locked.done + cardinality(ended);
    RETURN QUERY SELECT unnest(ended), given.token;
  END LOOP;
  FOR given IN SELECT *, moment + delay * interval '1 microsecond' AS ready
                 FROM unnest(handles, tokens, kinds, delays, reasons, results)
                      it (handle, token, kind, delay, reason, result)
                WHERE kind <> 0 LOOP
    UPDATE {prefix}_queue_messages
       SET state = CASE given.kind WHEN 1 THEN 'done'::{prefix}_queue_state WHEN 4 THEN 'dead'
                                   ELSE 'waiting' END,
           due = CASE given.kind WHEN 1 THEN kept_until WHEN 2 THEN given.ready
                                 WHEN 3 THEN ready_at END,
           ready_at = CASE given.kind WHEN 2 THEN given.ready WHEN 4 THEN moment ELSE ready_at END,
           attempts = attempts - (given.kind = 3)::int,
           completion = CASE WHEN given.kind IN (1, 4) THEN locked.completions + 1 END,
           reason = given.reason, result = given.result,
           id = coalesce(id, CASE WHEN given.kind <> 3 THEN unindexed_id END)
     WHERE handle = given.handle AND token = given.token AND state = 'leased'
       AND group_id = locked.id RETURNING handle, token, key, due
      INTO held, held_token, its_key, its_due;
    CONTINUE WHEN NOT FOUND;
    RETURN NEXT;
    IF given.kind IN (2, 3) THEN
      locked.waiting_from := least(locked.waiting_from, its_due);
      CONTINUE;
    END IF;
    keys := keys || its_key;
    locked.completions := locked.completions + 1;
    locked.done := locked.done + (given.kind = 1)::int;
    locked.dead := locked.dead + (given.kind = 4)::int;
  END LOOP;
  IF raises_marks THEN
    locked.waiting_from := least(moment,
      (SELECT * FROM {prefix}_queue_next_due(locked.id, 'waiting', locked.waiting_from)));
  END IF;
  -- Claims then wait for this commit, so it is rare.
  IF raises_marks AND locked.marked_at NOT BETWEEN moment - interval '250 ms' AND moment THEN
    IF pg_try_advisory_xact_lock({prefix}_queue_claims(of_queue, of_name)) THEN
      locked.marked_at := moment;
      locked.leased_from := least(coalesce(lease_end, moment),
        (SELECT * FROM {prefix}_queue_next_due(locked.id, 'leased', locked.leased_from)));
    END IF;
  END IF;
  locked.changes := locked.changes + coalesce(cardinality(handles), 0);
  UPDATE {prefix}_queue_groups
     SET done = locked.done, dead = locked.dead, completions = locked.completions,
         changes = locked.changes, generation = locked.changes / 32, marked_at = locked.marked_at,
         waiting_from = locked.waiting_from, leased_from = locked.leased_from
   WHERE id = locked.id AND generation = locked.generation;
  IF keys <> '{}' THEN
    PERFORM {prefix}_queue_unblock(locked.id, keys);
  END IF;
END $$;

CREATE OR REPLACE FUNCTION {prefix}_queue_read(of_token bigint, handles bigint[]) RETURNS TABLE (
  its_handle bigint, its_token bigint, attempt bigint,
  its_id text, its_key text, its_headers text, its_body bytea
) LANGUAGE sql {settings} AS $$
  SELECT handle, token, attempts, coalesce(id, unindexed_id), key, headers, body
    FROM {prefix}_queue_messages
   WHERE handle = ANY (handles) AND token = of_token ORDER BY ready_at, position $$;

-- Returns the receipts that are held. The group's lock prevents a deadlock with a settlement.
CREATE OR REPLACE FUNCTION {prefix}_queue_renew(
  of_queue text, of_name text, lasts bigint, handles bigint[], tokens bigint[]
) RETURNS TABLE (held bigint, held_token bigint) LANGUAGE plpgsql {settings} AS $$
DECLARE
  locked {prefix}_queue_groups := {prefix}_queue_lock(of_queue, of_name);
  ends timestamptz := clock_timestamp() + lasts * interval '1 microsecond';
  given record;
BEGIN
  IF ends < locked.leased_from THEN
    PERFORM {prefix}_queue_lower(locked.id, NULL, ends);
  END IF;
  FOR given IN SELECT token, array_agg(handle) AS handles
                 FROM unnest(handles, tokens) it (handle, token) GROUP BY token LOOP
    RETURN QUERY UPDATE {prefix}_queue_messages SET due = ends
      WHERE handle = ANY (given.handles) AND token = given.token AND state = 'leased'
        AND group_id = locked.id RETURNING handle, token;
  END LOOP;
END $$;

-- Deletes some done messages whose retention has ended, and returns their number.
CREATE OR REPLACE FUNCTION {prefix}_queue_forget(of_queue text, of_name text) RETURNS bigint
LANGUAGE plpgsql {settings} AS $$
DECLARE
  moment timestamptz := clock_timestamp();
  deleted bigint;
BEGIN
  DELETE FROM {prefix}_queue_messages WHERE handle = ANY (ARRAY(
    SELECT handle FROM {prefix}_queue_messages
     WHERE group_id = (SELECT id FROM {prefix}_queue_group(of_queue, of_name))
       AND state = 'done' AND due <= moment LIMIT {rows_max} FOR UPDATE SKIP LOCKED));
  GET DIAGNOSTICS deleted = ROW_COUNT;
  RETURN deleted;
END $$;

-- Counts up to `most` delayed messages. If there are that many, it counts as many ready ones.
CREATE OR REPLACE FUNCTION {prefix}_queue_counts_4(of_queue text, of_name text, most bigint)
RETURNS TABLE (
  sent bigint, done bigint, dead bigint, purged bigint, duplicates bigint, leased bigint,
  delayed bigint, oldest bigint, ready bigint
) LANGUAGE plpgsql {settings} AS $$
DECLARE
  moment timestamptz := clock_timestamp();
BEGIN
  RETURN QUERY
  SELECT it.sent, it.done, it.dead, it.purged, it.duplicates,
         (SELECT count(*) FROM {prefix}_queue_messages
           WHERE group_id = it.id AND state = 'leased' AND due > moment AND due >= it.leased_from),
         later.count,
         (extract(epoch FROM moment - least(
           (SELECT due FROM {prefix}_queue_messages
             WHERE group_id = it.id AND state = 'blocked' AND due <= moment ORDER BY due LIMIT 1),
           (SELECT due FROM {prefix}_queue_messages
             WHERE group_id = it.id AND state = 'waiting' AND due BETWEEN it.waiting_from AND moment
             ORDER BY due LIMIT 1),
           (SELECT due FROM {prefix}_queue_messages
             WHERE group_id = it.id AND state = 'leased' AND due BETWEEN it.leased_from AND moment
             ORDER BY due LIMIT 1)
         )) * 1000000)::bigint,
         CASE WHEN later.count >= most THEN (SELECT count(*) FROM (
           SELECT FROM {prefix}_queue_messages
            WHERE group_id = it.id AND state = 'waiting' AND due BETWEEN it.waiting_from AND moment
            UNION ALL
           SELECT FROM {prefix}_queue_messages
            WHERE group_id = it.id AND state = 'blocked' AND due <= moment
            UNION ALL
           SELECT FROM {prefix}_queue_messages
            WHERE group_id = it.id AND state = 'leased' AND due BETWEEN it.leased_from AND moment
            LIMIT most) found) END
    FROM {prefix}_queue_group(of_queue, of_name) it, LATERAL (SELECT count(*) FROM (
           SELECT FROM {prefix}_queue_messages
            WHERE group_id = it.id AND state = 'waiting' AND due > moment
            UNION ALL
           SELECT FROM {prefix}_queue_messages
            WHERE group_id = it.id AND state = 'blocked' AND due > moment
            LIMIT most) found) later;
END $$;

CREATE OR REPLACE FUNCTION {prefix}_queue_list(
  of_queue text, of_name text, listing text, after bigint, wanted bigint
) RETURNS TABLE (
  place bigint, attempt bigint, its_id text, its_key text, its_headers text, its_body bytea,
  its_reason text, its_result bytea
) LANGUAGE plpgsql {settings} AS $$
DECLARE
  of_group bigint := (SELECT id FROM {prefix}_queue_group(of_queue, of_name));
BEGIN
  RETURN QUERY
  SELECT number, attempts, id, key, headers, body, reason, result FROM (
    SELECT *, sum(octet_length(body) + octet_length(headers) + coalesce(octet_length(id), 0)
                  + coalesce(octet_length(key), 0) + coalesce(octet_length(result), 0))
              OVER (ORDER BY number) AS total FROM (
      (SELECT position AS number, * FROM {prefix}_queue_messages
        WHERE listing = 'dead' AND group_id = of_group AND state = 'dead' AND position > after
        ORDER BY position LIMIT wanted)
      UNION ALL
      (SELECT position, * FROM {prefix}_queue_messages
        WHERE listing = 'position' AND group_id = of_group AND completion IS NOT NULL
          AND position > after ORDER BY position LIMIT wanted)
      UNION ALL
      (SELECT completion, * FROM {prefix}_queue_messages
        WHERE listing = 'completion' AND group_id = of_group AND completion > after
        ORDER BY completion LIMIT wanted)) listed) measured
   WHERE total <= {bytes_max};
END $$;

-- Replays the dead message `of_id` or, if that is empty, some after a position. Returns their
-- number and the last position.
CREATE OR REPLACE FUNCTION {prefix}_queue_replay(
  of_queue text, of_name text, of_id text, after bigint, OUT replayed bigint, OUT last bigint
) LANGUAGE plpgsql {settings} AS $$
DECLARE
  locked {prefix}_queue_groups := {prefix}_queue_lock(of_queue, of_name);
  moment timestamptz := clock_timestamp();
  it record;
BEGIN
  replayed := 0;
  FOR it IN (SELECT handle, key, state, position FROM {prefix}_queue_messages
              WHERE of_id = '' AND group_id = locked.id AND state = 'dead' AND position > after
              ORDER BY position LIMIT {rows_max})
            UNION ALL
            SELECT handle, key, state, position FROM {prefix}_queue_messages
             WHERE group_id = locked.id AND id = of_id LOOP
    CONTINUE WHEN it.state <> 'dead';
    UPDATE {prefix}_queue_messages
       SET state = CASE WHEN (SELECT * FROM {prefix}_queue_first(locked.id, it.key)) IS NULL
                        THEN 'waiting'::{prefix}_queue_state ELSE 'blocked' END,
           ready_at = moment, due = moment, attempts = 0, completion = NULL, reason = NULL,
           result = NULL
     WHERE handle = it.handle;
    replayed := replayed + 1;
    last := it.position;
  END LOOP;
  UPDATE {prefix}_queue_groups SET dead = dead - replayed, waiting_from = least(waiting_from, moment)
   WHERE id = locked.id AND generation = locked.generation;
END $$;

-- Deletes some dead or unfinished messages up to a position, and returns their number. Blocked
-- messages go first, so that none is offered. Leased messages go last, so that the purge also
-- finds those that are claimed meanwhile.
CREATE OR REPLACE FUNCTION {prefix}_queue_purge(
  of_queue text, of_name text, is_dead boolean, last bigint
) RETURNS bigint LANGUAGE plpgsql {settings} AS $$
DECLARE
  locked {prefix}_queue_groups := {prefix}_queue_lock(of_queue, of_name);
  of_state {prefix}_queue_state;
  total bigint := 0;
  keys text[];
BEGIN
  FOREACH of_state IN ARRAY
    CASE WHEN is_dead THEN '{dead}' ELSE '{blocked,waiting,leased}' END::{prefix}_queue_state[]
  LOOP
    WITH deleted AS (
      DELETE FROM {prefix}_queue_messages WHERE handle = ANY (ARRAY(
        SELECT handle FROM {prefix}_queue_messages
         WHERE is_dead AND group_id = locked.id AND state = 'dead' AND position <= last
         UNION ALL
        SELECT handle FROM {prefix}_queue_messages
         WHERE group_id = locked.id AND state = of_state AND due IS NOT NULL AND position <= last
         LIMIT {rows_max} - total)) RETURNING key)
    SELECT total + count(*), keys || array_agg(key) FILTER (WHERE of_state IN ('waiting', 'leased'))
      INTO total, keys FROM deleted;
  END LOOP;
  PERFORM {prefix}_queue_unblock(locked.id, keys);
  UPDATE {prefix}_queue_groups SET purged = purged + total, dead = dead - total * is_dead::int
   WHERE id = locked.id AND generation = locked.generation;
  RETURN total;
END $$;

-- Returns the status row for a claim that finds no messages. It tells whether a retention has
-- ended, the time until the first delay or lease ends after `since`, and the number of finished
-- messages.
CREATE OR REPLACE FUNCTION {prefix}_queue_outlook(
  of_group bigint, moment timestamptz, since timestamptz
) RETURNS TABLE (
  its_handle bigint, its_token bigint, attempt bigint,
  its_id text, its_key text, its_headers text, its_body bytea
) LANGUAGE sql STABLE AS $$
  SELECT 0::bigint,
         (SELECT count(*) FROM (SELECT FROM {prefix}_queue_messages
           WHERE group_id = of_group AND state = 'done' AND due <= moment LIMIT 1) expired),
         (extract(epoch FROM least(
           (SELECT * FROM {prefix}_queue_next_due(of_group, 'waiting', it.waiting_from)),
           (SELECT * FROM {prefix}_queue_next_due(of_group, 'leased', it.leased_from))
         ) - moment) * 1000000)::bigint,
         it.finished::text, NULL::text, '', ''::bytea
    FROM (SELECT greatest(max(waiting_from), since) AS waiting_from,
                 greatest(max(leased_from), since) AS leased_from, max(done + dead) AS finished
            FROM (SELECT * FROM {prefix}_queue_groups
                   WHERE id = of_group ORDER BY generation DESC LIMIT 1) newest) it $$;

-- The rule of `support/turns.rs`, for a locked group. Returns the number of free turns and the time
-- of the first, or zero and the time at which the consumer should return.
CREATE OR REPLACE FUNCTION {prefix}_queue_admit(
  it {prefix}_queue_groups, present bigint, spacing bigint, burst bigint,
  OUT turns bigint, OUT turn bigint
) LANGUAGE plpgsql AS $$
DECLARE
  earliest bigint := present - (burst - 1) * spacing;
  horizon bigint := present + {booking_horizon};
  unbooked bigint;
BEGIN
  turns := 0;
  turn := CASE WHEN it.last_turn > present THEN present ELSE it.last_turn + spacing END;
  IF it.paused_until > present THEN
    turn := it.paused_until;
  ELSIF turn <= present THEN
    turn := CASE WHEN turn < earliest - {lateness_max} THEN earliest ELSE turn END;
    turns := least(burst, (present - turn) / spacing + 1);
  ELSE
    unbooked :=
      greatest(turn, CASE WHEN it.booked_turn <= horizon THEN it.booked_turn + spacing END);
    IF unbooked <= horizon THEN
      UPDATE {prefix}_queue_groups
         SET booked_turn = unbooked, changes = changes + 1, generation = (changes + 1) / 32
       WHERE id = it.id AND generation = it.generation;
    END IF;
    turn := greatest(turn, least(unbooked, horizon));
  END IF;
END $$;

-- Leases expired messages or, if there are none, waiting ones. `running_max` and `spacing` are 0
-- without a limit. Messages whose lease has expired on their last attempt are marked as dead first,
-- in a call of their own, which returns them with the token 0.
--
-- The server sends the rows before it commits. If they did not fit into the socket's buffers, a
-- stopped client would keep them locked. A large claim therefore returns NULL for the contents, and
-- the client fetches them with {prefix}_queue_read.
CREATE OR REPLACE FUNCTION {prefix}_queue_take_4(
  of_queue text, of_name text, wanted bigint, lasts bigint, attempts_max bigint, running_max bigint,
  spacing bigint, burst bigint
) RETURNS TABLE (
  its_handle bigint, its_token bigint, attempt bigint,
  its_id text, its_key text, its_headers text, its_body bytea
) LANGUAGE plpgsql {settings} AS $$
DECLARE
  of_group bigint;
  it {prefix}_queue_groups;
  lease interval := lasts * interval '1 microsecond';
  moment timestamptz;
  from_state {prefix}_queue_state := 'leased';
  picked record;
  expired record;
  buried bigint[];
  is_small boolean;
  turns bigint;
  turn bigint;
BEGIN
  PERFORM {prefix}_begin(NULL);
  PERFORM pg_advisory_xact_lock_shared({prefix}_queue_claims(of_queue, of_name));
  IF running_max > 0 OR spacing > 0 THEN
    PERFORM {prefix}_queue_lock(of_queue, of_name);
  END IF;
  SELECT * INTO it FROM {prefix}_queue_group(of_queue, of_name);
  of_group := it.id;
  moment := clock_timestamp();
  IF spacing > 0 AND of_group > 0 OR it.paused_until > {prefix}_queue_micros(moment) THEN
    SELECT * INTO turns, turn
      FROM {prefix}_queue_admit(it, {prefix}_queue_micros(moment), spacing, burst);
    IF turns = 0 THEN
      RETURN QUERY SELECT -1::bigint, 0::bigint, turn - {prefix}_queue_micros(moment),
                          NULL::text, NULL::text, '', ''::bytea;
      RETURN;
    END IF;
    wanted := least(wanted, turns);
  END IF;
  IF moment + lease < it.leased_from THEN
    PERFORM {prefix}_queue_lock(of_queue, of_name);
    PERFORM {prefix}_queue_lower(of_group, NULL, moment + lease);
  END IF;
  IF running_max > 0 THEN
    SELECT least(wanted, running_max - count(*)) INTO wanted FROM {prefix}_queue_messages
     WHERE group_id = of_group AND state = 'leased' AND due > moment AND due >= it.leased_from;
  END IF;
  IF it.is_paused OR wanted <= 0 THEN
    RETURN QUERY SELECT * FROM {prefix}_queue_outlook(of_group, moment, moment);
    RETURN;
  END IF;
  SELECT max(attempts) AS attempts INTO picked
    FROM (SELECT attempts FROM {prefix}_queue_messages
           WHERE group_id = of_group AND state = 'leased' AND due BETWEEN it.leased_from AND moment
           ORDER BY due, position LIMIT wanted) expired;
  IF picked.attempts >= attempts_max THEN
    PERFORM {prefix}_queue_lock(of_queue, of_name);
    SELECT array_agg(handle) AS handles, array_agg(token) AS tokens, array_agg(4::bigint) AS kinds,
           array_agg('{expired_reason}'::text) AS reasons INTO expired
      FROM (SELECT handle, token, attempts FROM {prefix}_queue_messages
             WHERE group_id = of_group AND state = 'leased' AND due BETWEEN it.leased_from AND moment
             ORDER BY due, position LIMIT {rows_max}) oldest
     WHERE attempts >= attempts_max;
    buried := ARRAY(SELECT held FROM {prefix}_queue_settle(of_queue, of_name, 0, expired.handles,
                      expired.tokens, expired.kinds, NULL, expired.reasons, NULL));
    RETURN QUERY SELECT handle, 0::bigint, attempts, id::text, NULL::text, '', ''::bytea
                   FROM {prefix}_queue_messages WHERE handle = ANY (buried);
    RETURN;
  ELSIF picked.attempts IS NULL THEN
    from_state := 'waiting';
  END IF;
  LOOP
    SELECT array_agg(ctid) AS rows, max(token) AS token, sum(size)::bigint AS size INTO picked
      FROM (SELECT ctid, token, octet_length(body) + octet_length(headers)
                   + coalesce(octet_length(id), 0) + coalesce(octet_length(key), 0) AS size
              FROM {prefix}_queue_messages
             WHERE group_id = of_group AND state = from_state AND due <= moment
               AND due >= CASE from_state WHEN 'leased' THEN it.leased_from ELSE it.waiting_from END
               AND (from_state = 'waiting' OR attempts < attempts_max)
             ORDER BY due, position LIMIT wanted FOR UPDATE SKIP LOCKED) oldest;
    IF picked.rows IS NULL AND from_state = 'waiting' THEN
      RETURN QUERY SELECT * FROM {prefix}_queue_outlook(of_group, moment, '-infinity');
      RETURN;
    ELSIF picked.rows IS NULL THEN
      from_state := 'waiting';
    ELSE
      EXIT WHEN picked.size <= {bytes_max} OR wanted = 1;
      wanted := greatest(1, cardinality(picked.rows)::bigint * {bytes_max} / picked.size);
    END IF;
  END LOOP;
  IF turns > 0 THEN
    UPDATE {prefix}_queue_groups SET last_turn = turn + (cardinality(picked.rows) - 1) * spacing
     WHERE id = it.id AND generation = it.generation;
  END IF;
  is_small := picked.size <= 100000;
  its_token := greatest(picked.token + 1, (extract(epoch FROM moment) * 1000000)::bigint);
  moment := greatest(moment, clock_timestamp()) + lease;
  RETURN QUERY
  WITH leased AS (
    UPDATE {prefix}_queue_messages
       SET state = 'leased', due = moment, token = its_token, attempts = attempts + 1
     WHERE ctid = ANY (picked.rows)
    RETURNING handle, attempts, coalesce(id, unindexed_id) AS id, key, headers, body, ready_at,
              position)
  SELECT handle, its_token, attempts, CASE WHEN is_small THEN id END,
         CASE WHEN is_small THEN key END, CASE WHEN is_small THEN headers END,
         CASE WHEN is_small THEN body END
    FROM leased ORDER BY ready_at, position;
END $$;

-- Lists the messages of a stage after a time in microseconds and a position.
CREATE OR REPLACE FUNCTION {prefix}_queue_peek(
  of_queue text, of_name text, stage text, after_time bigint, after bigint, wanted bigint
) RETURNS TABLE (
  place bigint, its_time bigint, attempt bigint, its_id text, its_key text, its_headers text,
  its_body bytea, its_reason text, is_blocked bigint
) LANGUAGE plpgsql {settings} AS $$
DECLARE
  of_group bigint := (SELECT id FROM {prefix}_queue_group(of_queue, of_name));
  moment timestamptz := clock_timestamp();
  since timestamptz := 'epoch'::timestamptz + after_time * interval '1 microsecond';
  until timestamptz := CASE stage WHEN 'ready' THEN moment ELSE 'infinity' END;
  states {prefix}_queue_state[] := CASE stage WHEN 'ready' THEN '{blocked,waiting,leased}'
    WHEN 'delayed' THEN '{blocked,waiting}' WHEN 'leased' THEN '{leased}' ELSE '{}' END;
BEGIN
  IF stage IN ('delayed', 'leased') AND since <= moment THEN
    since := moment + interval '1 microsecond';
    after := 0;
  END IF;
  RETURN QUERY
  SELECT position, CASE WHEN due IS NOT NULL OR micros > token THEN micros END,
         attempts, coalesce(id, unindexed_id), key, headers, body, reason,
         (state = 'blocked')::int::bigint FROM (
    SELECT *, (extract(epoch FROM coalesce(due, ready_at)) * 1000000)::bigint AS micros,
           sum(octet_length(body) + octet_length(headers) + coalesce(octet_length(id), 0)
               + coalesce(octet_length(key), 0)) OVER (ORDER BY due, position) AS total FROM (
      SELECT found.* FROM unnest(states) of_state, LATERAL (
        SELECT * FROM {prefix}_queue_messages
         WHERE group_id = of_group AND state = of_state AND due <= until
           AND (due, position) > (since, after) ORDER BY due, position LIMIT wanted) found
      UNION ALL
      (SELECT * FROM {prefix}_queue_messages
        WHERE stage = 'dead' AND group_id = of_group AND state = 'dead' AND position > after
        ORDER BY position LIMIT wanted)
      ORDER BY due, position LIMIT wanted) listed) measured
   WHERE total <= {bytes_max};
END $$;

-- Lists delayed messages that have had an attempt, as {prefix}_queue_peek does. Without the index
-- of the retries, it visits only that many of the delayed messages.
CREATE OR REPLACE FUNCTION {prefix}_queue_retries(
  of_queue text, of_name text, visited bigint, wanted bigint
) RETURNS TABLE (
  place bigint, its_time bigint, attempt bigint, its_id text, its_key text, its_headers text,
  its_body bytea, its_reason text, is_blocked bigint
) LANGUAGE sql {settings} AS $$
  SELECT position, (extract(epoch FROM due) * 1000000)::bigint, attempts,
         coalesce(id, unindexed_id), key, headers, body, reason, 0::bigint FROM (
    SELECT *,
           sum(octet_length(body) + octet_length(headers)) OVER (ROWS UNBOUNDED PRECEDING) AS total
      FROM (SELECT * FROM {prefix}_queue_messages
             WHERE group_id = (SELECT id FROM {prefix}_queue_group(of_queue, of_name))
               AND state = 'waiting' AND token > 0 AND attempts > 0 AND due > now()
               AND due <= (SELECT CASE WHEN to_regclass('{prefix}_queue_by_retry') IS NULL THEN
                     (SELECT max(due) FROM (SELECT due FROM {prefix}_queue_messages
                       WHERE group_id = (SELECT id FROM {prefix}_queue_group(of_queue, of_name))
                         AND state = 'waiting' AND due > now() ORDER BY due LIMIT visited) first)
                     ELSE 'infinity' END)
             ORDER BY due LIMIT wanted) delayed) measured
   WHERE total <= {bytes_max} $$;

-- A single statement cannot miss a message that changes state.
CREATE OR REPLACE FUNCTION {prefix}_queue_with_id(of_queue text, of_name text, of_id text)
RETURNS SETOF {prefix}_queue_messages LANGUAGE plpgsql {settings} AS $$
DECLARE
  of_group bigint := (SELECT id FROM {prefix}_queue_group(of_queue, of_name));
BEGIN
  RETURN QUERY
  SELECT * FROM {prefix}_queue_messages WHERE group_id = of_group AND id = of_id
   UNION ALL
  SELECT * FROM {prefix}_queue_messages
   WHERE starts_with(of_id, '{generated}') AND group_id = of_group
     AND state IN ('waiting', 'leased') AND due IS NOT NULL AND unindexed_id = of_id
   LIMIT 1;
END $$;

-- Returns the message with an ID as {prefix}_queue_peek does, and its stage.
CREATE OR REPLACE FUNCTION {prefix}_queue_find(of_queue text, of_name text, of_id text)
RETURNS TABLE (
  place bigint, its_time bigint, attempt bigint, its_id text, its_key text, its_headers text,
  its_body bytea, its_reason text, is_blocked bigint, stage text
) LANGUAGE sql AS $$
  SELECT position, CASE WHEN due IS NOT NULL OR micros > token THEN micros END,
         attempts, of_id, key, headers, body, reason, (state = 'blocked')::int::bigint,
         CASE WHEN state >= 'dead' THEN state::text WHEN due <= clock_timestamp() THEN 'ready'
              WHEN state = 'leased' THEN 'leased' ELSE 'delayed' END
    FROM (SELECT *, (extract(epoch FROM coalesce(due, ready_at)) * 1000000)::bigint AS micros
            FROM {prefix}_queue_with_id(of_queue, of_name, of_id)) found $$;

-- Makes the waiting messages with these times and positions ready, and returns their number.
CREATE OR REPLACE FUNCTION {prefix}_queue_hasten(
  of_queue text, of_name text, times bigint[], positions bigint[]
) RETURNS bigint LANGUAGE plpgsql {settings} AS $$
DECLARE
  locked {prefix}_queue_groups := {prefix}_queue_lock(of_queue, of_name);
  moment timestamptz := clock_timestamp();
  given record;
  total bigint := 0;
BEGIN
  FOR given IN SELECT 'epoch'::timestamptz + micros * interval '1 microsecond' AS due, place
                 FROM unnest(times, positions) it (micros, place) LOOP
    UPDATE {prefix}_queue_messages SET due = least(due, moment), ready_at = least(due, moment)
     WHERE group_id = locked.id AND state = 'waiting' AND due = given.due AND position = given.place;
    total := total + FOUND::int;
  END LOOP;
  PERFORM {prefix}_queue_lower(locked.id, moment, NULL);
  RETURN total;
END $$;

-- Makes some delayed messages ready that were last claimed before a time, which is the present if
-- it is 0. Returns their number and that time. A token is the time of its claim.
CREATE OR REPLACE FUNCTION {prefix}_queue_hasten_retries(of_queue text, of_name text, before bigint)
RETURNS TABLE (total bigint, claimed_before bigint) LANGUAGE plpgsql {settings} AS $$
DECLARE
  locked {prefix}_queue_groups := {prefix}_queue_lock(of_queue, of_name);
  moment timestamptz := clock_timestamp();
BEGIN
  claimed_before := coalesce(nullif(before, 0), {prefix}_queue_micros(moment));
  UPDATE {prefix}_queue_messages SET due = moment, ready_at = moment WHERE handle = ANY (ARRAY(
    SELECT handle FROM {prefix}_queue_messages
     WHERE group_id = locked.id AND state = 'waiting' AND token > 0 AND token < claimed_before
       AND due > moment ORDER BY due LIMIT {rows_max}));
  GET DIAGNOSTICS total = ROW_COUNT;
  PERFORM {prefix}_queue_lower(locked.id, moment, NULL);
  RETURN NEXT;
END $$;

-- Deletes held messages that have expired, and returns their receipts.
CREATE OR REPLACE FUNCTION {prefix}_queue_expire(
  of_queue text, of_name text, handles bigint[], tokens bigint[]
) RETURNS TABLE (held bigint, held_token bigint) LANGUAGE plpgsql {settings} AS $$
DECLARE
  locked {prefix}_queue_groups := {prefix}_queue_lock(of_queue, of_name);
  given record;
  its_key text;
  keys text[] := '{}';
BEGIN
  FOR given IN SELECT * FROM unnest(handles, tokens) it (handle, token) LOOP
    DELETE FROM {prefix}_queue_messages
     WHERE handle = given.handle AND token = given.token AND state = 'leased'
       AND group_id = locked.id RETURNING handle, token, key INTO held, held_token, its_key;
    CONTINUE WHEN NOT FOUND;
    keys := keys || its_key;
    RETURN NEXT;
  END LOOP;
  UPDATE {prefix}_queue_groups
     SET purged = purged + cardinality(keys), expired = expired + cardinality(keys),
         changes = changes + cardinality(keys), generation = (changes + cardinality(keys)) / 32
   WHERE id = locked.id AND generation = locked.generation;
  PERFORM {prefix}_queue_unblock(locked.id, keys);
END $$;

-- Deletes the unfinished or dead message with an ID, and returns their number.
CREATE OR REPLACE FUNCTION {prefix}_queue_cancel(of_queue text, of_name text, of_id text)
RETURNS bigint LANGUAGE plpgsql {settings} AS $$
DECLARE
  locked {prefix}_queue_groups;
  sought bigint;
  deleted record;
BEGIN
  -- This runs before the group is locked, because it may scan all ready messages.
  SELECT handle INTO sought FROM {prefix}_queue_with_id(of_queue, of_name, of_id);
  locked := {prefix}_queue_lock(of_queue, of_name);
  DELETE FROM {prefix}_queue_messages WHERE handle = sought AND state <> 'done'
    RETURNING state, key INTO deleted;
  IF NOT FOUND THEN
    RETURN 0;
  ELSIF deleted.state IN ('waiting', 'leased') THEN
    PERFORM {prefix}_queue_unblock(locked.id, ARRAY[deleted.key]);
  END IF;
  UPDATE {prefix}_queue_groups SET purged = purged + 1, dead = dead - (deleted.state = 'dead')::int
   WHERE id = locked.id AND generation = locked.generation;
  RETURN 1;
END $$;

CREATE OR REPLACE FUNCTION {prefix}_queue_status(of_queue text, of_name text) RETURNS TABLE (
  paused bigint, its_policy text, paused_for bigint,
  its_sent bigint, its_done bigint, its_expired bigint, its_replaced bigint, its_discarded bigint
) LANGUAGE sql {settings} AS $$
  SELECT is_paused::int::bigint, policy, paused_until - {prefix}_queue_micros(clock_timestamp()),
         sent, done, expired, replaced, discarded
    FROM {prefix}_queue_group(of_queue, of_name) $$;

-- Extends the timed pause, or ends it if `lasts` is 0. Returns a row if the group exists.
CREATE OR REPLACE FUNCTION {prefix}_queue_pause_for(of_queue text, of_name text, lasts bigint)
RETURNS SETOF bigint LANGUAGE plpgsql {settings} AS $$
DECLARE
  locked {prefix}_queue_groups := {prefix}_queue_lock(of_queue, of_name);
  ends bigint := greatest(locked.paused_until, {prefix}_queue_micros(clock_timestamp()) + lasts);
BEGIN
  RETURN QUERY
  UPDATE {prefix}_queue_groups SET paused_until = CASE lasts WHEN 0 THEN 0 ELSE ends END
   WHERE id = locked.id AND generation = locked.generation RETURNING id;
END $$;

CREATE OR REPLACE FUNCTION {prefix}_queue_pause(of_queue text, of_name text, paused boolean)
RETURNS SETOF bigint LANGUAGE sql AS $$
  SELECT {prefix}_begin(NULL);
  UPDATE {prefix}_queue_groups SET is_paused = paused WHERE queue = of_queue AND name = of_name
    RETURNING id $$;

CREATE OR REPLACE FUNCTION {prefix}_queue_set_policy(of_queue text, of_name text, encoded text)
RETURNS SETOF bigint LANGUAGE sql AS $$
  SELECT {prefix}_begin(NULL);
  UPDATE {prefix}_queue_groups SET policy = encoded WHERE queue = of_queue AND name = of_name
    RETURNING id $$;

-- Like {prefix}_queue_settle, but a retry costs no attempt.
CREATE OR REPLACE FUNCTION {prefix}_queue_postpone(
  of_queue text, of_name text, retention bigint,
  handles bigint[], tokens bigint[], kinds bigint[], delays bigint[], reasons text[],
  results bytea[]
) RETURNS TABLE (held bigint, held_token bigint) LANGUAGE plpgsql {settings} AS $$
DECLARE
  locked {prefix}_queue_groups := {prefix}_queue_lock(of_queue, of_name);
  given record;
BEGIN
  FOR given IN SELECT * FROM unnest(handles, tokens, kinds) it (handle, token, kind)
                WHERE kind = 2 LOOP
    UPDATE {prefix}_queue_messages SET attempts = attempts - 1
     WHERE handle = given.handle AND token = given.token AND state = 'leased'
       AND group_id = locked.id;
  END LOOP;
  RETURN QUERY SELECT * FROM {prefix}_queue_settle(of_queue, of_name, retention, handles, tokens,
                                                   kinds, delays, reasons, results);
END $$;

-- Stores the record of each attempt after the headers. A record starts with the character 30.
CREATE OR REPLACE FUNCTION {prefix}_queue_record(
  of_queue text, of_name text, handles bigint[], tokens bigint[], records text[]
) RETURNS void LANGUAGE plpgsql {settings} AS $$
DECLARE
  locked {prefix}_queue_groups := {prefix}_queue_lock(of_queue, of_name);
  given record;
BEGIN
  FOR given IN SELECT * FROM unnest(handles, tokens, records) it (handle, token, encoded) LOOP
    UPDATE {prefix}_queue_messages SET headers = split_part(headers, chr(30), 1) || given.encoded
     WHERE handle = given.handle AND token = given.token AND state = 'leased'
       AND group_id = locked.id;
  END LOOP;
END $$;

-- Returns a row if the message with a chosen ID is unfinished.
CREATE OR REPLACE FUNCTION {prefix}_queue_unfinished(of_queue text, of_name text, of_id text)
RETURNS SETOF bigint LANGUAGE sql {settings} AS $$
  SELECT handle FROM {prefix}_queue_messages
   WHERE group_id = (SELECT id FROM {prefix}_queue_group(of_queue, of_name))
     AND id = of_id AND state < 'dead' $$;

-- Deletes some messages that those with these IDs replace, and returns their number. The offered
-- message of a key goes last, so that no replaced one is offered.
--
-- A message with a slack of 0 or more takes over the earliest `ready_at` of those that it replaces,
-- and is due at most that much later.
CREATE OR REPLACE FUNCTION {prefix}_queue_replace_4(
  of_queue text, retention bigint, ids text[], slacks bigint[]
) RETURNS bigint LANGUAGE plpgsql {settings} AS $$
DECLARE
  locked {prefix}_queue_groups;
  previous text := '';
  of_id text;
  slack bigint;
  first_ready timestamptz;
  own record;
  earlier record;
  freed text[];
  here bigint;
  total bigint := 0;
BEGIN
  PERFORM {prefix}_begin(NULL);
  LOOP
    SELECT * INTO locked FROM {prefix}_queue_groups
     WHERE queue = of_queue AND name > previous ORDER BY name, generation DESC LIMIT 1 FOR UPDATE;
    EXIT WHEN NOT FOUND;
    previous := locked.name;
    here := 0;
    freed := '{}';
    FOR of_id, slack IN SELECT * FROM unnest(ids, slacks) LOOP
      SELECT handle, key, position, state, ready_at INTO own FROM {prefix}_queue_messages
       WHERE group_id = locked.id AND id = of_id;
      CONTINUE WHEN own.state IS DISTINCT FROM 'blocked';
      first_ready := own.ready_at;
      FOR earlier IN SELECT handle, state, id, ready_at FROM {prefix}_queue_messages
                      WHERE group_id = locked.id AND key = own.key AND position < own.position
                        AND state < 'dead' AND state <> 'leased'
                      ORDER BY position DESC LIMIT {rows_max} - here FOR UPDATE LOOP
        IF NOT starts_with(earlier.id, '{generated}') THEN
          UPDATE {prefix}_queue_messages
             SET state = 'done', due = clock_timestamp() + retention * interval '1 microsecond',
                 headers = '', body = ''
           WHERE handle = earlier.handle;
        ELSE
          DELETE FROM {prefix}_queue_messages WHERE handle = earlier.handle;
        END IF;
        here := here + 1;
        first_ready := least(first_ready, earlier.ready_at);
        IF earlier.state = 'waiting' THEN
          freed := freed || own.key;
        END IF;
      END LOOP;
      IF slack >= 0 AND first_ready < own.ready_at THEN
        UPDATE {prefix}_queue_messages
           SET ready_at = first_ready,
               due = least(due, first_ready + slack * interval '1 microsecond')
         WHERE handle = own.handle;
      END IF;
    END LOOP;
    PERFORM {prefix}_queue_unblock(locked.id, freed);
    UPDATE {prefix}_queue_groups SET purged = purged + here, replaced = replaced + here
     WHERE here > 0 AND id = locked.id AND generation = locked.generation;
    total := total + here;
  END LOOP;
  RETURN total;
END $$;

-- Deletes the dead messages among some positions, and returns their number.
CREATE OR REPLACE FUNCTION {prefix}_queue_discard(of_queue text, of_name text, positions bigint[])
RETURNS bigint LANGUAGE plpgsql {settings} AS $$
DECLARE
  locked {prefix}_queue_groups := {prefix}_queue_lock(of_queue, of_name);
  total bigint;
BEGIN
  DELETE FROM {prefix}_queue_messages WHERE handle = ANY (ARRAY(
    SELECT (SELECT handle FROM {prefix}_queue_messages
             WHERE group_id = locked.id AND state = 'dead' AND position = given)
      FROM unnest(positions) given));
  GET DIAGNOSTICS total = ROW_COUNT;
  UPDATE {prefix}_queue_groups
     SET purged = purged + total, discarded = discarded + total, dead = dead - total
   WHERE id = locked.id AND generation = locked.generation;
  RETURN total;
END $$;

-- Roles that were granted the functions of an earlier version keep working. A caller still needs
-- rights on the tables.
GRANT EXECUTE ON FUNCTION {prefix}_queue_postpone, {prefix}_queue_record, {prefix}_queue_unfinished,
  {prefix}_queue_group, {prefix}_queue_next_due, {prefix}_queue_lower, {prefix}_queue_claims,
  {prefix}_queue_discard, {prefix}_queue_with_id, {prefix}_queue_find,
  {prefix}_queue_hasten, {prefix}_queue_retries, {prefix}_queue_micros, {prefix}_queue_admit,
  {prefix}_queue_take_4, {prefix}_queue_counts_4, {prefix}_queue_replace_4, {prefix}_queue_status,
  {prefix}_queue_pause_for, {prefix}_queue_expire, {prefix}_queue_hasten_retries
   TO PUBLIC;

-- These mark the schema as complete, for the clients of each version.
CREATE OR REPLACE FUNCTION {prefix}_queue_schema_1() RETURNS void LANGUAGE sql AS $$ SELECT $$;
CREATE OR REPLACE FUNCTION {prefix}_queue_schema_2() RETURNS void LANGUAGE sql AS $$ SELECT $$;
CREATE OR REPLACE FUNCTION {prefix}_queue_schema_3() RETURNS void LANGUAGE sql AS $$ SELECT $$;
CREATE OR REPLACE FUNCTION {prefix}_queue_schema_4() RETURNS void LANGUAGE sql AS $$ SELECT $$;
