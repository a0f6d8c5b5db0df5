package main

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"math"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
)

const concurrentCreations = 16

type sendCallback = func(pulsar.MessageID, *pulsar.ProducerMessage, error)

// A publisher sends from one goroutine, to each topic in turn.
type publisher struct {
	options   *options
	producers []pulsar.Producer
	// A ring of payloads. If they are numbered, it is longer than the window, so none changes while it is pending.
	payloads [][]byte
	keys     []string
	samples  []sample
	pending  sync.WaitGroup
}

func newPublisher(client pulsar.Client, o *options) *publisher {
	window := 1000
	if o.batch {
		window = 10000
	}
	p := &publisher{options: o, producers: createProducers(client, o, window), payloads: make([][]byte, 1)}
	if o.subscriptions > 0 {
		p.payloads = make([][]byte, 2*window)
	}
	for i := range p.payloads {
		p.payloads[i] = make([]byte, o.size)
		rand.Read(p.payloads[i])
	}
	for key := range o.keys {
		p.keys = append(p.keys, strconv.Itoa(key))
	}
	if o.rate > 0 {
		count := p.limit()
		if o.seconds > 0 {
			count = min(count, int(math.Ceil(o.seconds*o.rate)))
		}
		p.samples = make([]sample, count)
	}
	return p
}

func createProducers(client pulsar.Client, o *options, window int) []pulsar.Producer {
	producers := make([]pulsar.Producer, o.topics)
	var done sync.WaitGroup
	for worker := range concurrentCreations {
		done.Add(1)
		go func() {
			defer done.Done()
			for i := worker; i < len(producers); i += concurrentCreations {
				var err error
				producers[i], err = client.CreateProducer(pulsar.ProducerOptions{
					Topic:                   o.topicName(i),
					DisableBatching:         !o.batch,
					MaxPendingMessages:      window,
					BatchingMaxPublishDelay: time.Millisecond,
					BatchingMaxMessages:     1000,
					BatchingMaxSize:         128 << 10,
				})
				check(err, "create a producer")
			}
		}()
	}
	done.Wait()
	return producers
}

func (p *publisher) limit() int {
	if p.options.messages == 0 {
		return math.MaxInt
	}
	return p.options.messages
}

// run returns the number of messages, once all have a receipt.
func (p *publisher) run() int {
	defer p.pending.Wait()
	if p.options.rate > 0 {
		return p.runAtFixedRate()
	}
	return p.runAtFullSpeed()
}

func (p *publisher) runAtFullSpeed() int {
	var expired atomic.Bool
	if p.options.seconds > 0 {
		time.AfterFunc(time.Duration(p.options.seconds*float64(time.Second)), func() { expired.Store(true) })
	}
	sent, callback := 0, p.onReceipt
	for ; sent < p.limit() && !expired.Load(); sent++ {
		p.send(sent, callback)
	}
	return sent
}

func (p *publisher) runAtFixedRate() int {
	pacer := newPacer(p.options.rate)
	for i := range p.samples {
		s := &p.samples[i]
		s.number, s.intended = i, pacer.await(i)
		s.lateness = time.Since(s.intended)
		p.send(i, func(id pulsar.MessageID, message *pulsar.ProducerMessage, err error) {
			s.latency = time.Since(s.intended)
			p.onReceipt(id, message, err)
		})
	}
	return len(p.samples)
}

func (p *publisher) send(number int, callback sendCallback) {
	message := &pulsar.ProducerMessage{Payload: p.payloads[number%len(p.payloads)]}
	if p.options.subscriptions > 0 {
		binary.LittleEndian.PutUint64(message.Payload, uint64(number))
	}
	if len(p.keys) > 0 {
		message.Key = p.keys[number%len(p.keys)]
	}
	p.pending.Add(1)
	p.producers[number%len(p.producers)].SendAsync(context.Background(), message, callback)
}

func (p *publisher) onReceipt(_ pulsar.MessageID, _ *pulsar.ProducerMessage, err error) {
	check(err, "publish")
	p.pending.Done()
}
