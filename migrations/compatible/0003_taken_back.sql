-- Whether an event was rewound, or compacted without a summary: SELECT fastpaca.taken_back(e) FROM fastpaca.events AS e.
-- Unlike a column, this covers what older versions archived. Unlike a view, it does not keep the server from removing
-- planner statistics. It reads payload_text, since payload may be null.
CREATE FUNCTION fastpaca.taken_back(e fastpaca.events) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT EXISTS (
        SELECT FROM fastpaca.changes AS c
        WHERE c.cluster_id = e.cluster_id AND c.conversation_id = e.conversation_id AND c.version > e.version
            AND CASE WHEN c.kind = 'rewound' OR c.kind = 'compaction' AND c.payload_text LIKE '%"replacement":[]}'
                THEN e.seq BETWEEN (c.payload_text::jsonb ->> 'from_seq')::bigint
                    AND (c.payload_text::jsonb ->> 'to_seq')::bigint
            END)
$$;
