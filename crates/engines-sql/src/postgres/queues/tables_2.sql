-- Pauses and policies, and generated IDs.

-- Every call would wait behind these statements while a backup holds the tables.
SET LOCAL lock_timeout = '2s';
ALTER TABLE {prefix}_queue_groups
  ADD COLUMN IF NOT EXISTS is_paused boolean NOT NULL DEFAULT false,
  ADD COLUMN IF NOT EXISTS policy text NOT NULL DEFAULT '';
-- The generated ID of a message without a key or a delay, until an attempt fails. It has no index,
-- which would make each claim take 40% longer.
ALTER TABLE {prefix}_queue_messages ADD COLUMN IF NOT EXISTS unindexed_id text COLLATE "C";
