CREATE TABLE IF NOT EXISTS althing_outbox (
  seq bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
  queue text NOT NULL,
  body bytea NOT NULL,
  id text DEFAULT md5(random()::text || clock_timestamp()::text),
  order_key text,
  headers text,
  delay_ms bigint DEFAULT 0,
  created_at timestamptz NOT NULL DEFAULT clock_timestamp(),
  refusal text
) WITH (
  vacuum_truncate = false, autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 10000
);
-- CREATE INDEX IF NOT EXISTS would block the writers even if the index exists.
DO $$ BEGIN IF to_regclass('althing_outbox_pending') IS NULL THEN
  CREATE INDEX althing_outbox_pending ON althing_outbox (seq)
   WHERE CAST(refusal IS NULL AS int) <> 0; END IF; END $$;
CREATE TABLE IF NOT EXISTS althing_inbox (
  consumer text COLLATE "C" NOT NULL,
  id text COLLATE "C" NOT NULL,
  received_at timestamptz NOT NULL DEFAULT now(),
  PRIMARY KEY (consumer, id)
);
CREATE INDEX IF NOT EXISTS althing_inbox_by_age ON althing_inbox (consumer, received_at);
