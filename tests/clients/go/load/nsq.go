package main

import (
	"bytes"
	"crypto/rand"
	"encoding/binary"
	"strings"
	"sync"
	"time"

	"github.com/nsqio/go-nsq"
)

const (
	nsqScheme    = "nsq://"
	nsqBatchSize = 100
	nsqReady     = 2500
)

// An nsqPublisher sends PUB or MPUB commands to one topic without waiting for their answers.
type nsqPublisher struct {
	producer *nsq.Producer
	topic    string
	payload  []byte
	// The messages of the next command. It is sent when the slice is full.
	batch   [][]byte
	answers chan *nsq.ProducerTransaction
	// One element for each unanswered command.
	window  chan *sample
	pending sync.WaitGroup
}

func newNSQPublisher(o *options, address string) *nsqPublisher {
	producer, err := nsq.NewProducer(address, nsq.NewConfig())
	check(err, "create the producer")
	producer.SetLoggerLevel(nsq.LogLevelError)
	check(producer.Ping(), "connect")
	batchSize := 1
	if o.batch {
		batchSize = nsqBatchSize
	}
	commands := o.window() / batchSize
	p := &nsqPublisher{producer: producer, topic: o.topic, payload: make([]byte, o.size), batch: make([][]byte, 0, batchSize)}
	p.answers, p.window = make(chan *nsq.ProducerTransaction, commands), make(chan *sample, commands)
	rand.Read(p.payload)
	go p.takeAnswers()
	return p
}

func (p *nsqPublisher) takeAnswers() {
	for answer := range p.answers {
		check(answer.Error, "publish")
		if timed := <-p.window; timed != nil {
			timed.latency = time.Since(timed.intended)
		}
		p.pending.Done()
	}
}

func (p *nsqPublisher) send(number int, timed *sample) {
	binary.LittleEndian.PutUint64(p.payload, uint64(number))
	if p.batch = append(p.batch, bytes.Clone(p.payload)); len(p.batch) == cap(p.batch) {
		p.sendBatch(timed)
	}
}

func (p *nsqPublisher) sendBatch(timed *sample) {
	p.window <- timed
	p.pending.Add(1)
	if len(p.batch) == 1 {
		check(p.producer.PublishAsync(p.topic, p.batch[0], p.answers), "publish")
	} else {
		check(p.producer.MultiPublishAsync(p.topic, p.batch, p.answers), "publish")
	}
	p.batch = p.batch[:0]
}

func (p *nsqPublisher) flush() {
	if len(p.batch) > 0 {
		p.sendBatch(nil)
	}
	p.pending.Wait()
}

func consumeNSQ(o *options, address string) *subscription {
	s, config := &subscription{name: "load"}, nsq.NewConfig()
	// By default, nsqd would hold the last messages back for 250 ms.
	config.MaxInFlight, config.OutputBufferTimeout = nsqReady, 25*time.Millisecond
	consumer, err := nsq.NewConsumer(o.topic, s.name, config)
	check(err, "create the consumer")
	consumer.SetLoggerLevel(nsq.LogLevelError)
	consumer.AddHandler(nsq.HandlerFunc(func(message *nsq.Message) error {
		s.count(message.Body, o.size)
		return nil
	}))
	check(consumer.ConnectToNSQD(address), "subscribe")
	return s
}

func runNSQ(o *options) result {
	began, address := time.Now(), strings.TrimPrefix(o.url, nsqScheme)
	publisher := newNSQPublisher(o, address)
	var consumer *subscription
	if o.subscriptions > 0 {
		consumer = consumeNSQ(o, address)
	} else {
		check(publisher.producer.Publish(o.topic, publisher.payload), "create the topic")
	}
	return measure(o, began, publisher, consumer)
}
