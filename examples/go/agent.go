package main

import (
	"cmp"
	"errors"
	"log"
)

// How often to try to store the results of an interrupted turn, while other writers keep changing the chat.
const lateResultTries = 5

func (b *backend) runInBackground(first reply) {
	b.turns.Go(func() {
		err := b.run(first)
		log.Printf("turn ended: chat=%s error=%v", first.chat, err)
	})
}

// run calls the model and its tools until the turn is over. A 409 means that the user has intervened.
func (b *backend) run(current reply) error {
	for {
		ended, err := b.answer(current)
		if err != nil {
			return err
		}

		switch calls := ended.toolCalls(); {
		case ended.DueVersion > 0:
			current, err = b.begin(current.chat, object{"if_transcript": ended.DueVersion})
		case len(calls) > 0:
			current, err = b.beginWithResults(current.chat, ended.Version, runTools(calls))
		default:
			return nil
		}
		if err != nil {
			return err
		}
	}
}

// beginWithResults continues a turn, unless its transcript has changed since version.
func (b *backend) beginWithResults(chat string, version int, results []message) (reply, error) {
	next, err := b.begin(chat, object{"events": results, "if_transcript": version})
	if err != nil {
		// The turn is over, even if its results can be stored.
		return reply{}, cmp.Or(b.keepResults(next, results, err), err)
	}
	return next, nil
}

// keepResults stores the results of an interrupted turn, unless their calls may have left the transcript.
// err is the error of the begin that had the results.
func (b *backend) keepResults(unbegun reply, results []message, err error) error {
	for range lateResultTries {
		var rejected rejection
		if !errors.As(err, &rejected) || rejected.Code != "moved_on" || rejected.Rewritten {
			break
		}
		_, err = request[struct{}](b.fastpaca, "POST", unbegun.chat+"/events", object{
			"format":          format,
			"events":          results,
			"idempotency_key": unbegun.id,
			"if_transcript":   rejected.CurrentVersion,
		})
	}
	return err
}
