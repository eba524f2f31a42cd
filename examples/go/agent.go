package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net/url"
)

// reply is one model call. Its response has the writer, the request and the request's receipt.
type reply struct {
	chat, id string
	response
}

func (r reply) path(action string) string {
	query := url.Values{"writer": {r.Writer}, "receipt": {r.Receipt}, "since": {fmt.Sprint(r.Version)}}
	return r.chat + "/replies/" + r.id + "/" + action + "?messages=true&" + query.Encode()
}

// begin stores what body has, and returns the request for the model.
func (b *backend) begin(chat string, body object) (reply, error) {
	id := rand.Text()
	body["format"], body["call"] = format, b.model.call()
	begun, err := b.send("PUT", chat+"/replies/"+id, body)
	return reply{chat, id, begun}, err
}

// run calls the model and its tools until the turn is over. A 409 means that the user has intervened.
func (b *backend) run(current reply) error {
	for {
		outcome, err := b.answer(current)
		if err != nil || outcome.Status != "completed" || !callsTools(outcome.Messages) {
			return err
		}
		results := runTools(outcome.Messages)
		current, err = b.begin(current.chat, object{"events": results, "if_transcript": outcome.Version})
		if err != nil {
			return b.keepResults(current, results, err)
		}
	}
}

// keepResults stores the results of an interrupted turn, unless their calls may have left the transcript.
func (b *backend) keepResults(rejected reply, results []message, err error) error {
	for range 5 {
		var why rejection
		if !errors.As(err, &why) || why.Code != "moved_on" || why.Rewritten {
			break
		}
		_, err = b.send("POST", rejected.chat+"/events", object{"format": format, "events": results,
			"idempotency_key": rejected.id, "if_transcript": why.CurrentVersion})
	}
	return err
}

// answer ends the reply and returns its outcome. If the provider rejects a request, it tries plainer ones.
func (b *backend) answer(r reply) (response, error) {
	since := fmt.Sprint("?since=", r.Version)
	outcome, err := b.pipe(r)
	for refused := (modelError{}); errors.As(err, &refused); {
		report := object{"receipt": r.Receipt, "status": refused.status, "error": refused.text}
		plainer, failure := b.send("POST", r.chat+"/recovery"+since, report)
		if plainer.Retry != "" {
			query := "&with_instructions=true&format=" + format + "&retry=" + url.QueryEscape(plainer.Retry)
			plainer, failure = b.send("POST", r.chat+"/window"+since+query, b.model.call())
		}
		if failure != nil || plainer.Request == nil {
			return b.send("POST", r.path("end"), object{"error": refused.text})
		}
		r.Request, r.Receipt = plainer.Request, plainer.Receipt
		if outcome, err = b.pipe(r); err == nil {
			b.send("POST", r.chat+"/recovery"+since, object{"receipt": r.Receipt, "succeeded": true})
		}
	}
	if err != nil {
		return b.send("POST", r.path("end"), object{})
	}
	return outcome, nil
}

// pipe relays the model's stream. It is connected while the model thinks, so a stop aborts the call at once.
func (b *backend) pipe(r reply) (response, error) {
	ctx, abort := context.WithCancel(context.Background())
	defer abort()
	reader, writer := io.Pipe()
	go func() { writer.CloseWithError(b.model.stream(ctx, r.Request, writer)) }()
	return b.sendOnce(ctx, "POST", r.path("chunks"), "text/event-stream", reader)
}
