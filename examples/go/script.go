package main

import (
	"crypto/rand"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"time"
)

// script stands in for a model. It calls the tool for a message that ends with "?", and repeats any other.
type script struct {
	pause time.Duration // Before each chunk.
}

// sent is a message of a request, whose content may be a list of parts.
type sent struct {
	message
	Content any `json:"content"`
}

func (m sent) text() string { return fmt.Sprint(m.Content) }

func (s script) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var body struct{ Messages []sent }
	if err := json.NewDecoder(r.Body).Decode(&body); err != nil || len(body.Messages) == 0 {
		http.Error(w, `{"error": {"message": "Invalid messages"}}`, http.StatusBadRequest)
		return
	}
	w.Header().Set("Content-Type", "text/event-stream")
	send := func(delta object, finishReason any) {
		time.Sleep(s.pause)
		chunk, _ := json.Marshal(object{"choices": []object{{"index": 0, "delta": delta, "finish_reason": finishReason}}})
		fmt.Fprintf(w, "data: %s\n\n", chunk)
		http.NewResponseController(w).Flush()
	}
	send(object{"role": "assistant"}, nil)
	if last := body.Messages[len(body.Messages)-1]; last.Role == "user" && strings.HasSuffix(last.text(), "?") {
		function := object{"name": "stock", "arguments": `{"item": "A-19"}`}
		send(object{"tool_calls": []object{{"index": 0, "id": rand.Text(), "type": "function", "function": function}}}, nil)
		send(object{}, "tool_calls")
	} else {
		for word := range strings.SplitAfterSeq("I have read: "+last.text(), " ") {
			send(object{"content": word}, nil)
		}
		send(object{}, "stop")
	}
	fmt.Fprint(w, "data: [DONE]\n\n")
}
