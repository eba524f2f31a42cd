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

type message struct {
	Role       string     `json:"role"`
	Content    string     `json:"content"`
	ToolCalls  []toolCall `json:"tool_calls,omitempty"`
	ToolCallID string     `json:"tool_call_id,omitempty"`
}

// model is any server with OpenAI's Chat Completions API.
type model struct {
	url, key, name string
}

// modelError is an error response of the provider, or with status 0, a failed connection to it.
type modelError struct {
	status int
	text   string
}

func (e modelError) Error() string {
	return e.text
}

func configuredModel() model {
	name := os.Getenv("MODEL")
	if name == "" {
		server := httptest.NewServer(script{pause: 100 * time.Millisecond})
		return model{url: server.URL, name: "scripted"}
	}
	return model{
		url:  cmp.Or(os.Getenv("OPENAI_BASE_URL"), "https://api.openai.com/v1"),
		key:  os.Getenv("OPENAI_API_KEY"),
		name: name,
	}
}

// call describes a model call to Fastpaca, which fits the messages beside it.
func (m model) call() object {
	return object{
		"model":          m.name,
		"context_tokens": contextTokens,
		"instructions":   "Be brief.",
		"tools":          tools,
	}
}

// stream completes Fastpaca's request, sends it, and copies the response to out.
func (m model) stream(ctx context.Context, body object, out io.Writer) error {
	body["model"] = m.name
	body["tools"] = tools
	body["stream"] = true
	received, err := m.post(ctx, body)
	if err != nil {
		return modelError{text: err.Error()}
	}
	defer received.Body.Close()

	if received.StatusCode != http.StatusOK {
		text, _ := io.ReadAll(received.Body)
		return modelError{status: received.StatusCode, text: string(text)}
	}
	if _, err := io.Copy(out, received.Body); err != nil {
		return modelError{text: err.Error()}
	}
	return nil
}

func (m model) post(ctx context.Context, body object) (*http.Response, error) {
	encoded, err := json.Marshal(body)
	if err != nil {
		return nil, err
	}
	sent, err := http.NewRequestWithContext(ctx, "POST", m.url+"/chat/completions", bytes.NewReader(encoded))
	if err != nil {
		return nil, err
	}
	sent.Header.Set("Content-Type", "application/json")
	sent.Header.Set("Authorization", "Bearer "+m.key)
	return http.DefaultClient.Do(sent)
}
