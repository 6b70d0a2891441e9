-- The tables of locks and keys.

-- Fencing tokens and revisions. The sequence starts at the current time in microseconds, so tokens
-- keep increasing even if the schema is dropped and recreated.
CREATE SEQUENCE IF NOT EXISTS {prefix}_numbers;
SELECT setval('{prefix}_numbers', floor(extract(epoch FROM clock_timestamp()) * 1000000)::bigint)
  FROM {prefix}_numbers WHERE NOT is_called;

-- A lease is valid while its row exists. A client that finds an expired lease deletes it. The
-- delete waits for a concurrent renewal, so a holder is never replaced while it renews.
CREATE TABLE IF NOT EXISTS {prefix}_leases (
  id bigint PRIMARY KEY,
  ends timestamptz NOT NULL
) WITH (fillfactor = 50);
-- Leases created before this column existed have an unknown start time.
ALTER TABLE {prefix}_leases
  ADD COLUMN IF NOT EXISTS begins timestamptz NOT NULL DEFAULT '-infinity';

CREATE TABLE IF NOT EXISTS {prefix}_places (
  kind text COLLATE "C" NOT NULL,
  name text COLLATE "C" NOT NULL,
  token bigint NOT NULL,
  claim text COLLATE "C" NOT NULL,
  lease bigint NOT NULL REFERENCES {prefix}_leases ON DELETE CASCADE,
  is_shared boolean NOT NULL,
  payload bytea NOT NULL,
  since timestamptz NOT NULL DEFAULT clock_timestamp(),
  PRIMARY KEY (kind, name, token)
);
CREATE INDEX IF NOT EXISTS {prefix}_places_claim ON {prefix}_places (claim);
CREATE INDEX IF NOT EXISTS {prefix}_places_lease ON {prefix}_places (lease);

CREATE TABLE IF NOT EXISTS {prefix}_entries (
  key text COLLATE "C" PRIMARY KEY,
  value bytea NOT NULL,
  revision bigint NOT NULL,
  ends timestamptz
);
CREATE INDEX IF NOT EXISTS {prefix}_entries_ends ON {prefix}_entries (ends) WHERE ends IS NOT NULL;

-- Detects server crashes: an unlogged table is emptied by crash recovery only.
CREATE UNLOGGED TABLE IF NOT EXISTS {prefix}_awake (since timestamptz NOT NULL);
