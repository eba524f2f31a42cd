// A chat backend that runs an agent with Fastpaca's HTTP API. It keeps no state of its own.
package main

import (
	"cmp"
	"encoding/json"
	"log"
	"net/http"
	"net/url"
	"os"
	"strings"
	"sync"
)

type backend struct {
	cluster
	model model
	turns sync.WaitGroup
}

func main() {
	b := &backend{model: configuredModel()}
	b.nodes = strings.Split(cmp.Or(os.Getenv("FASTPACA_URL"), "http://localhost:4000"), ",")
	b.key = os.Getenv("FASTPACA_API_KEY")
	log.Fatal(http.ListenAndServe(cmp.Or(os.Getenv("LISTEN"), "localhost:8000"), b.routes()))
}

func (b *backend) routes() http.Handler {
	mux := http.NewServeMux()
	handle := func(pattern string, handler func(chat string, r *http.Request) (response, error)) {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			// With the user in the ID, no request can name another user's chat.
			result, err := handler(url.PathEscape(url.QueryEscape(userOf(r))+":"+r.PathValue("chat")), r)
			if rejected, _ := err.(rejection); err != nil {
				http.Error(w, err.Error(), cmp.Or(rejected.status, http.StatusBadGateway))
				return
			}
			json.NewEncoder(w).Encode(object{"version": result.Version, "events": result.Events})
		})
	}
	handle("GET /chats/{chat}", func(chat string, r *http.Request) (response, error) {
		return b.send("GET", chat+"/tail?include_taken_back=false&format="+format, nil)
	})
	handle("POST /chats/{chat}", func(chat string, r *http.Request) (response, error) {
		return b.start(chat, object{"create": settings(r), "event": message{Role: "user", Content: r.FormValue("text")}})
	})
	handle("POST /chats/{chat}/regenerate/{seq}", func(chat string, r *http.Request) (response, error) {
		return b.start(chat, object{"rewind_to": json.Number(r.PathValue("seq"))})
	})
	handle("POST /chats/{chat}/stop", func(chat string, r *http.Request) (response, error) {
		return b.send("POST", chat+"/replies/current/stop", object{})
	})
	handle("DELETE /chats/{chat}", func(chat string, r *http.Request) (response, error) {
		if _, err := b.send("DELETE", chat+"?erase=true", object{}); err != nil {
			return response{}, err
		}
		return b.send("PUT", chat, settings(r))
	})
	return mux
}

// start interrupts any turn, and begins the next. It responds once a stop would find that turn.
func (b *backend) start(chat string, body object) (response, error) {
	body["if_replying"] = "stop"
	first, err := b.begin(chat, body)
	if err == nil {
		b.turns.Go(func() { log.Printf("turn ended: chat=%s error=%v", chat, b.run(first)) })
	}
	return first.response, err
}

// userOf stands for your authentication.
func userOf(r *http.Request) string { return cmp.Or(r.Header.Get("X-User"), "guest") }

func settings(r *http.Request) object {
	return object{"metadata": object{"user": userOf(r)}, "policy": object{"strategy": "auto"}, "token_budget": contextTokens}
}
