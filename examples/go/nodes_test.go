package main

import (
	"cmp"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"time"
)

// nodes is a cluster of three processes of FASTPACA_BINARY, or of the fastpaca on PATH.
type nodes struct {
	t               *testing.T
	dir             string
	addresses, urls []string
	processes       [3]*exec.Cmd
	oneDown         sync.Mutex
}

func startNodes(t *testing.T) *nodes {
	n := &nodes{t: t, dir: t.TempDir()}
	for node := range n.processes {
		// No outgoing connection has one of these addresses, so none takes the port of a killed node.
		listener, err := net.Listen("tcp", fmt.Sprintf("127.77.0.%d:0", node+1))
		if err != nil {
			t.Fatal(err)
		}
		n.addresses = append(n.addresses, listener.Addr().String())
		n.urls = append(n.urls, "http://"+listener.Addr().String())
		listener.Close()
	}
	for node := range n.processes {
		n.start(node)
		t.Cleanup(func() { n.kill(node) })
	}
	for node := range n.processes {
		n.awaitReady(node)
	}
	return n
}

func (n *nodes) start(node int) {
	name := fmt.Sprint("node-", node)
	n.processes[node] = exec.Command(cmp.Or(os.Getenv("FASTPACA_BINARY"), "fastpaca"))
	n.processes[node].Env = []string{
		"FASTPACA_NODE_NAME=" + name,
		"FASTPACA_LISTEN=" + n.addresses[node],
		"FASTPACA_DATA_DIR=" + filepath.Join(n.dir, name),
		"FASTPACA_CLUSTER_SEED=" + strings.Join(n.addresses, ","),
		"FASTPACA_CLUSTER_SECRET=test",
	}
	if err := n.processes[node].Start(); err != nil {
		panic(err)
	}
}

func (n *nodes) kill(node int) {
	n.processes[node].Process.Kill()
	n.processes[node].Wait()
}

func (n *nodes) awaitReady(node int) {
	for deadline := time.Now().Add(2 * time.Minute); time.Now().Before(deadline); time.Sleep(100 * time.Millisecond) {
		if received, err := http.Get(n.urls[node] + "/health/ready"); err == nil {
			received.Body.Close()
			if received.StatusCode == http.StatusOK {
				return
			}
		}
	}
	n.t.Errorf("node %d is not ready", node)
}

func countingProxy(t *testing.T, node string, requests *atomic.Int64) string {
	target, _ := url.Parse(node)
	proxy := httputil.NewSingleHostReverseProxy(target)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		proxy.ServeHTTP(w, r)
	}))
	t.Cleanup(server.Close)
	return server.URL
}

// pipeBreakingProxy forwards only the first chunks of a pipe, and then drops both connections.
func pipeBreakingProxy(t *testing.T, node string) string {
	target, _ := url.Parse(node)
	proxy := httputil.NewSingleHostReverseProxy(target)
	proxy.ErrorHandler = func(http.ResponseWriter, *http.Request, error) { panic(http.ErrAbortHandler) }
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/chunks") {
			r.Body = io.NopCloser(io.MultiReader(io.LimitReader(r.Body, 400), iotest.ErrReader(io.ErrClosedPipe)))
		}
		proxy.ServeHTTP(w, r)
	}))
	t.Cleanup(server.Close)
	return server.URL
}
