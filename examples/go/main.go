// A chat backend that runs an agent with Fastpaca's HTTP API. It keeps no state of its own.
package main

import (
	"cmp"
	"context"
	"log"
	"net/http"
	"os"
	"strings"
	"sync"
)

// app marks the chats of this application, so that it rescues no others.
const app = "go-example"

type backend struct {
	fastpaca *cluster
	model    model
	patience patience
	turns    sync.WaitGroup // The turns that run in this process.
}

func main() {
	urls := cmp.Or(os.Getenv("FASTPACA_URL"), "http://localhost:4000")
	b := &backend{
		fastpaca: &cluster{nodes: strings.Split(urls, ","), key: os.Getenv("FASTPACA_API_KEY")},
		model:    configuredModel(),
		patience: patience{idleSeconds: 10, toolSeconds: 30},
	}
	go b.rescue(context.Background())

	address := cmp.Or(os.Getenv("LISTEN"), "localhost:8000")
	log.Fatal(http.ListenAndServe(address, b.routes()))
}
