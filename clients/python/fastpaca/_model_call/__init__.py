"""Prepares a model call's token budget and instructions, records which request was sent, and retries rejected calls."""
