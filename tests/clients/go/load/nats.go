package main

import (
	"context"
	"crypto/rand"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const natsScheme = "nats://"

type natsSend struct {
	receipt jetstream.PubAckFuture
	timed   *sample
}

// A natsPublisher sends to one stream without waiting for the receipts.
type natsPublisher struct {
	streams jetstream.JetStream
	subject string
	payload []byte
	window  chan natsSend
	pending sync.WaitGroup
}

func (p *natsPublisher) takeReceipts() {
	for sent := range p.window {
		select {
		case <-sent.receipt.Ok():
		case err := <-sent.receipt.Err():
			check(err, "publish")
		}
		if sent.timed != nil {
			sent.timed.latency = time.Since(sent.timed.intended)
		}
		p.pending.Done()
	}
}

func (p *natsPublisher) send(_ int, timed *sample) {
	receipt, err := p.streams.PublishAsync(p.subject, p.payload)
	check(err, "publish")
	p.pending.Add(1)
	p.window <- natsSend{receipt, timed}
}

func (p *natsPublisher) flush() {
	p.pending.Wait()
}

func runNATS(o *options) result {
	began := time.Now()
	connection, err := nats.Connect(o.url)
	check(err, "connect")
	streams, err := jetstream.New(connection, jetstream.WithPublishAsyncMaxPending(2*o.window()))
	check(err, "open JetStream")
	_, err = streams.CreateStream(context.Background(), jetstream.StreamConfig{Name: o.topic})
	check(err, "create the stream")
	publisher := &natsPublisher{streams: streams, subject: o.topic, payload: make([]byte, o.size), window: make(chan natsSend, o.window())}
	rand.Read(publisher.payload)
	go publisher.takeReceipts()
	r := measure(o, began, publisher, nil)
	check(streams.DeleteStream(context.Background(), o.topic), "delete the stream")
	return r
}
