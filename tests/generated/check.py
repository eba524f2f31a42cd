"""Appends messages with the generated Python client and prints what it reads: `check.py URL CONVERSATION MESSAGES`."""

import json
import sys

import fastpaca_client as fastpaca

url, conversation, messages = sys.argv[1:]
api = fastpaca.DefaultApi(fastpaca.ApiClient(fastpaca.Configuration(host=url)))

config = fastpaca.PolicyConfig(limit=50, additional_properties={"team": "blue"})
settings = fastpaca.Settings(policy=fastpaca.Policy(strategy="last_n", config=config), metadata={"user": 42})
api.put_conversation(conversation, settings=settings)
with open(messages, encoding="utf-8") as file:
    for message in json.load(file):
        appended = api.append_events(conversation, fastpaca.AppendEvents(event=message))
        assert appended.seq == appended.version, appended

responses = {
    "": api.get_conversation(conversation),
    "/events": api.read_events(conversation),
    "/events?format=openai-chat": api.read_events(conversation, format="openai-chat"),
    "/window": api.read_window_to_send(conversation),
    "/window?format=anthropic&at_version=1": api.read_window_to_send(conversation, format="anthropic", at_version=1),
}
print(json.dumps({path: json.loads(response.to_json()) for path, response in responses.items()}))
