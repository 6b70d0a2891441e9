CREATE OR REPLACE FUNCTION althing_outbox_notify() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
  NOTIFY althing_outbox;
  RETURN NULL;
END $$;
DROP TRIGGER IF EXISTS althing_outbox_notify ON althing_outbox;
CREATE TRIGGER althing_outbox_notify AFTER INSERT ON althing_outbox
  FOR EACH STATEMENT EXECUTE FUNCTION althing_outbox_notify();
