-- Planner statistics hold samples of column values, which every reader of a table can select from pg_stats and which
-- outlive the rows. So columns with ids, content or digests of content have none. This stops new samples; the server
-- removes those that exist.
ALTER TABLE fastpaca.events
    ALTER conversation_id SET STATISTICS 0, ALTER role SET STATISTICS 0, ALTER parts SET STATISTICS 0,
    ALTER metadata SET STATISTICS 0, ALTER body SET STATISTICS 0, ALTER digest SET STATISTICS 0,
    ALTER event_id SET STATISTICS 0;
ALTER TABLE fastpaca.changes
    ALTER conversation_id SET STATISTICS 0, ALTER payload SET STATISTICS 0, ALTER payload_text SET STATISTICS 0,
    ALTER digest SET STATISTICS 0;
ALTER TABLE fastpaca.conversations
    ALTER id SET STATISTICS 0, ALTER policy SET STATISTICS 0, ALTER metadata SET STATISTICS 0,
    ALTER metadata_text SET STATISTICS 0;

-- Clusters that were found to share conversations, as they do after a restore. An erasure in one is not done while the
-- other has rows of the conversation.
CREATE TABLE fastpaca.related_clusters (
    cluster_id        uuid NOT NULL,
    other_id          uuid NOT NULL,
    PRIMARY KEY (cluster_id, other_id)
);

-- Clusters that have deleted rows since the last VACUUM, and when they first and last did.
CREATE TABLE fastpaca.pending_vacuum (
    cluster_id        uuid PRIMARY KEY,
    first_deleted_at  timestamptz NOT NULL DEFAULT now(),
    last_deleted_at   timestamptz NOT NULL DEFAULT now()
);
INSERT INTO fastpaca.pending_vacuum (cluster_id) SELECT DISTINCT cluster_id FROM fastpaca.erased;
