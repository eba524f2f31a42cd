package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"net/http"
	"net/url"
)

// result is the body of each response of the backend.
type result struct {
	Version int             `json:"version"`
	Events  json.RawMessage `json:"events"`
}

// route handles a request about one chat. The chat is given by its path, as from pathOf.
type route func(chat string, r *http.Request) (result, error)

func (b *backend) routes() http.Handler {
	mux := http.NewServeMux()
	mux.Handle("GET /chats/{chat}", route(b.read))
	mux.Handle("POST /chats/{chat}", route(b.send))
	mux.Handle("POST /chats/{chat}/regenerate/{seq}", route(b.regenerate))
	mux.Handle("POST /chats/{chat}/stop", route(b.stop))
	mux.Handle("DELETE /chats/{chat}", route(b.clear))
	return mux
}

func (handle route) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	// With the user in the ID, no request can name another user's chat.
	id := url.QueryEscape(userOf(r)) + ":" + r.PathValue("chat")
	body, err := handle(pathOf(id), r)

	var rejected rejection
	switch {
	case errors.As(err, &rejected):
		http.Error(w, err.Error(), rejected.status)
	case err != nil:
		http.Error(w, err.Error(), http.StatusBadGateway)
	default:
		json.NewEncoder(w).Encode(body)
	}
}

// userOf stands for your authentication.
func userOf(r *http.Request) string {
	return cmp.Or(r.Header.Get("X-User"), "guest")
}

// settings returns the settings of a new chat.
func settings(r *http.Request) object {
	return object{
		"metadata":     object{"app": app, "user": userOf(r)},
		"policy":       object{"strategy": "auto"},
		"token_budget": contextTokens,
	}
}

func (b *backend) read(chat string, _ *http.Request) (result, error) {
	return request[result](b.fastpaca, "GET", chat+"/tail?include_taken_back=false&format="+format, nil)
}

func (b *backend) send(chat string, r *http.Request) (result, error) {
	return b.startTurn(chat, object{
		"create": settings(r),
		"event":  message{Role: "user", Content: r.FormValue("text")},
	})
}

func (b *backend) regenerate(chat string, r *http.Request) (result, error) {
	return b.startTurn(chat, object{"rewind_to": json.Number(r.PathValue("seq"))})
}

func (b *backend) stop(chat string, _ *http.Request) (result, error) {
	return request[result](b.fastpaca, "POST", chat+"/replies/current/stop", object{})
}

// clear erases the chat and creates it again, since a begin cannot create a chat that was just erased.
func (b *backend) clear(chat string, r *http.Request) (result, error) {
	if _, err := request[result](b.fastpaca, "DELETE", chat+"?erase=true", object{}); err != nil {
		return result{}, err
	}
	return request[result](b.fastpaca, "PUT", chat, settings(r))
}

// startTurn interrupts any turn, and begins the next. It returns once a stop would find that turn.
func (b *backend) startTurn(chat string, fields object) (result, error) {
	fields["if_replying"] = "stop"
	first, err := b.begin(chat, fields)
	if err != nil {
		return result{}, err
	}
	b.runInBackground(first)
	return result{Version: first.Version}, nil
}
