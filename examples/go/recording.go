package main

import "sync"

// recording keeps a model's stream as it arrives, so that a broken pipe can send it again from the start.
type recording struct {
	changed *sync.Cond
	bytes   []byte
	end     error // Set once the stream has ended: io.EOF, or the model's error.
}

func newRecording() *recording {
	return &recording{changed: sync.NewCond(&sync.Mutex{})}
}

func (r *recording) Write(bytes []byte) (int, error) {
	r.changed.L.Lock()
	defer r.changed.L.Unlock()
	r.bytes = append(r.bytes, bytes...)
	r.changed.Broadcast()
	return len(bytes), nil
}

func (r *recording) finish(end error) {
	r.changed.L.Lock()
	defer r.changed.L.Unlock()
	r.end = end
	r.changed.Broadcast()
}

// playback reads a recording from its start, and waits for the bytes that have not arrived yet.
type playback struct {
	source   *recording
	position int
}

func (p *playback) Read(buffer []byte) (int, error) {
	r := p.source
	r.changed.L.Lock()
	defer r.changed.L.Unlock()
	for p.position == len(r.bytes) {
		if r.end != nil {
			return 0, r.end
		}
		r.changed.Wait()
	}
	count := copy(buffer, r.bytes[p.position:])
	p.position += count
	return count, nil
}
