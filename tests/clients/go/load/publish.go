package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"strconv"
	"sync"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
)

const concurrentCreations = 16

type sendCallback = func(pulsar.MessageID, *pulsar.ProducerMessage, error)

// A publisher sends from one goroutine, to each topic in turn.
type publisher struct {
	options   *options
	producers []pulsar.Producer
	// A ring of payloads. If they are numbered, it is longer than the window or holds all messages, so none changes while it is pending.
	payloads [][]byte
	keys     []string
	callback sendCallback // onReceipt, bound once so that a send does not allocate it.
	pending  sync.WaitGroup
}

func newPublisher(client pulsar.Client, o *options) *publisher {
	window := o.window()
	p := &publisher{options: o, producers: createProducers(client, o, window), payloads: make([][]byte, 1)}
	if o.subscriptions > 0 {
		p.payloads = make([][]byte, min(2*window, cmp.Or(o.messages, 2*window)))
	}
	for i := range p.payloads {
		p.payloads[i] = make([]byte, o.size)
		rand.Read(p.payloads[i])
	}
	for key := range o.keys {
		p.keys = append(p.keys, strconv.Itoa(key))
	}
	p.callback = p.onReceipt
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

func (p *publisher) flush() {
	p.pending.Wait()
}

func (p *publisher) send(number int, timed *sample) {
	callback := p.callback
	if timed != nil {
		callback = func(id pulsar.MessageID, message *pulsar.ProducerMessage, err error) {
			timed.latency = time.Since(timed.intended)
			p.onReceipt(id, message, err)
		}
	}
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
