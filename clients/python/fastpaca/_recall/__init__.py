"""The tools with which a model searches this conversation and the user's other chats, and their excerpts."""
