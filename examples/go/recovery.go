package main

import (
	"log"
	"net/url"
)

// advice is Fastpaca's response to a report about a model call.
type advice struct {
	Retry string // Empty if no other request would help.
}

// plainerRequest reports a provider's error, and returns the next request to try, if there is one.
func (b *backend) plainerRequest(r reply, refused modelError) (window, bool) {
	next, err := b.report(r, object{"status": refused.status, "error": refused.text})
	if err != nil || next.Retry == "" {
		return window{}, false
	}
	query := url.Values{"format": {format}, "with_instructions": {"true"}, "retry": {next.Retry}}
	plainer, err := request[window](b.fastpaca, "POST", r.chatPath("window", query), b.model.call())
	return plainer, err == nil
}

// reportSuccess reports that a plainer request has helped, so that later calls need no retry.
func (b *backend) reportSuccess(r reply) {
	if _, err := b.report(r, object{"succeeded": true}); err != nil {
		log.Printf("recovery not reported: chat=%s error=%v", r.chat, err)
	}
}

func (b *backend) report(r reply, fields object) (advice, error) {
	fields["receipt"] = r.Receipt
	return request[advice](b.fastpaca, "POST", r.chatPath("recovery", url.Values{}), fields)
}
