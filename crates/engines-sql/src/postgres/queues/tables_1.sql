-- The tables of message queues.

DO $$ BEGIN
  CREATE TYPE {prefix}_queue_state AS ENUM ('blocked', 'waiting', 'leased', 'dead', 'done');
EXCEPTION WHEN duplicate_object THEN NULL;
END $$;

CREATE TABLE IF NOT EXISTS {prefix}_queue_groups (
  id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
  -- NULL while the group is being deleted.
  queue text COLLATE "C",
  name text COLLATE "C" NOT NULL,
  sent bigint NOT NULL DEFAULT 0,
  done bigint NOT NULL DEFAULT 0,
  dead bigint NOT NULL DEFAULT 0,
  purged bigint NOT NULL DEFAULT 0,
  duplicates bigint NOT NULL DEFAULT 0,
  completions bigint NOT NULL DEFAULT 0,
  UNIQUE (queue, name)
) WITH (fillfactor = 20);

-- A done message keeps its row only if it has an ID or a result. Vacuum runs after a fixed number
-- of changes, because claims slow down with the dead rows however many live ones there are. It does
-- not truncate the table, because that blocks all calls.
CREATE TABLE IF NOT EXISTS {prefix}_queue_messages (
  handle bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
  group_id bigint NOT NULL,
  position bigint NOT NULL,
  ready_at timestamptz NOT NULL,
  -- The end of the delay, the lease or the retention. NULL if the message is dead.
  due timestamptz,
  token bigint NOT NULL DEFAULT 0,
  attempts bigint NOT NULL DEFAULT 0,
  state {prefix}_queue_state NOT NULL,
  -- Set if the message is dead or has a result.
  completion bigint,
  id text COLLATE "C",
  key text COLLATE "C",
  headers text NOT NULL,
  body bytea NOT NULL,
  reason text,
  result bytea
) WITH (
  fillfactor = 90, vacuum_truncate = false, autovacuum_vacuum_cost_delay = 0,
  autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 10000
);
CREATE INDEX IF NOT EXISTS {prefix}_queue_by_due
  ON {prefix}_queue_messages (group_id, state, due, position) WHERE due IS NOT NULL;
CREATE UNIQUE INDEX IF NOT EXISTS {prefix}_queue_by_id
  ON {prefix}_queue_messages (group_id, id) WHERE id IS NOT NULL;
CREATE INDEX IF NOT EXISTS {prefix}_queue_by_key
  ON {prefix}_queue_messages (group_id, key, position) WHERE key IS NOT NULL AND state < 'dead';
CREATE INDEX IF NOT EXISTS {prefix}_queue_dead
  ON {prefix}_queue_messages (group_id, position) WHERE state = 'dead';
CREATE INDEX IF NOT EXISTS {prefix}_queue_by_position
  ON {prefix}_queue_messages (group_id, position) WHERE completion IS NOT NULL;
CREATE INDEX IF NOT EXISTS {prefix}_queue_by_completion
  ON {prefix}_queue_messages (group_id, completion) WHERE completion IS NOT NULL;
