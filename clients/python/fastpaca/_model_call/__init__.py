"""One model call: its description and instructions, the receipt of its request, and its retries after a rejection."""
