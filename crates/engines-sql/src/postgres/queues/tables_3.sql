-- Lets a call pass over the dead rows that an open snapshot keeps. `routines.sql` says how.

SET LOCAL lock_timeout = '2s';
DO $$
DECLARE
  old_key name;
BEGIN
  IF to_regclass('{prefix}_queue_groups_by_name') IS NOT NULL THEN
    RETURN;
  END IF;
  FOR old_key IN SELECT conname FROM pg_constraint
                  WHERE conrelid = '{prefix}_queue_groups'::regclass AND contype IN ('p', 'u') LOOP
    EXECUTE format('ALTER TABLE {prefix}_queue_groups DROP CONSTRAINT %I', old_key);
  END LOOP;
  ALTER TABLE {prefix}_queue_groups
    ADD COLUMN IF NOT EXISTS changes bigint NOT NULL DEFAULT 0,
    ADD COLUMN IF NOT EXISTS generation bigint NOT NULL DEFAULT 0,
    -- No message in that state is due earlier.
    ADD COLUMN IF NOT EXISTS waiting_from timestamptz NOT NULL DEFAULT '-infinity',
    ADD COLUMN IF NOT EXISTS leased_from timestamptz NOT NULL DEFAULT '-infinity',
    -- When `leased_from` has last risen.
    ADD COLUMN IF NOT EXISTS marked_at timestamptz NOT NULL DEFAULT '-infinity';
  ALTER TABLE {prefix}_queue_groups ADD PRIMARY KEY (id, generation);
  CREATE UNIQUE INDEX {prefix}_queue_groups_by_name
    ON {prefix}_queue_groups (queue, name, generation DESC);
END $$;
