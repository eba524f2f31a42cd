-- The messages that wait to join the transcript: a JSON array, oldest first. NULL if there are none. It is text, so that
-- it keeps the exact bytes: query it as queue::jsonb.
ALTER TABLE fastpaca.conversations ADD COLUMN queue text;
ALTER TABLE fastpaca.conversations ALTER queue SET STATISTICS 0;
