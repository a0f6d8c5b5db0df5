package main

import (
	"math"
	"sync/atomic"
	"time"
)

// A sender publishes through the client of one protocol.
type sender interface {
	// send blocks while the window is full. The receipt sets the latency of timed, which may be nil.
	send(number int, timed *sample)
	// flush waits for all receipts.
	flush()
}

// A schedule decides when messages are sent, and how many.
type schedule struct {
	options *options
	limit   int
	samples []sample
}

func newSchedule(o *options) *schedule {
	s := &schedule{options: o, limit: o.messages}
	if o.messages == 0 {
		s.limit = math.MaxInt
	}
	if o.rate > 0 {
		if o.seconds > 0 {
			s.limit = min(s.limit, int(math.Ceil(o.seconds*o.rate)))
		}
		s.samples = make([]sample, s.limit)
	}
	return s
}

// run returns the number of messages, once all have a receipt.
func (s *schedule) run(target sender) int {
	defer target.flush()
	if s.options.rate > 0 {
		return s.runAtFixedRate(target)
	}
	return s.runAtFullSpeed(target)
}

func (s *schedule) runAtFullSpeed(target sender) int {
	var expired atomic.Bool
	if s.options.seconds > 0 {
		time.AfterFunc(time.Duration(s.options.seconds*float64(time.Second)), func() { expired.Store(true) })
	}
	sent := 0
	for ; sent < s.limit && !expired.Load(); sent++ {
		target.send(sent, nil)
	}
	return sent
}

func (s *schedule) runAtFixedRate(target sender) int {
	pacer := newPacer(s.options.rate)
	for i := range s.samples {
		timed := &s.samples[i]
		timed.number, timed.intended = i, pacer.await(i)
		timed.lateness = time.Since(timed.intended)
		target.send(i, timed)
	}
	return len(s.samples)
}
