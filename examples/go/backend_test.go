package main

import (
	"bytes"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

var (
	seed  = flag.Uint64("seed", 1, "selects the disturbances and their moments")
	turns = flag.Int("turns", 40, "how many turns to disturb")
)

// client uses one chat through a backend of its own, so that it can wait for the chat's turns.
type client struct {
	*testing.T
	*backend
	name string
}

type event struct {
	Seq     int
	Message message
}

func newClient(t *testing.T, nodes []string, provider http.Handler, name string) client {
	server := httptest.NewServer(provider)
	t.Cleanup(server.Close)
	b := &backend{
		fastpaca: &cluster{nodes: nodes},
		model:    model{url: server.URL, name: "scripted"},
		patience: patience{idleSeconds: 30, toolSeconds: 30},
	}
	return client{t, b, name}
}

// do sends a request to the backend, and returns the version in its response.
func (c client) do(method, action, text string) int {
	recorder := httptest.NewRecorder()
	c.routes().ServeHTTP(recorder, httptest.NewRequest(method, "/chats/"+c.name+action+"?text="+url.QueryEscape(text), nil))
	var body result
	if err := json.Unmarshal(recorder.Body.Bytes(), &body); err != nil {
		c.Errorf("%s %s%s: %d %s", method, c.name, action, recorder.Code, recorder.Body)
	}
	return body.Version
}

func (c client) events(query string) []event {
	path := "/guest:" + c.name + "/events?limit=1000&format=openai-chat" + query
	page, err := request[struct{ Events []event }](c.fastpaca, "GET", path, nil)
	if err != nil {
		c.Errorf("%s cannot be read: %v", c.name, err)
	}
	return page.Events
}

func (c client) transcript() []event { return c.events("&include_taken_back=false") }

// modelOutputs counts the assistant's messages in a window.
func (c client) modelOutputs(query string) (count int) {
	path := "/guest:" + c.name + "/window?keep_interrupted=true" + query
	window, err := request[struct{ Messages []message }](c.fastpaca, "GET", path, nil)
	if err != nil {
		c.Errorf("%s has no window: %v", c.name, err)
	}
	for _, it := range window.Messages {
		if it.Role == "assistant" {
			count++
		}
	}
	return count
}

func (c client) expect(contents ...string) {
	c.Helper()
	c.turns.Wait()
	var found []string
	for _, event := range c.transcript() {
		found = append(found, event.Message.Content)
	}
	if !slices.Equal(found, contents) {
		c.Errorf("the transcript is %q, not %q", found, contents)
	}
}

// inspecting lets reject see each request first. If that returns a text, it is the provider's error.
func inspecting(t *testing.T, reject func([]sent) string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		content, err := io.ReadAll(r.Body)
		if err != nil {
			return // The backend has aborted the call.
		}
		var body struct{ Messages []sent }
		if err := json.Unmarshal(content, &body); err != nil {
			t.Errorf("a request is invalid: %v: %s", err, content)
			return
		}
		if why := reject(body.Messages); why != "" {
			http.Error(w, why, http.StatusBadRequest)
			return
		}
		r.Body = io.NopCloser(bytes.NewReader(content))
		script{pause: 20 * time.Millisecond}.ServeHTTP(w, r)
	}
}

// strict fails the test unless each call is directly followed by its result. A late result is text, and needs a call
// that was interrupted.
func strict(t *testing.T) http.Handler {
	return inspecting(t, func(messages []sent) string {
		interrupted := 0
		for at, this := range messages[1:] {
			before := messages[at]
			if this.Role == "tool" && strings.HasPrefix(this.text(), "Interrupted") {
				interrupted++
			} else if this.Role == "user" {
				interrupted -= strings.Count(this.text(), "[result of ")
			}
			isAwaited := len(before.ToolCalls) > 0 && this.ToolCallID == before.ToolCalls[0].ID
			if isAwaited != (this.Role == "tool") || len(before.ToolCalls) > 0 && !isAwaited || interrupted < 0 {
				t.Errorf("message %d of a request is misplaced: %+v", at+1, messages)
			}
		}
		if last := messages[len(messages)-1]; last.Role != "user" && last.Role != "tool" {
			t.Errorf("a request has nothing to answer: %+v", messages)
		}
		return ""
	})
}

func TestTurns(t *testing.T) {
	log.SetOutput(io.Discard)
	nodes := startNodes(t)

	t.Run("a turn with one tool round takes four requests", func(t *testing.T) {
		var requests atomic.Int64
		c := newClient(t, []string{countingProxy(t, nodes.urls[0], &requests)}, strict(t), "quiet")
		c.do("POST", "", "Is A-19 in stock?")
		c.turns.Wait()
		if requests.Load() != 4 {
			t.Errorf("it took %d", requests.Load())
		}
		c.expect("Is A-19 in stock?", "", "seven left", "I have read: seven left")
	})

	t.Run("a rejected request is retried in a plainer form", func(t *testing.T) {
		c := newClient(t, nodes.urls, inspecting(t, func(messages []sent) string {
			if slices.ContainsFunc(messages, func(it sent) bool { return it.Role == "tool" }) {
				return "Invalid tool message"
			}
			return ""
		}), "plainer")
		c.do("POST", "", "Is A-19 in stock?")
		c.turns.Wait()
		if all := c.transcript(); len(all) != 4 || !strings.Contains(all[3].Message.Content, "seven left") {
			t.Errorf("the transcript is %+v", all)
		}
	})

	t.Run("a provider that rejects everything ends the reply", func(t *testing.T) {
		c := newClient(t, nodes.urls, inspecting(t, func([]sent) string { return "Invalid model" }), "rejected")
		c.do("POST", "", "Hello")
		c.expect("Hello")
		if _, err := request[result](c.fastpaca, "POST", "/guest:rejected/rewind", object{"to_seq": 0}); err != nil {
			t.Errorf("the reply is still open: %v", err)
		}
	})

	t.Run("a queued message gets its reply after the turn", func(t *testing.T) {
		var c client
		var once sync.Once
		c = newClient(t, nodes.urls, inspecting(t, func([]sent) string {
			once.Do(func() {
				queued := object{"event": message{Role: "user", Content: "Bye"}, "if_replying": "queue"}
				if _, err := request[result](c.fastpaca, "POST", "/guest:queued/events", queued); err != nil {
					t.Error(err)
				}
			})
			return ""
		}), "queued")
		c.do("POST", "", "Hello")
		c.expect("Hello", "I have read: Hello", "Bye", "I have read: Bye")
	})

	t.Run("a broken pipe is repeated at the next node", func(t *testing.T) {
		c := newClient(t, []string{pipeBreakingProxy(t, nodes.urls[0]), nodes.urls[1]}, strict(t), "broken")
		c.do("POST", "", "One two three four")
		c.expect("One two three four", "I have read: One two three four")
	})

	t.Run("the turns of a dead backend are rescued", func(t *testing.T) {
		// The backend dies by doing nothing after a begin, and nothing after a reply that calls the tool.
		inText, inTool := newClient(t, nodes.urls, strict(t), "in-text"), newClient(t, nodes.urls, strict(t), "in-tool")
		inText.abandonedTurn("Hello")
		if _, err := inTool.answer(inTool.abandonedTurn("Is A-19 in stock?")); err != nil {
			t.Fatal(err)
		}

		rescuer := newClient(t, nodes.urls, strict(t), "")
		ctx, stop := context.WithTimeout(t.Context(), time.Minute)
		var rescuing sync.WaitGroup
		rescuing.Go(func() { rescuer.rescue(ctx) })
		for ctx.Err() == nil && len(inText.transcript())+len(inTool.transcript()) < 6 {
			time.Sleep(100 * time.Millisecond)
		}
		stop()
		rescuing.Wait()
		rescuer.turns.Wait()

		const lost = "No result. The tool may have run."
		inText.expect("Hello", "I have read: Hello")
		inTool.expect("Is A-19 in stock?", "", lost, "I have read: "+lost)
	})

	t.Run("users intervene and nodes are killed", func(t *testing.T) {
		const chats = 8
		var running sync.WaitGroup
		for chat := range chats {
			c := newClient(t, nodes.urls, strict(t), fmt.Sprint("chat-", chat))
			c.fastpaca.current.Store(int64(chat))
			random := rand.New(rand.NewPCG(*seed, uint64(chat)))
			running.Go(func() {
				for turn := chat; turn < *turns; turn += chats {
					c.disturbedTurn(turn, random, nodes)
					c.checkLog()
				}
			})
		}
		running.Wait()
		if t.Failed() {
			t.Logf("replay with -seed %d -turns %d", *seed, *turns)
		}
	})
}

// abandonedTurn begins a turn that nothing runs, and that Fastpaca soon gives to another backend.
func (c client) abandonedTurn(text string) reply {
	c.patience = patience{idleSeconds: 5, toolSeconds: 5}
	create := settings(httptest.NewRequest("POST", "/", nil))
	first, err := c.begin("/guest:"+c.name, object{"create": create, "event": message{Role: "user", Content: text}})
	if err != nil {
		c.Fatal(err)
	}
	return first
}

func (c client) disturbedTurn(turn int, random *rand.Rand, nodes *nodes) {
	question := fmt.Sprintf("Is item %d in stock?", turn)
	kind, node := random.IntN(5), random.IntN(3)
	// An undisturbed turn takes about 400 ms.
	moment := time.Duration(random.IntN(450)) * time.Millisecond
	if kind == 4 {
		nodes.oneDown.Lock()
		defer nodes.oneDown.Unlock()
	}
	c.do("POST", "", question)
	time.Sleep(moment)
	switch kind {
	case 0:
		stopped := c.do("POST", "/stop", "")
		c.turns.Wait()
		if c.modelOutputs(fmt.Sprint("&at_version=", stopped)) != c.modelOutputs("") {
			c.Errorf("%s: the stop at version %d was lost", c.name, stopped)
		}
	case 1:
		c.do("POST", "", fmt.Sprintf("Forget item %d.", turn))
	case 2:
		for _, event := range c.transcript() {
			if event.Message.Content == question {
				c.do("POST", fmt.Sprint("/regenerate/", event.Seq), "")
			}
		}
	case 3:
		c.do("DELETE", "", "")
		c.expect()
		return
	case 4:
		nodes.kill(node)
		c.turns.Wait()
		nodes.start(node)
		nodes.awaitReady(node)
	}
	c.turns.Wait()
	if !slices.ContainsFunc(c.transcript(), func(it event) bool { return it.Message.Content == question }) {
		c.Errorf("%s: %q is lost", c.name, question)
	}
}

// checkLog fails if a result lacks its call, or if a message is stored twice.
func (c client) checkLog() {
	calls := map[string]bool{}
	for _, event := range c.transcript() {
		for _, call := range event.Message.ToolCalls {
			calls[call.ID] = true
		}
		if id := event.Message.ToolCallID; id != "" && !calls[id] {
			c.Errorf("%s: the result at seq %d has no call", c.name, event.Seq)
		}
	}
	seen := map[string]bool{}
	for _, event := range c.events("") {
		// Only the model's texts may repeat.
		key := fmt.Sprint(event.Message)
		if seen[key] && (event.Message.Role != "assistant" || len(event.Message.ToolCalls) > 0) {
			c.Errorf("%s: %s is stored twice", c.name, key)
		}
		seen[key] = true
	}
}
