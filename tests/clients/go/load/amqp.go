package main

import (
	"crypto/rand"
	"encoding/binary"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

const amqpScheme = "amqp://"

// An amqpPublisher sends persistent messages to one queue, with confirms.
type amqpPublisher struct {
	channel    *amqp.Channel
	queue      string
	priorities int
	payload    []byte
	// One element for each unconfirmed message. The client reports confirms in the order of publishing.
	window  chan *sample
	pending sync.WaitGroup
}

// openChannel opens a channel on a new connection.
func openChannel(url string) *amqp.Channel {
	connection, err := amqp.Dial(url)
	check(err, "connect")
	channel, err := connection.Channel()
	check(err, "open a channel")
	go func() { fail("the channel was closed: %v", <-channel.NotifyClose(make(chan *amqp.Error))) }()
	return channel
}

func newAMQPPublisher(o *options) *amqpPublisher {
	p := &amqpPublisher{channel: openChannel(o.url), queue: o.topic, priorities: o.priorities, payload: make([]byte, o.size), window: make(chan *sample, o.window())}
	rand.Read(p.payload)
	check(p.channel.Confirm(false), "enable confirms")
	go p.takeConfirms(p.channel.NotifyPublish(make(chan amqp.Confirmation, o.window())))
	return p
}

// declare creates the queue unless it exists, and returns its depth.
func (p *amqpPublisher) declare() int {
	arguments := amqp.Table{amqp.QueueTypeArg: amqp.QueueTypeQuorum}
	if p.priorities > 0 {
		arguments[amqp.QueueTypeArg] = amqp.QueueTypeClassic
	}
	if p.priorities > 1 {
		arguments["x-max-priority"] = p.priorities - 1
	}
	queue, err := p.channel.QueueDeclare(p.queue, true, false, false, false, arguments)
	check(err, "declare the queue")
	return queue.Messages
}

func (p *amqpPublisher) takeConfirms(confirms <-chan amqp.Confirmation) {
	for confirm := range confirms {
		if !confirm.Ack {
			fail("message %d was refused", confirm.DeliveryTag)
		}
		if timed := <-p.window; timed != nil {
			timed.latency = time.Since(timed.intended)
		}
		p.pending.Done()
	}
}

func (p *amqpPublisher) send(number int, timed *sample) {
	p.window <- timed
	p.pending.Add(1)
	binary.LittleEndian.PutUint64(p.payload, uint64(number))
	message := amqp.Publishing{DeliveryMode: amqp.Persistent, Priority: uint8(number % max(p.priorities, 1)), Body: p.payload}
	check(p.channel.Publish("", p.queue, false, false, message), "publish")
}

func (p *amqpPublisher) flush() {
	p.pending.Wait()
}

func consumeAMQP(o *options) *subscription {
	s, channel := &subscription{name: o.topic}, openChannel(o.url)
	check(channel.Qos(1000, 0, false), "set the prefetch")
	deliveries, err := channel.Consume(o.topic, "", false, false, false, false, nil)
	check(err, "consume")
	go func() {
		for delivery := range deliveries {
			check(delivery.Ack(false), "acknowledge")
			s.count(delivery.Body, o.size)
		}
	}()
	return s
}

// drainAMQP measures from the consumer's start, because a server may read the whole backlog when it opens the queue.
func drainAMQP(o *options) result {
	prepareHeap(o.heapMB)
	awaitStart(o)
	meter := startMeter(o.pids)
	r := result{Topic: o.topic, Delivered: consumeAMQP(o).await(o.messages)}
	r.usage = meter.stop()
	_, err := openChannel(o.url).QueueDelete(o.topic, false, false, false)
	check(err, "delete the queue")
	return r.withRates(o, nil)
}

// runAMQP deletes the queue at the end, unless the mode is fill.
func runAMQP(o *options) result {
	if o.mode == "drain" {
		return drainAMQP(o)
	}
	began := time.Now()
	publisher := newAMQPPublisher(o)
	depth := publisher.declare()
	var consumer *subscription
	measured, consume := sender(publisher), consumeAMQP
	if o.amqp1 {
		measured, consume = newAMQP1Publisher(o), consumeAMQP1
	}
	if o.mode == "publish" && o.subscriptions > 0 {
		consumer = consume(o)
	}
	r := measure(o, began, measured, consumer)
	if found, expected := publisher.declare(), depth+r.Published-r.Delivered; found != expected {
		fail("the queue holds %d messages instead of %d", found, expected)
	}
	if o.mode != "fill" {
		_, err := publisher.channel.QueueDelete(o.topic, false, false, false)
		check(err, "delete the queue")
	}
	return r
}
