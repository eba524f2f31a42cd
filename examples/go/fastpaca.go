package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"sync/atomic"
	"time"
)

const (
	attemptTimeout = 10 * time.Second
	retryPause     = 250 * time.Millisecond
	retryPeriod    = 20 * time.Second // An election takes a few seconds.
)

type object = map[string]any

// cluster is the nodes of Fastpaca. Any node serves any request.
type cluster struct {
	nodes   []string
	key     string
	current atomic.Int64 // Selects the node that gets the requests, until one fails.
}

// rejection is an error response of Fastpaca.
type rejection struct {
	status         int
	Code           string `json:"error"`
	Message        string
	Rewritten      bool
	CurrentVersion int `json:"current_version"`
	Version        int
	ToolCallIDs    []string `json:"tool_call_ids"`
}

func (r rejection) Error() string {
	return fmt.Sprintf("%d %s: %s", r.status, r.Code, r.Message)
}

// isTemporary reports whether an error is a connection error, a timeout, a 429 or a 503.
// A pipe also fails with the error of its model call, which no other node would cure.
func isTemporary(err error) bool {
	var rejected rejection
	if errors.As(err, &rejected) {
		return rejected.status == http.StatusTooManyRequests || rejected.status == http.StatusServiceUnavailable
	}
	return err != nil && !errors.As(err, &modelError{})
}

// pathOf returns the path of a conversation.
func pathOf(id string) string {
	return "/" + url.PathEscape(id)
}

// request sends a JSON body, with retries, and returns the response as a T.
func request[T any](c *cluster, method, path string, body object) (T, error) {
	var response T
	err := c.retry(func(isRetry bool) error {
		if isRetry && body["call"] != nil {
			body["take_over"] = true // The failed attempt may have begun the reply.
		}
		encoded, err := json.Marshal(body)
		if err != nil {
			return rejection{status: http.StatusBadRequest, Code: "invalid_request", Message: err.Error()}
		}
		ctx, cancel := context.WithTimeout(context.Background(), attemptTimeout)
		defer cancel()
		return c.send(ctx, method, path, "application/json", bytes.NewReader(encoded), &response)
	})
	return response, err
}

// retry repeats an attempt at the next node for as long as it fails with a temporary error.
func (c *cluster) retry(attempt func(isRetry bool) error) error {
	err := attempt(false)
	deadline := time.Now().Add(retryPeriod)
	for isTemporary(err) && time.Now().Before(deadline) {
		c.current.Add(1)
		time.Sleep(retryPause)
		err = attempt(true)
	}
	return err
}

// send makes one attempt, and decodes the response into result. The path follows /v1/conversations.
func (c *cluster) send(ctx context.Context, method, path, mediaType string, body io.Reader, result any) error {
	node := c.nodes[int(c.current.Load())%len(c.nodes)]
	sent, err := http.NewRequestWithContext(ctx, method, node+"/v1/conversations"+path, body)
	if err != nil {
		return err
	}
	sent.Header.Set("Content-Type", mediaType)
	sent.Header.Set("Authorization", "Bearer "+c.key)

	received, err := http.DefaultClient.Do(sent)
	if err != nil {
		return err
	}
	defer received.Body.Close()

	if received.StatusCode >= 300 {
		// The status is enough if the body is not JSON, as from a proxy.
		rejected := rejection{status: received.StatusCode}
		json.NewDecoder(received.Body).Decode(&rejected)
		return rejected
	}
	return json.NewDecoder(received.Body).Decode(result)
}
