-- For a copy of a message, the seq of its original. NULL in rows that older versions wrote. With
-- FASTPACA_ARCHIVE_COMPACT, such a row has an empty body and no parts: they are those of the original's row.
ALTER TABLE fastpaca.events ADD COLUMN copy_of bigint;
