package main

import (
	"context"
	"errors"
	"log"
	"math/rand/v2"
	"net/url"
	"time"
)

const (
	// A turn has failed once it has lost this many backends.
	attempts = 3
	// How many of the listed chats to try. Other backends take chats too, so the list is soon outdated.
	claimsPerListing = 5
	listingPause     = time.Second
)

// patience says how long a backend may be silent before Fastpaca makes its turn due.
type patience struct {
	idleSeconds int // During a model call. A connected pipe is never silent.
	toolSeconds int // Between two model calls, while the tools run.
}

// dueChat is a row of the listing.
type dueChat struct {
	ID      string
	Version int
}

type listing struct {
	Conversations []dueChat
	NextCursor    string `json:"next_cursor"`
}

// rescue continues the turns of backends that have died, until ctx is done.
func (b *backend) rescue(ctx context.Context) {
	for ctx.Err() == nil {
		if b.claimSome() {
			continue
		}
		select {
		case <-ctx.Done():
		case <-time.After(listingPause):
		}
	}
}

// claimSome tries a few due chats, and reports whether it has got one. It picks them at random, because backends
// that all tried the oldest would mostly lose the race for it.
func (b *backend) claimSome() (hasClaimed bool) {
	chats, err := b.dueChats()
	if err != nil {
		log.Printf("due chats not listed: error=%v", err)
	}
	rand.Shuffle(len(chats), func(i, j int) { chats[i], chats[j] = chats[j], chats[i] })
	for _, chat := range chats[:min(len(chats), claimsPerListing)] {
		first, err := b.claim(pathOf(chat.ID), chat.Version)
		if err != nil {
			log.Printf("turn not claimed: chat=%s error=%v", chat.ID, err)
			continue
		}
		b.runInBackground(first)
		hasClaimed = true
	}
	return hasClaimed
}

// dueChats returns this application's chats that have been due longest. Those of others can leave a page empty.
func (b *backend) dueChats() ([]dueChat, error) {
	query := url.Values{"queue": {"due"}, "order": {"oldest"}, "metadata.app": {app}}
	for {
		page, err := request[listing](b.fastpaca, "GET", "?"+query.Encode(), nil)
		if err != nil || len(page.Conversations) > 0 || page.NextCursor == "" {
			return page.Conversations, err
		}
		query.Set("cursor", page.NextCursor)
	}
}

// claim begins the reply that is due. Of all backends that try this with one version, only one succeeds.
func (b *backend) claim(chat string, version int) (reply, error) {
	first, err := b.begin(chat, object{"if_transcript": version})

	var rejected rejection
	if errors.As(err, &rejected) && rejected.Code == "awaiting_results" {
		// The lost backend was running tools, and the turn is now ours.
		return b.beginWithResults(chat, rejected.Version, lostResults(rejected.ToolCallIDs))
	}
	return first, err
}
