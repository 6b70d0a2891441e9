-- Times are in microseconds: since boot for leases and members, since 1970 for entries.

CREATE TABLE IF NOT EXISTS {prefix}_numbers (last INTEGER NOT NULL) STRICT;

CREATE TABLE IF NOT EXISTS {prefix}_leases (
  id INTEGER PRIMARY KEY,
  begins INTEGER NOT NULL,
  ends INTEGER NOT NULL
) STRICT;

CREATE TABLE IF NOT EXISTS {prefix}_places (
  kind TEXT NOT NULL,
  name TEXT NOT NULL,
  token INTEGER NOT NULL,
  claim TEXT NOT NULL,
  lease INTEGER NOT NULL REFERENCES {prefix}_leases ON DELETE CASCADE,
  is_shared INTEGER NOT NULL,
  payload BLOB NOT NULL,
  since INTEGER NOT NULL,
  PRIMARY KEY (kind, name, token)
) STRICT, WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS {prefix}_places_claim ON {prefix}_places (claim);
CREATE INDEX IF NOT EXISTS {prefix}_places_lease ON {prefix}_places (lease);

CREATE TABLE IF NOT EXISTS {prefix}_entries (
  key TEXT PRIMARY KEY,
  value BLOB NOT NULL,
  revision INTEGER NOT NULL,
  ends INTEGER
) STRICT;
CREATE INDEX IF NOT EXISTS {prefix}_entries_ends ON {prefix}_entries (ends) WHERE ends IS NOT NULL;
