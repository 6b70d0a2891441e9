-- The tables of message queues.

CREATE TABLE IF NOT EXISTS {prefix}_queue_groups (
  id BIGINT AUTO_INCREMENT PRIMARY KEY,
  -- NULL while the group is being deleted.
  queue VARBINARY(80),
  name VARBINARY(80) NOT NULL,
  sent BIGINT NOT NULL DEFAULT 0,
  done BIGINT NOT NULL DEFAULT 0,
  dead BIGINT NOT NULL DEFAULT 0,
  purged BIGINT NOT NULL DEFAULT 0,
  duplicates BIGINT NOT NULL DEFAULT 0,
  completions BIGINT NOT NULL DEFAULT 0,
  UNIQUE KEY by_name (queue, name)
) ENGINE=InnoDB
$$

-- A done message keeps its row only if it has an ID or a result.
CREATE TABLE IF NOT EXISTS {prefix}_queue_messages (
  group_id BIGINT NOT NULL,
  position BIGINT NOT NULL,
  state ENUM('blocked', 'waiting', 'leased', 'dead', 'done') NOT NULL,
  ready_at DATETIME(6) NOT NULL,
  -- The end of the delay, the lease or the retention. NULL if the message is dead.
  due DATETIME(6),
  token BIGINT NOT NULL DEFAULT 0,
  attempts BIGINT NOT NULL DEFAULT 0,
  size INT NOT NULL,
  id VARBINARY(255),
  order_key VARBINARY(255),
  headers BLOB NOT NULL,
  body MEDIUMBLOB NOT NULL,
  reason BLOB,
  result MEDIUMBLOB,
  PRIMARY KEY (group_id, position),
  KEY by_due (group_id, state, due, position)
) ENGINE=InnoDB
$$

-- The next three tables stand in for partial indexes, so a plain message does not pay for them.
CREATE TABLE IF NOT EXISTS {prefix}_queue_ids (
  group_id BIGINT NOT NULL,
  id VARBINARY(255) NOT NULL,
  position BIGINT NOT NULL,
  PRIMARY KEY (group_id, id)
) ENGINE=InnoDB
$$

-- The unfinished messages that have a key.
CREATE TABLE IF NOT EXISTS {prefix}_queue_keys (
  group_id BIGINT NOT NULL,
  order_key VARBINARY(255) NOT NULL,
  position BIGINT NOT NULL,
  PRIMARY KEY (group_id, order_key, position)
) ENGINE=InnoDB
$$

-- The messages that are dead or have a result.
CREATE TABLE IF NOT EXISTS {prefix}_queue_results (
  group_id BIGINT NOT NULL,
  position BIGINT NOT NULL,
  completion BIGINT NOT NULL,
  is_dead BOOLEAN NOT NULL,
  PRIMARY KEY (group_id, position),
  KEY by_completion (group_id, completion),
  KEY by_death (group_id, is_dead, position)
) ENGINE=InnoDB
$$
