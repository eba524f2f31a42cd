-- The keys that were merged into the metadata of messages: a JSON object of objects, by the seq of the message. NULL if
-- there are none. It is text, so that it keeps the exact bytes: query it as event_metadata::jsonb.
ALTER TABLE fastpaca.conversations ADD COLUMN event_metadata text;
ALTER TABLE fastpaca.conversations ALTER event_metadata SET STATISTICS 0;
