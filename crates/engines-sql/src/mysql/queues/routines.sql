-- Althing's message queues. Every change is one procedure call, which commits before it sends rows.
--
-- A batch arrives as a JSON array of rows, `batch`, and a string, `bytes`. A row holds each of its
-- strings as a start in `bytes` and a length. The start of NULL is 0, and equal texts have equal
-- starts. Never cast a substring of `bytes`: MySQL pads it in place, over the strings that follow.
--
-- Every query names its index and its join order, because a queue's statistics are out of date.
--
-- A changed procedure gets a new name, because calls would fail between DROP and CREATE.

-- Starts a transaction. Raises group_concat_max_len, at which MariaDB truncates JSON_ARRAYAGG.
CREATE PROCEDURE {prefix}_queue_begin() SQL SECURITY INVOKER
BEGIN
  SET SESSION group_concat_max_len = 1048576;
  START TRANSACTION;
END
$$

-- Starts a transaction and locks a group. `locked` is NULL if the group does not exist.
CREATE PROCEDURE {prefix}_queue_lock(
  of_queue VARBINARY(80), of_name VARBINARY(80), OUT locked BIGINT
) SQL SECURITY INVOKER
BEGIN
  CALL {prefix}_queue_begin();
  SELECT id INTO locked FROM {prefix}_queue_groups FORCE INDEX (by_name)
   WHERE queue = of_queue AND name = of_name FOR UPDATE;
END
$$

-- Removes messages from the per-key order. If a removed message was the first of its key, unblocks
-- the next message of that key.
CREATE PROCEDURE {prefix}_queue_unblock(of_group BIGINT, positions JSON) SQL SECURITY INVOKER
BEGIN
  DECLARE following JSON;
  DELETE k FROM JSON_TABLE(positions, '$[*]' COLUMNS (position BIGINT PATH '$')) j
    STRAIGHT_JOIN {prefix}_queue_messages m FORCE INDEX (PRIMARY)
      ON m.group_id = of_group AND m.position = j.position
    STRAIGHT_JOIN {prefix}_queue_keys k FORCE INDEX (PRIMARY)
      ON k.group_id = of_group AND k.order_key = m.order_key AND k.position = m.position;
  SELECT JSON_ARRAYAGG(IFNULL((
           SELECT k.position FROM {prefix}_queue_keys k FORCE INDEX (PRIMARY)
            WHERE k.group_id = of_group AND k.order_key = m.order_key
            ORDER BY k.group_id, k.order_key, k.position LIMIT 1), 0)) INTO following
    FROM JSON_TABLE(positions, '$[*]' COLUMNS (position BIGINT PATH '$')) j
    STRAIGHT_JOIN {prefix}_queue_messages m FORCE INDEX (PRIMARY)
      ON m.group_id = of_group AND m.position = j.position
   WHERE m.order_key IS NOT NULL AND m.state IN ('waiting', 'leased');
  UPDATE JSON_TABLE(following, '$[*]' COLUMNS (position BIGINT PATH '$')) j
    STRAIGHT_JOIN {prefix}_queue_messages m FORCE INDEX (PRIMARY)
      ON m.group_id = of_group AND m.position = j.position
     SET m.state = 'waiting';
END
$$

-- Deletes messages with their IDs and results.
CREATE PROCEDURE {prefix}_queue_remove(of_group BIGINT, positions JSON) SQL SECURITY INVOKER
BEGIN
  DELETE m, i, r FROM JSON_TABLE(positions, '$[*]' COLUMNS (position BIGINT PATH '$')) j
    STRAIGHT_JOIN {prefix}_queue_messages m FORCE INDEX (PRIMARY)
      ON m.group_id = of_group AND m.position = j.position
    LEFT JOIN {prefix}_queue_ids i FORCE INDEX (PRIMARY) ON i.group_id = of_group AND i.id = m.id
    LEFT JOIN {prefix}_queue_results r FORCE INDEX (PRIMARY)
      ON r.group_id = of_group AND r.position = m.position;
END
$$

CREATE PROCEDURE {prefix}_queue_create(of_queue VARBINARY(80), of_name VARBINARY(80))
SQL SECURITY INVOKER
  INSERT INTO {prefix}_queue_groups (queue, name) VALUES (of_queue, of_name)
      ON DUPLICATE KEY UPDATE name = name
$$

CREATE PROCEDURE {prefix}_queue_detach(of_queue VARBINARY(80), of_name VARBINARY(80))
SQL SECURITY INVOKER
  UPDATE {prefix}_queue_groups SET queue = NULL WHERE queue = of_queue AND name = of_name
$$

-- Deletes some rows of a detached group. Returns no row if there is no such group.
CREATE PROCEDURE {prefix}_queue_sweep_4() SQL SECURITY INVOKER
BEGIN
  DECLARE detached, has_backoffs BIGINT;
  DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN ROLLBACK; RESIGNAL; END;
  START TRANSACTION;
  SELECT id INTO detached FROM {prefix}_queue_groups WHERE queue IS NULL LIMIT 1 FOR UPDATE;
  -- A group has at least as many messages as rows in each other table, so its other rows are gone
  -- once no message is left.
  DELETE FROM {prefix}_queue_ids WHERE group_id = detached LIMIT {rows_max};
  DELETE FROM {prefix}_queue_keys WHERE group_id = detached LIMIT {rows_max};
  DELETE FROM {prefix}_queue_results WHERE group_id = detached LIMIT {rows_max};
  DELETE FROM {prefix}_queue_backoffs WHERE group_id = detached LIMIT {rows_max};
  SET has_backoffs = ROW_COUNT() > 0;
  DELETE FROM {prefix}_queue_messages WHERE group_id = detached LIMIT {rows_max};
  IF ROW_COUNT() = 0 AND NOT has_backoffs THEN
    DELETE FROM {prefix}_queue_progress WHERE group_id = detached;
    DELETE FROM {prefix}_queue_groups WHERE id = detached;
  END IF;
  COMMIT;
  SELECT detached FROM DUAL WHERE detached IS NOT NULL;
END
$$

CREATE PROCEDURE {prefix}_queue_names() SQL SECURITY INVOKER
  SELECT queue, name FROM {prefix}_queue_groups WHERE queue IS NOT NULL
$$

-- Returns the receipts that are held. The group's lock prevents a deadlock with a settlement.
CREATE PROCEDURE {prefix}_queue_renew(
  of_queue VARBINARY(80), of_name VARBINARY(80), lasts BIGINT, batch JSON, bytes LONGBLOB
) SQL SECURITY INVOKER
BEGIN
  DECLARE of_group BIGINT;
  DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN ROLLBACK; RESIGNAL; END;
  CALL {prefix}_queue_lock(of_queue, of_name, of_group);
  UPDATE JSON_TABLE(batch, '$[*]' COLUMNS (
           position BIGINT PATH '$[0]', token BIGINT PATH '$[1]')) j
    STRAIGHT_JOIN {prefix}_queue_messages m FORCE INDEX (PRIMARY)
      ON m.group_id = of_group AND m.position = j.position
     SET m.due = UTC_TIMESTAMP(6) + INTERVAL lasts MICROSECOND
   WHERE m.token = j.token AND m.state = 'leased';
  COMMIT;
  SELECT m.position, m.token
    FROM JSON_TABLE(batch, '$[*]' COLUMNS (
           position BIGINT PATH '$[0]', token BIGINT PATH '$[1]')) j
    STRAIGHT_JOIN {prefix}_queue_messages m FORCE INDEX (PRIMARY)
      ON m.group_id = of_group AND m.position = j.position
   WHERE m.token = j.token AND m.state = 'leased';
END
$$

-- Deletes some done messages whose retention has ended, and returns their number.
CREATE PROCEDURE {prefix}_queue_forget(of_queue VARBINARY(80), of_name VARBINARY(80))
SQL SECURITY INVOKER
BEGIN
  DECLARE moment DATETIME(6) DEFAULT UTC_TIMESTAMP(6);
  DECLARE of_group, total BIGINT;
  DECLARE expired JSON;
  DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN ROLLBACK; RESIGNAL; END;
  CALL {prefix}_queue_lock(of_queue, of_name, of_group);
  SELECT JSON_ARRAYAGG(position), COUNT(*) INTO expired, total
    FROM (SELECT position FROM {prefix}_queue_messages FORCE INDEX (by_due)
           WHERE group_id = of_group AND state = 'done' AND due <= moment LIMIT {rows_max}) oldest;
  CALL {prefix}_queue_remove(of_group, expired);
  COMMIT;
  SELECT total;
END
$$

CREATE PROCEDURE {prefix}_queue_list(
  of_queue VARBINARY(80), of_name VARBINARY(80), listing VARBINARY(16), previous BIGINT,
  wanted BIGINT
) SQL SECURITY INVOKER
BEGIN
  DECLARE of_group BIGINT;
  SELECT id INTO of_group FROM {prefix}_queue_groups WHERE queue = of_queue AND name = of_name;
  SELECT place, m.attempts, m.id, m.order_key, m.headers, m.body, m.reason, m.result FROM (
    SELECT place, listed.position,
           SUM(m.size + IFNULL(LENGTH(m.result), 0)) OVER (ORDER BY place) AS total FROM (
      (SELECT position AS place, position FROM {prefix}_queue_results FORCE INDEX (by_death)
        WHERE listing = 'dead' AND group_id = of_group AND is_dead = 1 AND position > previous
        ORDER BY position LIMIT wanted)
      UNION ALL
      (SELECT position, position FROM {prefix}_queue_results FORCE INDEX (PRIMARY)
        WHERE listing = 'position' AND group_id = of_group AND position > previous
        ORDER BY position LIMIT wanted)
      UNION ALL
      (SELECT completion, position FROM {prefix}_queue_results FORCE INDEX (by_completion)
        WHERE listing = 'completion' AND group_id = of_group AND completion > previous
        ORDER BY completion LIMIT wanted)) listed
      STRAIGHT_JOIN {prefix}_queue_messages m FORCE INDEX (PRIMARY)
        ON m.group_id = of_group AND m.position = listed.position) measured
    STRAIGHT_JOIN {prefix}_queue_messages m FORCE INDEX (PRIMARY)
      ON m.group_id = of_group AND m.position = measured.position
   WHERE total <= {bytes_max};
END
$$

-- Replays the dead message `of_id` or, if that is empty, some after the position `previous`.
-- Returns their number and the last position.
CREATE PROCEDURE {prefix}_queue_replay(
  of_queue VARBINARY(80), of_name VARBINARY(80), of_id VARBINARY(1024), previous BIGINT
) SQL SECURITY INVOKER
BEGIN
  DECLARE of_group, found_at, ahead BIGINT;
  DECLARE total BIGINT DEFAULT 0;
  DECLARE its_key VARBINARY(255);
  DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN ROLLBACK; RESIGNAL; END;
  CALL {prefix}_queue_lock(of_queue, of_name, of_group);
  replaying: WHILE total < IF(LENGTH(of_id) = 0, {rows_max}, 1) DO
    SET found_at = NULL, ahead = NULL;
    IF LENGTH(of_id) = 0 THEN
      SELECT position INTO found_at FROM {prefix}_queue_results FORCE INDEX (by_death)
       WHERE group_id = of_group AND is_dead = 1 AND position > previous ORDER BY position LIMIT 1;
    ELSE
      SELECT position INTO found_at FROM {prefix}_queue_ids
       WHERE group_id = of_group AND id = of_id;
    END IF;
    DELETE FROM {prefix}_queue_results
     WHERE group_id = of_group AND position = found_at AND is_dead;
    IF ROW_COUNT() = 0 THEN
      LEAVE replaying;
    END IF;
    SELECT order_key INTO its_key FROM {prefix}_queue_messages
     WHERE group_id = of_group AND position = found_at;
    IF its_key IS NOT NULL THEN
      SELECT position INTO ahead FROM {prefix}_queue_keys
       WHERE group_id = of_group AND order_key = its_key LIMIT 1;
      INSERT INTO {prefix}_queue_keys VALUES (of_group, its_key, found_at);
    END IF;
    UPDATE {prefix}_queue_messages
       SET state = IF(ahead IS NULL, 'waiting', 'blocked'), ready_at = UTC_TIMESTAMP(6),
           due = UTC_TIMESTAMP(6), attempts = 0, reason = NULL, result = NULL
     WHERE group_id = of_group AND position = found_at;
    SET total = total + 1, previous = found_at;
  END WHILE;
  UPDATE {prefix}_queue_groups SET dead = dead - total WHERE id = of_group;
  COMMIT;
  SELECT total, previous;
END
$$

-- Deletes some dead or unfinished messages up to a position, and returns their number. The index
-- lists blocked messages first, so none is offered. It lists leased messages last, so the purge
-- also finds those that are claimed meanwhile.
CREATE PROCEDURE {prefix}_queue_purge(
  of_queue VARBINARY(80), of_name VARBINARY(80), of_dead BOOLEAN, newest BIGINT
) SQL SECURITY INVOKER
BEGIN
  DECLARE of_group, total BIGINT;
  DECLARE picked JSON;
  DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN ROLLBACK; RESIGNAL; END;
  CALL {prefix}_queue_lock(of_queue, of_name, of_group);
  IF of_dead THEN
    SELECT JSON_ARRAYAGG(position), COUNT(*) INTO picked, total
      FROM (SELECT position FROM {prefix}_queue_results FORCE INDEX (by_death)
             WHERE group_id = of_group AND is_dead = 1 AND position <= newest
             LIMIT {rows_max}) oldest;
  ELSE
    SELECT JSON_ARRAYAGG(position), COUNT(*) INTO picked, total
      FROM (SELECT position FROM {prefix}_queue_messages FORCE INDEX (by_due)
             WHERE group_id = of_group AND state IN ('blocked', 'waiting', 'leased')
               AND position <= newest LIMIT {rows_max}) oldest;
    CALL {prefix}_queue_unblock(of_group, picked);
  END IF;
  CALL {prefix}_queue_remove(of_group, picked);
  UPDATE {prefix}_queue_groups SET purged = purged + total, dead = dead - total * of_dead
   WHERE id = of_group;
  COMMIT;
  SELECT total;
END
$$

-- Stores a batch with chosen IDs or keys in one group, after the position `previous`. `known` lists
-- the messages that were dropped.
CREATE PROCEDURE {prefix}_queue_store_2(
  of_group BIGINT, previous BIGINT, batch JSON, bytes LONGBLOB, OUT known JSON
) SQL SECURITY INVOKER
storing: BEGIN
  DECLARE moment DATETIME(6) DEFAULT UTC_TIMESTAMP(6);
  DECLARE expired JSON;
  DECLARE expired_count BIGINT;
  REPEAT
    SELECT JSON_ARRAYAGG(j.n),
           JSON_ARRAYAGG(IF(m.state = 'done' AND m.due <= moment, m.position, 0)),
           SUM(m.state = 'done' AND m.due <= moment) INTO known, expired, expired_count
      FROM JSON_TABLE(batch, '$[*]' COLUMNS (
             n FOR ORDINALITY, id_at INT PATH '$[5]', id_size INT PATH '$[6]')) j
      STRAIGHT_JOIN {prefix}_queue_ids i FORCE INDEX (PRIMARY)
        ON i.group_id = of_group AND i.id = SUBSTRING(bytes, j.id_at, j.id_size)
      STRAIGHT_JOIN {prefix}_queue_messages m FORCE INDEX (PRIMARY)
        ON m.group_id = of_group AND m.position = i.position;
    IF expired_count > 0 THEN
      CALL {prefix}_queue_remove(of_group, expired);
    END IF;
  UNTIL IFNULL(expired_count, 0) = 0 END REPEAT;
  IF JSON_LENGTH(known) = JSON_LENGTH(batch) THEN
    LEAVE storing;
  END IF;
  INSERT INTO {prefix}_queue_messages
         (group_id, position, state, ready_at, due, size, id, order_key, headers, body)
  SELECT of_group, previous + place,
         CASE WHEN key_at = 0 THEN 'waiting'
              WHEN turn > 1 THEN 'blocked'
              WHEN (SELECT k.position FROM {prefix}_queue_keys k FORCE INDEX (PRIMARY)
                     WHERE k.group_id = of_group
                       AND k.order_key = SUBSTRING(bytes, key_at, key_size) LIMIT 1) IS NULL
              THEN 'waiting' ELSE 'blocked' END,
         moment + INTERVAL delay MICROSECOND, moment + INTERVAL delay MICROSECOND,
         body_size + headers_size + id_size + key_size,
         SUBSTRING(bytes, NULLIF(id_at, 0), id_size), SUBSTRING(bytes, NULLIF(key_at, 0), key_size),
         SUBSTRING(bytes, headers_at, headers_size), SUBSTRING(bytes, body_at, body_size)
    FROM (SELECT j.*, ROW_NUMBER() OVER (ORDER BY j.n) AS place,
                 ROW_NUMBER() OVER (PARTITION BY j.key_at ORDER BY j.n) AS turn
            FROM JSON_TABLE(batch, '$[*]' COLUMNS (
                   n FOR ORDINALITY, delay BIGINT PATH '$[0]',
                   body_at INT PATH '$[1]', body_size INT PATH '$[2]',
                   headers_at INT PATH '$[3]', headers_size INT PATH '$[4]',
                   id_at INT PATH '$[5]', id_size INT PATH '$[6]',
                   key_at INT PATH '$[7]', key_size INT PATH '$[8]')) j
           WHERE known IS NULL
              OR (SELECT i.position FROM {prefix}_queue_ids i FORCE INDEX (PRIMARY)
                   WHERE i.group_id = of_group
                     AND i.id = SUBSTRING(bytes, j.id_at, j.id_size) LIMIT 1) IS NULL) fresh;
  INSERT INTO {prefix}_queue_ids
  SELECT group_id, id, position FROM {prefix}_queue_messages FORCE INDEX (PRIMARY)
   WHERE group_id = of_group AND position > previous AND id IS NOT NULL;
  INSERT INTO {prefix}_queue_keys
  SELECT group_id, order_key, position FROM {prefix}_queue_messages FORCE INDEX (PRIMARY)
   WHERE group_id = of_group AND position > previous AND order_key IS NOT NULL;
END
$$

-- Returns the number of messages that were duplicates in every group. The IDs are distinct:
-- `repeated` counts those that the client has dropped. `is_plain` means that there is no key and no
-- chosen ID. A row of the batch has the delay, the body, the headers, the ID and the key.
CREATE PROCEDURE {prefix}_queue_send_2(
  of_queue VARBINARY(80), repeated BIGINT, is_plain BOOLEAN, batch JSON, bytes LONGBLOB
) SQL SECURITY INVOKER
BEGIN
  DECLARE targets, known JSON;
  DECLARE all_known JSON DEFAULT '[]';
  DECLARE target, previous, added, dropped, target_count, visited BIGINT DEFAULT 0;
  DECLARE moment DATETIME(6);
  DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN ROLLBACK; RESIGNAL; END;
  CALL {prefix}_queue_begin();
  WHILE target_count = 0 DO
    SELECT COUNT(*), JSON_ARRAYAGG(id) INTO target_count, targets
      FROM {prefix}_queue_groups FORCE INDEX (by_name) WHERE queue = of_queue FOR UPDATE;
    IF target_count = 0 THEN
      CALL {prefix}_queue_create(of_queue, 'default');
    END IF;
  END WHILE;
  WHILE visited < target_count DO
    SET target = JSON_UNQUOTE(JSON_EXTRACT(targets, CONCAT('$[', visited, ']')));
    SET visited = visited + 1, moment = UTC_TIMESTAMP(6);
    SELECT sent INTO previous FROM {prefix}_queue_groups WHERE id = target FOR UPDATE;
    IF is_plain THEN
      INSERT INTO {prefix}_queue_messages
             (group_id, position, state, ready_at, due, size, id, headers, body)
      SELECT target, previous + n, 'waiting', moment + INTERVAL delay MICROSECOND,
             moment + INTERVAL delay MICROSECOND, body_size + headers_size + id_size,
             SUBSTRING(bytes, NULLIF(id_at, 0), id_size),
             SUBSTRING(bytes, headers_at, headers_size), SUBSTRING(bytes, body_at, body_size)
        FROM JSON_TABLE(batch, '$[*]' COLUMNS (
               n FOR ORDINALITY, delay BIGINT PATH '$[0]', body_at INT PATH '$[1]',
               body_size INT PATH '$[2]', headers_at INT PATH '$[3]', headers_size INT PATH '$[4]',
               id_at INT PATH '$[5]', id_size INT PATH '$[6]')) j;
      SET added = ROW_COUNT();
      INSERT INTO {prefix}_queue_ids
      SELECT group_id, id, position FROM {prefix}_queue_messages FORCE INDEX (PRIMARY)
       WHERE group_id = target AND position > previous AND id IS NOT NULL;
    ELSE
      CALL {prefix}_queue_store_2(target, previous, batch, bytes, known);
      SET known = IFNULL(known, '[]');
      SET dropped = JSON_LENGTH(known), all_known = JSON_MERGE_PRESERVE(all_known, known);
      SET added = JSON_LENGTH(batch) - dropped;
    END IF;
    UPDATE {prefix}_queue_groups
       SET sent = sent + added, duplicates = duplicates + repeated + dropped WHERE id = target;
  END WHILE;
  COMMIT;
  IF dropped > 0 THEN
    SELECT COUNT(*) FROM (
      SELECT n FROM JSON_TABLE(all_known, '$[*]' COLUMNS (n INT PATH '$')) j
       GROUP BY n HAVING COUNT(*) = target_count) everywhere;
  END IF;
END
$$

-- Ends deliveries in a locked group. A row of the batch has the position, the token, the kind, the
-- delay, the reason and the result. The kinds are 0 done, 1 done with a result, 2 retry, 3 release
-- and 4 dead. `held` lists the position and the token of each delivery that was current.
CREATE PROCEDURE {prefix}_queue_end_2(
  of_group BIGINT, retention BIGINT, batch JSON, bytes LONGBLOB, OUT held JSON
) SQL SECURITY INVOKER
BEGIN
  DECLARE moment DATETIME(6) DEFAULT UTC_TIMESTAMP(6);
  DECLARE held_count, plain, keyed, listed, done_count, dead_count, completed BIGINT;
  DECLARE finished JSON;
  -- MySQL rejects FOR UPDATE beside a JSON_TABLE that is not in a subquery.
  SELECT JSON_ARRAYAGG(JSON_ARRAY(m.position, m.token)),
         JSON_ARRAYAGG(IF(j.kind IN (2, 3), 0, m.position)), COUNT(*),
         SUM(j.kind = 0 AND IFNULL(m.id LIKE '{generated}%', 1)), COUNT(m.order_key),
         SUM(j.kind IN (1, 4)), SUM(j.kind <= 1), SUM(j.kind = 4)
    INTO held, finished, held_count, plain, keyed, listed, done_count, dead_count
    FROM (SELECT * FROM JSON_TABLE(batch, '$[*]' COLUMNS (
           position BIGINT PATH '$[0]', token BIGINT PATH '$[1]', kind INT PATH '$[2]')) given) j
    STRAIGHT_JOIN {prefix}_queue_messages m FORCE INDEX (PRIMARY)
      ON m.group_id = of_group AND m.position = j.position
   WHERE m.token = j.token AND m.state = 'leased' FOR UPDATE;
  IF keyed > 0 THEN
    CALL {prefix}_queue_unblock(of_group, finished);
  END IF;
  IF listed > 0 THEN
    SELECT completions INTO completed FROM {prefix}_queue_groups WHERE id = of_group FOR UPDATE;
    INSERT INTO {prefix}_queue_results
    SELECT of_group, j.position, completed + j.n, j.kind = 4
      FROM JSON_TABLE(batch, '$[*]' COLUMNS (n FOR ORDINALITY,
             position BIGINT PATH '$[0]', token BIGINT PATH '$[1]', kind INT PATH '$[2]')) j
      STRAIGHT_JOIN {prefix}_queue_messages m FORCE INDEX (PRIMARY)
        ON m.group_id = of_group AND m.position = j.position
     WHERE m.token = j.token AND m.state = 'leased' AND j.kind IN (1, 4);
    SET completed = completed + JSON_LENGTH(batch);
  END IF;
  IF plain < held_count THEN
    UPDATE JSON_TABLE(batch, '$[*]' COLUMNS (
             position BIGINT PATH '$[0]', token BIGINT PATH '$[1]', kind INT PATH '$[2]',
             delay BIGINT PATH '$[3]', reason_at INT PATH '$[4]', reason_size INT PATH '$[5]',
             result_at INT PATH '$[6]', result_size INT PATH '$[7]')) j
      STRAIGHT_JOIN {prefix}_queue_messages m FORCE INDEX (PRIMARY)
        ON m.group_id = of_group AND m.position = j.position
       SET m.state = ELT(j.kind + 1, 'done', 'done', 'waiting', 'waiting', 'dead'),
           m.due = CASE j.kind WHEN 2 THEN moment + INTERVAL j.delay MICROSECOND
                               WHEN 3 THEN m.ready_at WHEN 4 THEN NULL
                               ELSE moment + INTERVAL retention MICROSECOND END,
           m.ready_at = IF(j.kind IN (2, 4), moment + INTERVAL j.delay MICROSECOND, m.ready_at),
           m.attempts = m.attempts - (j.kind = 3),
           m.headers = IF(j.kind = 0, '', m.headers), m.body = IF(j.kind = 0, '', m.body),
           m.reason = SUBSTRING(bytes, NULLIF(j.reason_at, 0), j.reason_size),
           m.result = SUBSTRING(bytes, NULLIF(j.result_at, 0), j.result_size)
     WHERE m.token = j.token AND m.state = 'leased' AND (j.kind > 0 OR m.id NOT LIKE '{generated}%');
  END IF;
  IF plain > 0 THEN
    DELETE m, i FROM JSON_TABLE(finished, '$[*]' COLUMNS (position BIGINT PATH '$')) j
      STRAIGHT_JOIN {prefix}_queue_messages m FORCE INDEX (PRIMARY)
        ON m.group_id = of_group AND m.position = j.position
      LEFT JOIN {prefix}_queue_ids i FORCE INDEX (PRIMARY) ON i.group_id = of_group AND i.id = m.id
     WHERE m.state = 'leased';
  END IF;
  IF held_count > 0 THEN
    UPDATE {prefix}_queue_groups SET done = done + done_count, dead = dead + dead_count,
           completions = IFNULL(completed, completions) WHERE id = of_group;
  END IF;
END
$$

-- Returns the receipts that were held.
CREATE PROCEDURE {prefix}_queue_settle_2(
  of_queue VARBINARY(80), of_name VARBINARY(80), retention BIGINT, batch JSON, bytes LONGBLOB
) SQL SECURITY INVOKER
BEGIN
  DECLARE of_group BIGINT;
  DECLARE held JSON;
  DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN ROLLBACK; RESIGNAL; END;
  CALL {prefix}_queue_lock(of_queue, of_name, of_group);
  CALL {prefix}_queue_end_2(of_group, retention, batch, bytes, held);
  COMMIT;
  SELECT * FROM JSON_TABLE(held, '$[*]' COLUMNS (
    position BIGINT PATH '$[0]', token BIGINT PATH '$[1]')) j;
END
$$

-- Marks messages as dead if their lease has expired on their last attempt, and returns them.
CREATE PROCEDURE {prefix}_queue_bury_2(
  of_queue VARBINARY(80), of_name VARBINARY(80), attempts_max BIGINT
) SQL SECURITY INVOKER
BEGIN
  DECLARE why VARBINARY(255) DEFAULT '{expired_reason}';
  DECLARE moment DATETIME(6) DEFAULT UTC_TIMESTAMP(6);
  DECLARE of_group BIGINT;
  DECLARE batch, held JSON;
  CALL {prefix}_queue_lock(of_queue, of_name, of_group);
  SELECT JSON_ARRAYAGG(JSON_ARRAY(position, token, 4, 0, 1, LENGTH(why), 0, 0)) INTO batch
    FROM (SELECT position, token, attempts FROM {prefix}_queue_messages FORCE INDEX (by_due)
           WHERE group_id = of_group AND state = 'leased' AND due <= moment
           ORDER BY due, position LIMIT {rows_max}) oldest
   WHERE attempts >= attempts_max;
  CALL {prefix}_queue_end_2(of_group, 0, batch, why, held);
  COMMIT;
  SELECT m.position, 0, m.attempts, m.id
    FROM JSON_TABLE(held, '$[*]' COLUMNS (position BIGINT PATH '$[0]')) j
    STRAIGHT_JOIN {prefix}_queue_messages m FORCE INDEX (PRIMARY)
      ON m.group_id = of_group AND m.position = j.position;
END
$$

-- The rule of `support/turns.rs`, for a locked group. Returns the number of free turns and the time
-- of the first, or zero and the time at which the consumer should return.
CREATE PROCEDURE {prefix}_queue_admit(
  of_group BIGINT, spacing BIGINT, burst BIGINT, OUT turns BIGINT, OUT turn BIGINT
) SQL SECURITY INVOKER
BEGIN
  DECLARE present BIGINT DEFAULT TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6));
  DECLARE earliest BIGINT DEFAULT present - (burst - 1) * spacing;
  DECLARE horizon BIGINT DEFAULT present + {booking_horizon};
  DECLARE taken, booked, unbooked BIGINT DEFAULT 0;
  SELECT last_turn, booked_turn INTO taken, booked FROM {prefix}_queue_progress
   WHERE group_id = of_group;
  SET turns = 0, turn = IF(taken > present, present, taken + spacing);
  IF turn <= present THEN
    SET turn = IF(turn < earliest - {lateness_max}, earliest, turn);
    SET turns = LEAST(burst, (present - turn) DIV spacing + 1);
  ELSE
    SET unbooked = IF(booked <= horizon, GREATEST(turn, booked + spacing), turn);
    IF unbooked <= horizon THEN
      UPDATE {prefix}_queue_progress SET booked_turn = unbooked WHERE group_id = of_group;
    END IF;
    SET turn = GREATEST(turn, LEAST(unbooked, horizon));
  END IF;
END
$$

-- Leases expired messages or, if there are none, waiting ones. `running_max` and `spacing` are 0
-- without a limit.
CREATE PROCEDURE {prefix}_queue_take_4(
  of_queue VARBINARY(80), of_name VARBINARY(80), wanted BIGINT, lasts BIGINT, attempts_max BIGINT,
  running_max BIGINT, spacing BIGINT, burst BIGINT
) SQL SECURITY INVOKER
taking: BEGIN
  DECLARE moment DATETIME(6) DEFAULT UTC_TIMESTAMP(6);
  DECLARE of_group, most_attempts, picked_count, total, its_token, turns, turn BIGINT;
  DECLARE picked JSON;
  DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN ROLLBACK; RESIGNAL; END;
  SELECT id, paused_until INTO of_group, turn
    FROM {prefix}_queue_groups LEFT JOIN {prefix}_queue_progress ON group_id = id
   WHERE queue = of_queue AND name = of_name;
  IF EXISTS (SELECT 1 FROM {prefix}_queue_controls WHERE group_id = of_group AND is_paused) THEN
    LEAVE taking;
  END IF;
  IF turn > TIMESTAMPDIFF(MICROSECOND, '1970-01-01', moment) THEN
    SELECT -1, 0, turn - TIMESTAMPDIFF(MICROSECOND, '1970-01-01', moment);
    LEAVE taking;
  END IF;
  SELECT MAX(attempts) INTO most_attempts
    FROM (SELECT attempts FROM {prefix}_queue_messages FORCE INDEX (by_due)
           WHERE group_id = of_group AND state = 'leased' AND due <= moment
           ORDER BY due, position LIMIT wanted) expired;
  IF most_attempts >= attempts_max THEN
    CALL {prefix}_queue_bury_2(of_queue, of_name, attempts_max);
    LEAVE taking;
  END IF;
  IF running_max = 0 AND spacing = 0 THEN
    CALL {prefix}_queue_begin();
  ELSE
    CALL {prefix}_queue_lock(of_queue, of_name, of_group);
  END IF;
  IF spacing > 0 THEN
    CALL {prefix}_queue_admit(of_group, spacing, burst, turns, turn);
    IF turns = 0 THEN
      COMMIT;
      SELECT -1, 0, turn - TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6));
      LEAVE taking;
    END IF;
    SET wanted = LEAST(wanted, turns);
  END IF;
  IF running_max > 0 THEN
    SELECT GREATEST(0, LEAST(wanted, running_max - COUNT(*))) INTO wanted
      FROM {prefix}_queue_messages FORCE INDEX (by_due)
     WHERE group_id = of_group AND state = 'leased' AND due > moment;
  END IF;
  REPEAT
    IF total > {bytes_max} THEN
      SET wanted = GREATEST(1, picked_count * {bytes_max} DIV total);
    END IF;
    SET picked_count = 0;
    IF most_attempts IS NOT NULL THEN
      SELECT JSON_ARRAYAGG(position), COUNT(*), SUM(size), MAX(token)
        INTO picked, picked_count, total, its_token
        FROM (SELECT position, size, token FROM {prefix}_queue_messages FORCE INDEX (by_due)
               WHERE group_id = of_group AND state = 'leased' AND due <= moment
                 AND attempts < attempts_max
               ORDER BY due, position LIMIT wanted FOR UPDATE SKIP LOCKED) oldest;
    END IF;
    IF picked_count = 0 THEN
      SELECT JSON_ARRAYAGG(position), COUNT(*), SUM(size), MAX(token)
        INTO picked, picked_count, total, its_token
        FROM (SELECT position, size, token FROM {prefix}_queue_messages FORCE INDEX (by_due)
               WHERE group_id = of_group AND state = 'waiting' AND due <= moment
               ORDER BY due, position LIMIT wanted FOR UPDATE SKIP LOCKED) oldest;
    END IF;
  UNTIL picked_count <= 1 OR total <= {bytes_max} END REPEAT;
  IF picked_count > 0 AND spacing > 0 THEN
    SET turn = turn + (picked_count - 1) * spacing;
    INSERT INTO {prefix}_queue_progress (group_id, last_turn) VALUES (of_group, turn)
        ON DUPLICATE KEY UPDATE last_turn = turn;
  END IF;
  IF picked_count > 0 THEN
    SET its_token = GREATEST(its_token + 1, TIMESTAMPDIFF(MICROSECOND, '1970-01-01', moment)),
        moment = UTC_TIMESTAMP(6) + INTERVAL lasts MICROSECOND;
    UPDATE JSON_TABLE(picked, '$[*]' COLUMNS (position BIGINT PATH '$')) j
      STRAIGHT_JOIN {prefix}_queue_messages m FORCE INDEX (PRIMARY)
        ON m.group_id = of_group AND m.position = j.position
       SET m.state = 'leased', m.due = moment, m.token = its_token, m.attempts = m.attempts + 1;
  END IF;
  COMMIT;
  IF picked_count > 0 THEN
    SELECT m.position, m.token, m.attempts, m.id, m.order_key, m.headers, m.body
      FROM JSON_TABLE(picked, '$[*]' COLUMNS (position BIGINT PATH '$')) j
      STRAIGHT_JOIN {prefix}_queue_messages m FORCE INDEX (PRIMARY)
        ON m.group_id = of_group AND m.position = j.position
     WHERE m.token = its_token;
  END IF;
END
$$

-- Counts up to `most` delayed messages. If there are that many, it counts as many ready ones.
CREATE PROCEDURE {prefix}_queue_counts_4(of_queue VARBINARY(80), of_name VARBINARY(80), most BIGINT)
SQL SECURITY INVOKER
BEGIN
  DECLARE moment DATETIME(6) DEFAULT UTC_TIMESTAMP(6);
  DECLARE of_group BIGINT;
  SELECT id INTO of_group FROM {prefix}_queue_groups WHERE queue = of_queue AND name = of_name;
  SELECT sent, done, dead, purged, duplicates,
         (SELECT COUNT(*) FROM {prefix}_queue_messages FORCE INDEX (by_due)
           WHERE group_id = of_group AND state = 'leased' AND due > moment),
         later.total,
         (SELECT TIMESTAMPDIFF(MICROSECOND, MIN(due), moment) FROM (
           (SELECT due FROM {prefix}_queue_messages FORCE INDEX (by_due)
             WHERE group_id = of_group AND state = 'waiting' AND due <= moment ORDER BY due LIMIT 1)
           UNION ALL
           (SELECT due FROM {prefix}_queue_messages FORCE INDEX (by_due)
             WHERE group_id = of_group AND state = 'blocked' AND due <= moment ORDER BY due LIMIT 1)
           UNION ALL
           (SELECT due FROM {prefix}_queue_messages FORCE INDEX (by_due)
             WHERE group_id = of_group AND state = 'leased' AND due <= moment ORDER BY due LIMIT 1)
         ) oldest),
         IF(later.total < most, NULL, (SELECT COUNT(*) FROM (
           SELECT position FROM {prefix}_queue_messages FORCE INDEX (by_due)
            WHERE group_id = of_group AND state IN ('blocked', 'waiting', 'leased')
              AND due <= moment LIMIT most) ready))
    FROM {prefix}_queue_groups, (SELECT COUNT(*) AS total FROM (
           SELECT position FROM {prefix}_queue_messages FORCE INDEX (by_due)
            WHERE group_id = of_group AND state IN ('blocked', 'waiting') AND due > moment
            LIMIT most) waiting) later
   WHERE id = of_group;
END
$$

-- Lists the messages of a stage after a time in microseconds and a position.
CREATE PROCEDURE {prefix}_queue_peek(
  of_queue VARBINARY(80), of_name VARBINARY(80), stage VARBINARY(16), after_time BIGINT,
  previous BIGINT, wanted BIGINT
) SQL SECURITY INVOKER
BEGIN
  DECLARE epoch DATETIME(6) DEFAULT '1970-01-01';
  DECLARE moment DATETIME(6) DEFAULT UTC_TIMESTAMP(6);
  DECLARE since DATETIME(6) DEFAULT epoch + INTERVAL after_time MICROSECOND;
  DECLARE latest DATETIME(6) DEFAULT moment + INTERVAL IF(stage = 'ready', 0, 100) YEAR;
  DECLARE of_group BIGINT;
  SELECT id INTO of_group FROM {prefix}_queue_groups WHERE queue = of_queue AND name = of_name;
  IF stage IN ('delayed', 'leased') AND since <= moment THEN
    SET since = moment + INTERVAL 1 MICROSECOND, previous = 0;
  END IF;
  SELECT m.position,
         IF(m.due IS NOT NULL OR TIMESTAMPDIFF(MICROSECOND, epoch, m.ready_at) > m.token,
            TIMESTAMPDIFF(MICROSECOND, epoch, IFNULL(measured.due, m.ready_at)), NULL),
         m.attempts, m.id, m.order_key, m.headers, m.body, m.reason, m.state = 'blocked' FROM (
    SELECT listed.due, listed.position,
           SUM(m.size) OVER (ORDER BY listed.due, listed.position) AS total FROM (
        (SELECT due, position FROM {prefix}_queue_messages FORCE INDEX (by_due)
          WHERE stage IN ('ready', 'delayed') AND group_id = of_group AND state = 'blocked'
            AND due BETWEEN since AND latest AND (due > since OR position > previous)
          ORDER BY due, position LIMIT wanted)
        UNION ALL
        (SELECT due, position FROM {prefix}_queue_messages FORCE INDEX (by_due)
          WHERE stage IN ('ready', 'delayed') AND group_id = of_group AND state = 'waiting'
            AND due BETWEEN since AND latest AND (due > since OR position > previous)
          ORDER BY due, position LIMIT wanted)
        UNION ALL
        (SELECT due, position FROM {prefix}_queue_messages FORCE INDEX (by_due)
          WHERE stage IN ('ready', 'leased') AND group_id = of_group AND state = 'leased'
            AND due BETWEEN since AND latest AND (due > since OR position > previous)
          ORDER BY due, position LIMIT wanted)
        UNION ALL
        (SELECT NULL, position FROM {prefix}_queue_results FORCE INDEX (by_death)
          WHERE stage = 'dead' AND group_id = of_group AND is_dead = 1 AND position > previous
          ORDER BY position LIMIT wanted)
        ORDER BY due, position LIMIT wanted) listed
      STRAIGHT_JOIN {prefix}_queue_messages m FORCE INDEX (PRIMARY)
        ON m.group_id = of_group AND m.position = listed.position) measured
    STRAIGHT_JOIN {prefix}_queue_messages m FORCE INDEX (PRIMARY)
      ON m.group_id = of_group AND m.position = measured.position
   WHERE total <= {bytes_max};
END
$$

-- Deletes the unfinished or dead message with an ID, and returns their number.
CREATE PROCEDURE {prefix}_queue_cancel(
  of_queue VARBINARY(80), of_name VARBINARY(80), of_id VARBINARY(1024)
) SQL SECURITY INVOKER
BEGIN
  DECLARE of_group, found_at, was_dead BIGINT;
  DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN ROLLBACK; RESIGNAL; END;
  CALL {prefix}_queue_lock(of_queue, of_name, of_group);
  SELECT position INTO found_at FROM {prefix}_queue_ids WHERE group_id = of_group AND id = of_id;
  SELECT state = 'dead' INTO was_dead FROM {prefix}_queue_messages
   WHERE group_id = of_group AND position = found_at AND state <> 'done' FOR UPDATE;
  IF was_dead IS NOT NULL THEN
    CALL {prefix}_queue_unblock(of_group, JSON_ARRAY(found_at));
    CALL {prefix}_queue_remove(of_group, JSON_ARRAY(found_at));
    UPDATE {prefix}_queue_groups SET purged = purged + 1, dead = dead - was_dead
     WHERE id = of_group;
  END IF;
  COMMIT;
  SELECT was_dead IS NOT NULL;
END
$$

CREATE PROCEDURE {prefix}_queue_status(of_queue VARBINARY(80), of_name VARBINARY(80))
SQL SECURITY INVOKER
  SELECT IFNULL(is_paused, 0), IFNULL(policy, ''),
         IFNULL(paused_until, 0) - TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6)),
         sent, done, IFNULL(expired, 0), IFNULL(replaced, 0), IFNULL(discarded, 0)
    FROM {prefix}_queue_groups
    LEFT JOIN {prefix}_queue_controls c ON c.group_id = id
    LEFT JOIN {prefix}_queue_progress p ON p.group_id = id
   WHERE queue = of_queue AND name = of_name
$$

-- Extends the timed pause, or ends it if `lasts` is 0. Returns a row if the group exists.
CREATE PROCEDURE {prefix}_queue_pause_for(
  of_queue VARBINARY(80), of_name VARBINARY(80), lasts BIGINT
) SQL SECURITY INVOKER
BEGIN
  DECLARE ends BIGINT DEFAULT TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6)) + lasts;
  DECLARE of_group BIGINT;
  DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN ROLLBACK; RESIGNAL; END;
  CALL {prefix}_queue_lock(of_queue, of_name, of_group);
  IF of_group IS NOT NULL THEN
    INSERT INTO {prefix}_queue_progress (group_id, paused_until)
    VALUES (of_group, IF(lasts = 0, 0, ends))
        ON DUPLICATE KEY UPDATE paused_until = IF(lasts = 0, 0, GREATEST(paused_until, ends));
  END IF;
  COMMIT;
  SELECT of_group FROM DUAL WHERE of_group IS NOT NULL;
END
$$

-- Counts purged messages of a locked group by their cause.
CREATE PROCEDURE {prefix}_queue_count_purges(
  of_group BIGINT, new_expired BIGINT, new_replaced BIGINT, new_discarded BIGINT
) SQL SECURITY INVOKER
IF new_expired + new_replaced + new_discarded > 0 THEN
  UPDATE {prefix}_queue_groups
     SET purged = purged + new_expired + new_replaced + new_discarded, dead = dead - new_discarded
   WHERE id = of_group;
  INSERT INTO {prefix}_queue_progress (group_id, expired, replaced, discarded)
  VALUES (of_group, new_expired, new_replaced, new_discarded)
      ON DUPLICATE KEY UPDATE expired = expired + new_expired, replaced = replaced + new_replaced,
                              discarded = discarded + new_discarded;
END IF
$$

-- Deletes held messages that have expired, and returns their receipts.
CREATE PROCEDURE {prefix}_queue_expire(
  of_queue VARBINARY(80), of_name VARBINARY(80), batch JSON, bytes LONGBLOB
) SQL SECURITY INVOKER
BEGIN
  DECLARE of_group, total BIGINT;
  DECLARE held, picked JSON;
  DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN ROLLBACK; RESIGNAL; END;
  CALL {prefix}_queue_lock(of_queue, of_name, of_group);
  SELECT JSON_ARRAYAGG(JSON_ARRAY(m.position, m.token)), JSON_ARRAYAGG(m.position), COUNT(*)
    INTO held, picked, total
    FROM (SELECT * FROM JSON_TABLE(batch, '$[*]' COLUMNS (
           position BIGINT PATH '$[0]', token BIGINT PATH '$[1]')) given) j
    STRAIGHT_JOIN {prefix}_queue_messages m FORCE INDEX (PRIMARY)
      ON m.group_id = of_group AND m.position = j.position
   WHERE m.token = j.token AND m.state = 'leased' FOR UPDATE;
  CALL {prefix}_queue_unblock(of_group, picked);
  CALL {prefix}_queue_remove(of_group, picked);
  CALL {prefix}_queue_count_purges(of_group, total, 0, 0);
  COMMIT;
  SELECT * FROM JSON_TABLE(held, '$[*]' COLUMNS (
    position BIGINT PATH '$[0]', token BIGINT PATH '$[1]')) j;
END
$$

-- Updates each setting whose argument is not NULL. Returns a row if the group exists.
CREATE PROCEDURE {prefix}_queue_configure(
  of_queue VARBINARY(80), of_name VARBINARY(80), paused BOOLEAN, encoded BLOB
) SQL SECURITY INVOKER
BEGIN
  DECLARE of_group BIGINT;
  DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN ROLLBACK; RESIGNAL; END;
  -- Deletes the settings of deleted groups, because a sweep does not.
  DELETE FROM {prefix}_queue_controls
   WHERE group_id NOT IN (SELECT id FROM {prefix}_queue_groups);
  CALL {prefix}_queue_lock(of_queue, of_name, of_group);
  IF of_group IS NOT NULL THEN
    INSERT INTO {prefix}_queue_controls VALUES (of_group, IFNULL(paused, 0), IFNULL(encoded, ''))
        ON DUPLICATE KEY UPDATE is_paused = IFNULL(paused, is_paused),
                                policy = IFNULL(encoded, policy);
  END IF;
  COMMIT;
  SELECT of_group FROM DUAL WHERE of_group IS NOT NULL;
END
$$

CREATE PROCEDURE {prefix}_queue_pause(of_queue VARBINARY(80), of_name VARBINARY(80), paused BOOLEAN)
SQL SECURITY INVOKER
  CALL {prefix}_queue_configure(of_queue, of_name, paused, NULL)
$$

CREATE PROCEDURE {prefix}_queue_set_policy(
  of_queue VARBINARY(80), of_name VARBINARY(80), encoded BLOB
) SQL SECURITY INVOKER
  CALL {prefix}_queue_configure(of_queue, of_name, NULL, encoded)
$$

-- Like {prefix}_queue_settle_2, for a batch with retries. Those may cost no attempt.
CREATE PROCEDURE {prefix}_queue_retry(
  of_queue VARBINARY(80), of_name VARBINARY(80), retention BIGINT, is_counted BOOLEAN, batch JSON,
  bytes LONGBLOB
) SQL SECURITY INVOKER
BEGIN
  DECLARE of_group BIGINT;
  DECLARE held JSON;
  DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN ROLLBACK; RESIGNAL; END;
  CALL {prefix}_queue_lock(of_queue, of_name, of_group);
  UPDATE JSON_TABLE(batch, '$[*]' COLUMNS (
           position BIGINT PATH '$[0]', token BIGINT PATH '$[1]', kind INT PATH '$[2]')) j
    STRAIGHT_JOIN {prefix}_queue_messages m FORCE INDEX (PRIMARY)
      ON m.group_id = of_group AND m.position = j.position
     SET m.attempts = m.attempts - 1
   WHERE NOT is_counted AND m.token = j.token AND m.state = 'leased' AND j.kind = 2;
  CALL {prefix}_queue_end_2(of_group, retention, batch, bytes, held);
  DELETE FROM {prefix}_queue_backoffs
   WHERE group_id = of_group AND due <= UTC_TIMESTAMP(6) ORDER BY due LIMIT {rows_max};
  INSERT IGNORE INTO {prefix}_queue_backoffs
  SELECT of_group, m.due, m.position
    FROM JSON_TABLE(held, '$[*]' COLUMNS (position BIGINT PATH '$[0]')) j
    STRAIGHT_JOIN {prefix}_queue_messages m FORCE INDEX (PRIMARY)
      ON m.group_id = of_group AND m.position = j.position
   WHERE m.state = 'waiting' AND m.due > UTC_TIMESTAMP(6);
  COMMIT;
  SELECT * FROM JSON_TABLE(held, '$[*]' COLUMNS (
    position BIGINT PATH '$[0]', token BIGINT PATH '$[1]')) j;
END
$$

-- Stores the record of each attempt after the headers. A record starts with the byte 30. A row of
-- the batch has the position, the token and the record.
CREATE PROCEDURE {prefix}_queue_record(
  of_queue VARBINARY(80), of_name VARBINARY(80), batch JSON, bytes LONGBLOB
) SQL SECURITY INVOKER
BEGIN
  DECLARE of_group BIGINT;
  DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN ROLLBACK; RESIGNAL; END;
  CALL {prefix}_queue_lock(of_queue, of_name, of_group);
  UPDATE JSON_TABLE(batch, '$[*]' COLUMNS (
           position BIGINT PATH '$[0]', token BIGINT PATH '$[1]',
           record_at INT PATH '$[2]', record_size INT PATH '$[3]')) j
    STRAIGHT_JOIN {prefix}_queue_messages m FORCE INDEX (PRIMARY)
      ON m.group_id = of_group AND m.position = j.position
     SET m.headers = CONCAT(SUBSTRING_INDEX(m.headers, CHAR(30), 1),
                            SUBSTRING(bytes, j.record_at, j.record_size))
   WHERE m.token = j.token AND m.state = 'leased';
  COMMIT;
END
$$

-- Returns a row if the message with an ID is unfinished.
CREATE PROCEDURE {prefix}_queue_unfinished(
  of_queue VARBINARY(80), of_name VARBINARY(80), of_id VARBINARY(1024)
) SQL SECURITY INVOKER
  SELECT m.position FROM {prefix}_queue_groups g FORCE INDEX (by_name)
    STRAIGHT_JOIN {prefix}_queue_ids i FORCE INDEX (PRIMARY) ON i.group_id = g.id AND i.id = of_id
    STRAIGHT_JOIN {prefix}_queue_messages m FORCE INDEX (PRIMARY)
      ON m.group_id = g.id AND m.position = i.position
   WHERE g.queue = of_queue AND g.name = of_name AND m.state NOT IN ('dead', 'done')
$$

-- Deletes the messages of a locked group that the one with this ID replaces, and adds their number
-- to `total`. The offered message of the key goes last, so that no replaced one is offered.
--
-- With a slack of 0 or more, it takes over their earliest `ready_at`, and is due at most that much
-- later.
CREATE PROCEDURE {prefix}_queue_replace_by_4(
  of_group BIGINT, of_id VARBINARY(255), slack BIGINT, retention BIGINT, INOUT total BIGINT
) SQL SECURITY INVOKER
BEGIN
  DECLARE own, found_at, is_chosen BIGINT;
  DECLARE first_ready DATETIME(6);
  DECLARE kept, removed JSON DEFAULT '[]';
  DECLARE its_key VARBINARY(255);
  SELECT m.position, m.position, m.order_key, m.ready_at INTO own, found_at, its_key, first_ready
    FROM {prefix}_queue_ids i FORCE INDEX (PRIMARY)
    STRAIGHT_JOIN {prefix}_queue_messages m FORCE INDEX (PRIMARY)
      ON m.group_id = of_group AND m.position = i.position
   WHERE i.group_id = of_group AND i.id = of_id AND m.state = 'blocked';
  WHILE found_at IS NOT NULL AND total < {rows_max} DO
    SELECT MAX(position) INTO found_at FROM {prefix}_queue_keys FORCE INDEX (PRIMARY)
     WHERE group_id = of_group AND order_key = its_key AND position < found_at;
    SET is_chosen = NULL;
    SELECT IFNULL(id NOT LIKE '{generated}%', 0), LEAST(first_ready, ready_at)
      INTO is_chosen, first_ready
      FROM {prefix}_queue_messages FORCE INDEX (PRIMARY)
     WHERE group_id = of_group AND position = found_at AND state <> 'leased' FOR UPDATE;
    IF is_chosen THEN
      SET kept = JSON_ARRAY_APPEND(kept, '$', found_at), total = total + 1;
    ELSEIF NOT is_chosen THEN
      SET removed = JSON_ARRAY_APPEND(removed, '$', found_at), total = total + 1;
    END IF;
  END WHILE;
  IF JSON_LENGTH(kept) + JSON_LENGTH(removed) > 0 THEN
    UPDATE {prefix}_queue_messages
       SET ready_at = first_ready, due = LEAST(due, first_ready + INTERVAL slack MICROSECOND)
     WHERE slack >= 0 AND group_id = of_group AND position = own;
    CALL {prefix}_queue_unblock(of_group, JSON_MERGE_PRESERVE(kept, removed));
    UPDATE JSON_TABLE(kept, '$[*]' COLUMNS (position BIGINT PATH '$')) j
      STRAIGHT_JOIN {prefix}_queue_messages m FORCE INDEX (PRIMARY)
        ON m.group_id = of_group AND m.position = j.position
       SET m.state = 'done', m.due = UTC_TIMESTAMP(6) + INTERVAL retention MICROSECOND,
           m.headers = '', m.body = '';
    CALL {prefix}_queue_remove(of_group, removed);
  END IF;
END
$$

-- Does that in every group, and returns the total. A row of the batch has the ID and the slack.
CREATE PROCEDURE {prefix}_queue_replace_4(
  of_queue VARBINARY(80), retention BIGINT, batch JSON, bytes LONGBLOB
) SQL SECURITY INVOKER
BEGIN
  DECLARE target, id_at, id_size, slack, here, remaining, total BIGINT DEFAULT 0;
  DECLARE targets JSON;
  DECLARE spans CURSOR FOR SELECT j.first_byte, j.size, IFNULL(j.extra, -1)
    FROM JSON_TABLE(batch, '$[*]' COLUMNS (
           first_byte INT PATH '$[0]', size INT PATH '$[1]', extra BIGINT PATH '$[2]')) j;
  DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN ROLLBACK; RESIGNAL; END;
  CALL {prefix}_queue_begin();
  SELECT JSON_ARRAYAGG(id) INTO targets
    FROM {prefix}_queue_groups FORCE INDEX (by_name) WHERE queue = of_queue FOR UPDATE;
  WHILE JSON_LENGTH(targets) > 0 DO
    SET target = JSON_UNQUOTE(JSON_EXTRACT(targets, '$[0]'));
    SET targets = JSON_REMOVE(targets, '$[0]'), here = 0, remaining = JSON_LENGTH(batch);
    OPEN spans;
    WHILE remaining > 0 DO
      FETCH spans INTO id_at, id_size, slack;
      CALL {prefix}_queue_replace_by_4(
        target, SUBSTRING(bytes, id_at, id_size), slack, retention, here);
      SET remaining = remaining - 1;
    END WHILE;
    CLOSE spans;
    CALL {prefix}_queue_count_purges(target, 0, here, 0);
    SET total = total + here;
  END WHILE;
  COMMIT;
  SELECT total;
END
$$

-- Deletes dead messages, and returns their number. A row of the batch has the position.
CREATE PROCEDURE {prefix}_queue_discard_4(
  of_queue VARBINARY(80), of_name VARBINARY(80), batch JSON, bytes LONGBLOB
) SQL SECURITY INVOKER
BEGIN
  DECLARE of_group, total BIGINT;
  DECLARE picked JSON;
  DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN ROLLBACK; RESIGNAL; END;
  CALL {prefix}_queue_lock(of_queue, of_name, of_group);
  SELECT JSON_ARRAYAGG(r.position), COUNT(*) INTO picked, total
    FROM JSON_TABLE(batch, '$[*]' COLUMNS (position BIGINT PATH '$[0]')) j
    STRAIGHT_JOIN {prefix}_queue_results r FORCE INDEX (PRIMARY)
      ON r.group_id = of_group AND r.position = j.position
   WHERE r.is_dead;
  CALL {prefix}_queue_remove(of_group, picked);
  CALL {prefix}_queue_count_purges(of_group, 0, 0, total);
  COMMIT;
  SELECT total;
END
$$

-- Lists delayed messages that have had an attempt, as {prefix}_queue_peek does. The retries from
-- before version 4 are in no index, so it also visits the first delayed messages.
CREATE PROCEDURE {prefix}_queue_retries_4(
  of_queue VARBINARY(80), of_name VARBINARY(80), unused BIGINT, wanted BIGINT
) SQL SECURITY INVOKER
BEGIN
  DECLARE moment DATETIME(6) DEFAULT UTC_TIMESTAMP(6);
  DECLARE of_group BIGINT;
  DECLARE picked JSON;
  SELECT id INTO of_group FROM {prefix}_queue_groups WHERE queue = of_queue AND name = of_name;
  SET SESSION group_concat_max_len = 1048576;
  SELECT JSON_ARRAYAGG(position) INTO picked FROM (
    (SELECT m.position FROM {prefix}_queue_backoffs b FORCE INDEX (PRIMARY)
       STRAIGHT_JOIN {prefix}_queue_messages m FORCE INDEX (PRIMARY)
         ON m.group_id = of_group AND m.position = b.position
      WHERE b.group_id = of_group AND b.due > moment AND m.due = b.due AND m.state = 'waiting'
        AND m.attempts > 0 LIMIT wanted)
    UNION
    SELECT position
      FROM (SELECT position, attempts FROM {prefix}_queue_messages FORCE INDEX (by_due)
             WHERE group_id = of_group AND state = 'waiting' AND due > moment
             ORDER BY due, position LIMIT {rows_max}) later
     WHERE attempts > 0
    LIMIT wanted) returned;
  SELECT m.position, TIMESTAMPDIFF(MICROSECOND, '1970-01-01', m.due), m.attempts, m.id, m.order_key,
         m.headers, m.body, m.reason, 0 FROM (
    SELECT m.position, SUM(m.size) OVER (ORDER BY m.position) AS total
      FROM JSON_TABLE(picked, '$[*]' COLUMNS (position BIGINT PATH '$')) j
      STRAIGHT_JOIN {prefix}_queue_messages m FORCE INDEX (PRIMARY)
        ON m.group_id = of_group AND m.position = j.position) measured
    STRAIGHT_JOIN {prefix}_queue_messages m FORCE INDEX (PRIMARY)
      ON m.group_id = of_group AND m.position = measured.position
   WHERE total <= {bytes_max} AND m.state = 'waiting';
END
$$

-- Returns the message with an ID as {prefix}_queue_peek does, and its stage.
CREATE PROCEDURE {prefix}_queue_find(
  of_queue VARBINARY(80), of_name VARBINARY(80), of_id VARBINARY(1024)
) SQL SECURITY INVOKER
  SELECT m.position,
         IF(m.due IS NOT NULL OR TIMESTAMPDIFF(MICROSECOND, '1970-01-01', m.ready_at) > m.token,
            TIMESTAMPDIFF(MICROSECOND, '1970-01-01', IFNULL(m.due, m.ready_at)), NULL),
         m.attempts, m.id, m.order_key, m.headers, m.body, m.reason, m.state = 'blocked',
         CASE WHEN m.state = 'done' THEN 'done' WHEN m.state = 'dead' THEN 'dead'
              WHEN m.due <= UTC_TIMESTAMP(6) THEN 'ready'
              WHEN m.state = 'leased' THEN 'leased' ELSE 'delayed' END
    FROM {prefix}_queue_groups g FORCE INDEX (by_name)
    STRAIGHT_JOIN {prefix}_queue_ids i FORCE INDEX (PRIMARY) ON i.group_id = g.id AND i.id = of_id
    STRAIGHT_JOIN {prefix}_queue_messages m FORCE INDEX (PRIMARY)
      ON m.group_id = g.id AND m.position = i.position
   WHERE g.queue = of_queue AND g.name = of_name
$$

-- Makes waiting messages ready, and returns their number. A row of the batch has time and position.
CREATE PROCEDURE {prefix}_queue_hasten(
  of_queue VARBINARY(80), of_name VARBINARY(80), batch JSON, bytes LONGBLOB
) SQL SECURITY INVOKER
BEGIN
  DECLARE moment DATETIME(6) DEFAULT UTC_TIMESTAMP(6);
  DECLARE of_group, total BIGINT;
  DECLARE EXIT HANDLER FOR SQLEXCEPTION BEGIN ROLLBACK; RESIGNAL; END;
  CALL {prefix}_queue_lock(of_queue, of_name, of_group);
  UPDATE JSON_TABLE(batch, '$[*]' COLUMNS (
           micros BIGINT PATH '$[0]', position BIGINT PATH '$[1]')) j
    STRAIGHT_JOIN {prefix}_queue_messages m FORCE INDEX (PRIMARY)
      ON m.group_id = of_group AND m.position = j.position
     SET m.due = moment, m.ready_at = moment
   WHERE m.state = 'waiting' AND m.due > moment
     AND TIMESTAMPDIFF(MICROSECOND, '1970-01-01', m.due) = j.micros;
  SET total = ROW_COUNT();
  COMMIT;
  SELECT total;
END
$$

-- Marks the queues' schema as complete and at version 1. Fails if a table is missing.
CREATE PROCEDURE {prefix}_queue_schema_1() SQL SECURITY INVOKER
  SELECT 1 FROM {prefix}_queue_groups, {prefix}_queue_messages, {prefix}_queue_ids,
                {prefix}_queue_keys, {prefix}_queue_results LIMIT 0
$$

-- Marks the queues' schema as complete and at version 2. Fails if a table is missing.
CREATE PROCEDURE {prefix}_queue_schema_2() SQL SECURITY INVOKER
  SELECT 1 FROM {prefix}_queue_groups, {prefix}_queue_messages, {prefix}_queue_ids,
                {prefix}_queue_keys, {prefix}_queue_results, {prefix}_queue_controls LIMIT 0
$$

-- Marks version 3, which has the same tables.
CREATE PROCEDURE {prefix}_queue_schema_3() SQL SECURITY INVOKER
  CALL {prefix}_queue_schema_2()
$$

-- Marks version 4. Fails if a table is missing.
CREATE PROCEDURE {prefix}_queue_schema_4() SQL SECURITY INVOKER
  SELECT 1 FROM {prefix}_queue_groups, {prefix}_queue_messages, {prefix}_queue_ids,
                {prefix}_queue_keys, {prefix}_queue_results, {prefix}_queue_controls,
                {prefix}_queue_progress, {prefix}_queue_backoffs LIMIT 0
$$
