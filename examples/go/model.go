package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"time"
)

const (
	format        = "openai-chat"
	contextTokens = 16_000
)

var tools = []object{{"type": "function", "function": object{
	"name":        "stock",
	"description": "Returns how many of an item are in stock.",
	"parameters":  object{"type": "object", "properties": object{"item": object{"type": "string"}}},
}}}

type message struct {
	Role       string     `json:"role"`
	Content    string     `json:"content"`
	ToolCalls  []toolCall `json:"tool_calls,omitempty"`
	ToolCallID string     `json:"tool_call_id,omitempty"`
}

type toolCall struct {
	ID string `json:"id"`
}

// model is any server with OpenAI's Chat Completions API.
type model struct{ url, key, name string }

// modelError is an error response of the provider, or with status 0, the failure to reach it.
type modelError struct {
	status int
	text   string
}

func (e modelError) Error() string { return e.text }

func configuredModel() model {
	name := os.Getenv("MODEL")
	if name == "" {
		return model{url: httptest.NewServer(script{pause: 100 * time.Millisecond}).URL, name: "scripted"}
	}
	return model{cmp.Or(os.Getenv("OPENAI_BASE_URL"), "https://api.openai.com/v1"), os.Getenv("OPENAI_API_KEY"), name}
}

// call describes a model call to Fastpaca, which fits the messages beside it.
func (m model) call() object {
	return object{"model": m.name, "context_tokens": contextTokens, "instructions": "Be brief.", "tools": tools}
}

// stream completes Fastpaca's request, sends it, and copies the response to out.
func (m model) stream(ctx context.Context, body object, out io.Writer) error {
	body["model"], body["tools"], body["stream"] = m.name, tools, true
	encoded, _ := json.Marshal(body)
	request, err := http.NewRequestWithContext(ctx, "POST", m.url+"/chat/completions", bytes.NewReader(encoded))
	if err != nil {
		return modelError{text: err.Error()}
	}
	request.Header = http.Header{"Content-Type": {"application/json"}, "Authorization": {"Bearer " + m.key}}
	received, err := http.DefaultClient.Do(request)
	if err != nil {
		return modelError{text: err.Error()}
	}
	defer received.Body.Close()
	if received.StatusCode != http.StatusOK {
		text, _ := io.ReadAll(received.Body)
		return modelError{received.StatusCode, string(text)}
	}
	_, err = io.Copy(out, received.Body)
	return err
}

func callsTools(messages []message) bool {
	return len(messages) > 0 && len(messages[0].ToolCalls) > 0
}

// runTools returns one result for each call.
func runTools(messages []message) (results []message) {
	for _, call := range messages[0].ToolCalls {
		time.Sleep(100 * time.Millisecond) // Stands for a query.
		results = append(results, message{Role: "tool", ToolCallID: call.ID, Content: "seven left"})
	}
	return results
}
