-- The tables of locks and keys.

-- Each resource name maps to one of these rows. Locking the row locks the queue, and the row stores
-- the last token of all its resources, so empty queues need no state.
CREATE TABLE IF NOT EXISTS {prefix}_numbers (
  bucket INT PRIMARY KEY,
  last BIGINT NOT NULL
) ENGINE=InnoDB
$$

-- Tokens start at the current time, so they keep increasing even if the tables are dropped.
INSERT IGNORE INTO {prefix}_numbers
SELECT sixteens.n * 16 + ones.n,
       UNIX_TIMESTAMP() * 1000 + MICROSECOND(UTC_TIMESTAMP(6)) DIV 1000 FROM
  (SELECT 0 n UNION SELECT 1 UNION SELECT 2 UNION SELECT 3 UNION SELECT 4 UNION SELECT 5 UNION
   SELECT 6 UNION SELECT 7 UNION SELECT 8 UNION SELECT 9 UNION SELECT 10 UNION SELECT 11 UNION
   SELECT 12 UNION SELECT 13 UNION SELECT 14 UNION SELECT 15) ones,
  (SELECT 0 n UNION SELECT 1 UNION SELECT 2 UNION SELECT 3 UNION SELECT 4 UNION SELECT 5 UNION
   SELECT 6 UNION SELECT 7 UNION SELECT 8 UNION SELECT 9 UNION SELECT 10 UNION SELECT 11 UNION
   SELECT 12 UNION SELECT 13 UNION SELECT 14 UNION SELECT 15) sixteens
$$

-- A lease exists as long as its row does. Deleting an expired lease waits for a concurrent renewal,
-- so no client takes over from a holder whose renewal is being confirmed.
CREATE TABLE IF NOT EXISTS {prefix}_leases (
  id BIGINT PRIMARY KEY,
  ends DATETIME(6) NOT NULL
) ENGINE=InnoDB
$$

-- Leases from before this column existed have an unknown start time.
ALTER TABLE {prefix}_leases ADD COLUMN begins DATETIME(6) NOT NULL DEFAULT '1970-01-01'
$$

CREATE TABLE IF NOT EXISTS {prefix}_places (
  kind VARBINARY(16) NOT NULL,
  name VARBINARY(512) NOT NULL,
  token BIGINT NOT NULL,
  claim VARBINARY(32) NOT NULL,
  lease BIGINT NOT NULL,
  is_shared BOOLEAN NOT NULL,
  payload LONGBLOB NOT NULL,
  since DATETIME(6) NOT NULL,
  PRIMARY KEY (kind, name, token),
  KEY (claim),
  FOREIGN KEY (lease) REFERENCES {prefix}_leases (id) ON DELETE CASCADE
) ENGINE=InnoDB
$$

CREATE TABLE IF NOT EXISTS {prefix}_entries (
  name VARBINARY(512) PRIMARY KEY,
  value LONGBLOB NOT NULL,
  revision BIGINT NOT NULL,
  ends DATETIME(6),
  KEY (ends)
) ENGINE=InnoDB
$$
