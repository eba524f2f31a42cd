-- Which call each tool result of the message answers, in the server's own encoding, so that a restore pairs them as
-- before. NULL for a single text part, and in rows that older versions wrote.
ALTER TABLE fastpaca.events ADD COLUMN tool_links bytea;
