-- Pauses and policies.

-- A group has a row once it was paused or has had a policy.
CREATE TABLE IF NOT EXISTS {prefix}_queue_controls (
  group_id BIGINT PRIMARY KEY,
  is_paused BOOLEAN NOT NULL,
  policy BLOB NOT NULL
) ENGINE=InnoDB
$$
