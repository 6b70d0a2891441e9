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
CREATE TABLE IF NOT EXISTS althing_inbox (
  consumer text COLLATE "C" NOT NULL,
  id text COLLATE "C" NOT NULL,
  received_at timestamptz NOT NULL DEFAULT now(),
  PRIMARY KEY (consumer, id)
);
CREATE INDEX IF NOT EXISTS althing_inbox_by_age ON althing_inbox (consumer, received_at);
