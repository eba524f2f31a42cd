package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"io"
	"net/url"
	"strconv"
)

// window is a request for the model, with the receipt that identifies it.
type window struct {
	Request object
	Receipt string
}

// reply is one model call that has begun.
type reply struct {
	chat, id string
	Writer   string
	Version  int
	window
}

// outcome says how a reply has ended.
type outcome struct {
	Status   string
	Version  int
	Messages []message
	// DueVersion is set if queued messages have joined the transcript, and need a reply.
	DueVersion int `json:"due_version"`
}

// toolCalls returns the calls to run. A reply that was interrupted has none.
func (o outcome) toolCalls() []toolCall {
	if o.Status != "completed" || len(o.Messages) == 0 {
		return nil
	}
	return o.Messages[0].ToolCalls
}

// chatPath returns the path of a request about the reply's chat. `since` keeps the request out of a chat
// that was cleared meanwhile.
func (r reply) chatPath(action string, query url.Values) string {
	query.Set("since", strconv.Itoa(r.Version))
	return r.chat + "/" + action + "?" + query.Encode()
}

// path returns the path of a request that ends the reply.
func (r reply) path(action string) string {
	query := url.Values{"writer": {r.Writer}, "receipt": {r.Receipt}, "messages": {"true"}}
	return r.chatPath("replies/"+r.id+"/"+action, query)
}

// begin stores the messages in fields, and returns a reply with the request for the model.
func (b *backend) begin(chat string, fields object) (reply, error) {
	id := rand.Text()
	fields["format"] = format
	fields["call"] = b.model.call()
	// With these in every begin, another backend continues the turn if this one dies.
	fields["attempts"] = attempts
	fields["idle_seconds"] = b.patience.idleSeconds
	fields["tool_seconds"] = b.patience.toolSeconds
	begun, err := request[reply](b.fastpaca, "PUT", chat+"/replies/"+id, fields)
	begun.chat, begun.id = chat, id
	return begun, err
}

// answer calls the model, and ends the reply. If the provider rejects a request, it tries plainer ones.
func (b *backend) answer(r reply) (outcome, error) {
	for isRetry := false; ; isRetry = true {
		ended, err := b.pipe(r)
		if err == nil {
			if isRetry {
				b.reportSuccess(r)
			}
			return ended, nil
		}

		var refused modelError
		if !errors.As(err, &refused) {
			return b.end(r, object{})
		}
		plainer, ok := b.plainerRequest(r, refused)
		if !ok {
			return b.end(r, object{"error": refused.text})
		}
		r.window = plainer
	}
}

// pipe relays the model's stream. It is connected while the model thinks, so a stop aborts the call at once.
func (b *backend) pipe(r reply) (outcome, error) {
	ctx, abort := context.WithCancel(context.Background())
	defer abort()

	stream := newRecording()
	go func() {
		err := b.model.stream(ctx, r.Request, stream)
		stream.finish(cmp.Or(err, io.EOF))
	}()

	// If the node fails, the next one gets the same bytes, and skips the chunks that are already stored.
	var ended outcome
	err := b.fastpaca.retry(func(bool) error {
		return b.fastpaca.send(ctx, "POST", r.path("chunks"), "text/event-stream", &playback{source: stream}, &ended)
	})
	return ended, err
}

func (b *backend) end(r reply, fields object) (outcome, error) {
	return request[outcome](b.fastpaca, "POST", r.path("end"), fields)
}
