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

func (m sent) text() string {
	return fmt.Sprint(m.Content)
}

func (s script) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var body struct{ Messages []sent }
	if err := json.NewDecoder(r.Body).Decode(&body); err != nil || len(body.Messages) == 0 {
		http.Error(w, `{"error": {"message": "Invalid messages"}}`, http.StatusBadRequest)
		return
	}
	last := body.Messages[len(body.Messages)-1]

	w.Header().Set("Content-Type", "text/event-stream")
	s.send(w, object{"role": "assistant"}, nil)
	if last.Role == "user" && strings.HasSuffix(last.text(), "?") {
		s.callTool(w)
	} else {
		s.say(w, "I have read: "+last.text())
	}
	fmt.Fprint(w, "data: [DONE]\n\n")
}

func (s script) callTool(w http.ResponseWriter) {
	call := object{
		"index":    0,
		"id":       rand.Text(),
		"type":     "function",
		"function": object{"name": "stock", "arguments": `{"item": "A-19"}`},
	}
	s.send(w, object{"tool_calls": []object{call}}, nil)
	s.send(w, object{}, "tool_calls")
}

func (s script) say(w http.ResponseWriter, text string) {
	for word := range strings.SplitAfterSeq(text, " ") {
		s.send(w, object{"content": word}, nil)
	}
	s.send(w, object{}, "stop")
}

// send writes one chunk of the stream.
func (s script) send(w http.ResponseWriter, delta object, finishReason any) {
	time.Sleep(s.pause)
	choice := object{"index": 0, "delta": delta, "finish_reason": finishReason}
	chunk, _ := json.Marshal(object{"choices": []object{choice}})
	fmt.Fprintf(w, "data: %s\n\n", chunk)
	http.NewResponseController(w).Flush()
}
