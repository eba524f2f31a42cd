"""IDs, messages and histories: how they are encoded, compared and kept in memory. Nothing here sends a request."""
