package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"sync/atomic"
	"time"
)

type object = map[string]any

// response has the fields that the backend reads from any of Fastpaca's responses.
type response struct {
	Writer, Receipt, Status, Retry string
	Version                        int
	DueVersion                     int `json:"due_version"`
	Request                        object
	Messages                       []message
	Events                         json.RawMessage
}

// rejection is an error response of Fastpaca.
type rejection struct {
	status         int
	Code           string `json:"error"`
	Message        string
	Rewritten      bool
	CurrentVersion int `json:"current_version"`
}

func (r rejection) Error() string { return fmt.Sprint(r.status, " ", r.Code, ": ", r.Message) }

type cluster struct {
	nodes   []string
	key     string
	current atomic.Int64
}

// send retries on the next node after a connection error, a timeout, a 429 or a 503.
func (c *cluster) send(method, path string, body object) (response, error) {
	for deadline := time.Now().Add(20 * time.Second); ; time.Sleep(250 * time.Millisecond) {
		encoded, _ := json.Marshal(body)
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		result, err := c.sendOnce(ctx, method, path, "application/json", bytes.NewReader(encoded))
		cancel()
		rejected, ok := err.(rejection)
		if err == nil || ok && rejected.status != 429 && rejected.status != 503 || time.Now().After(deadline) {
			return result, err
		}
		c.current.Add(1)
		if body["call"] != nil {
			body["take_over"] = true // The failed attempt may have begun the reply.
		}
	}
}

func (c *cluster) sendOnce(ctx context.Context, method, path, mediaType string, body io.Reader) (response, error) {
	node := c.nodes[int(c.current.Load())%len(c.nodes)]
	request, err := http.NewRequestWithContext(ctx, method, node+"/v1/conversations/"+path, body)
	if err != nil {
		return response{}, err
	}
	request.Header = http.Header{"Content-Type": {mediaType}, "Authorization": {"Bearer " + c.key}}
	received, err := http.DefaultClient.Do(request)
	if err != nil {
		return response{}, err
	}
	defer received.Body.Close()
	result, rejected := response{}, rejection{status: received.StatusCode}
	if received.StatusCode >= 300 {
		json.NewDecoder(received.Body).Decode(&rejected)
		return result, rejected
	}
	return result, json.NewDecoder(received.Body).Decode(&result)
}
