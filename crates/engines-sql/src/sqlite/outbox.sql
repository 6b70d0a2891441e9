CREATE TABLE IF NOT EXISTS althing_outbox (
  seq INTEGER PRIMARY KEY AUTOINCREMENT,
  queue TEXT NOT NULL,
  body BLOB NOT NULL,
  id TEXT DEFAULT (lower(hex(randomblob(16)))),
  order_key TEXT,
  headers TEXT,
  delay_ms INTEGER DEFAULT 0,
  created_at TEXT NOT NULL DEFAULT (strftime('%Y-%m-%d %H:%M:%f', 'now')),
  refusal TEXT
);
CREATE INDEX IF NOT EXISTS althing_outbox_pending ON althing_outbox (seq) WHERE refusal IS NULL;
CREATE TABLE IF NOT EXISTS althing_inbox (
  consumer TEXT NOT NULL,
  id TEXT NOT NULL,
  received_at TEXT NOT NULL DEFAULT (strftime('%Y-%m-%d %H:%M:%f', 'now')),
  PRIMARY KEY (consumer, id)
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS althing_inbox_by_age ON althing_inbox (consumer, received_at);
