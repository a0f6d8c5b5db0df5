package main

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"sync"
	"time"

	amqp1 "github.com/Azure/go-amqp"
)

type unsettled struct {
	receipt amqp1.SendReceipt
	timed   *sample
}

// An amqp1Publisher sends durable messages to one queue with AMQP 1.0, and takes their outcomes in order.
type amqp1Publisher struct {
	sender  *amqp1.Sender
	payload []byte
	window  chan unsettled
	pending sync.WaitGroup
}

// openSession begins a session on a new connection.
func openSession(url string) *amqp1.Session {
	connection, err := amqp1.Dial(context.Background(), url, &amqp1.ConnOptions{SASLType: amqp1.SASLTypeAnonymous()})
	check(err, "connect")
	session, err := connection.NewSession(context.Background(), nil)
	check(err, "begin a session")
	return session
}

func newAMQP1Publisher(o *options) *amqp1Publisher {
	sender, err := openSession(o.url).NewSender(context.Background(), "/queues/"+o.topic, nil)
	check(err, "attach a sender")
	p := &amqp1Publisher{sender: sender, payload: make([]byte, o.size), window: make(chan unsettled, o.window())}
	rand.Read(p.payload)
	go p.takeOutcomes()
	return p
}

func (p *amqp1Publisher) takeOutcomes() {
	for sent := range p.window {
		outcome, err := sent.receipt.Wait(context.Background())
		check(err, "get an outcome")
		if _, isAccepted := outcome.(*amqp1.StateAccepted); !isAccepted {
			fail("a message was refused: %v", outcome)
		}
		if sent.timed != nil {
			sent.timed.latency = time.Since(sent.timed.intended)
		}
		p.pending.Done()
	}
}

func (p *amqp1Publisher) send(number int, timed *sample) {
	p.pending.Add(1)
	binary.LittleEndian.PutUint64(p.payload, uint64(number))
	message := &amqp1.Message{Header: &amqp1.MessageHeader{Durable: true, Priority: 4}, Data: [][]byte{p.payload}}
	receipt, err := p.sender.SendWithReceipt(context.Background(), message, nil)
	check(err, "send")
	p.window <- unsettled{receipt, timed}
}

func (p *amqp1Publisher) flush() {
	p.pending.Wait()
}

func consumeAMQP1(o *options) *subscription {
	s := &subscription{name: o.topic}
	receiver, err := openSession(o.url).NewReceiver(context.Background(), "/queues/"+o.topic, &amqp1.ReceiverOptions{Credit: 1000})
	check(err, "attach a receiver")
	go func() {
		// The deletion of the queue ends the link.
		for message, err := receiver.Receive(context.Background(), nil); err == nil; message, err = receiver.Receive(context.Background(), nil) {
			check(receiver.AcceptMessage(context.Background(), message), "accept")
			s.count(message.GetData(), o.size)
		}
	}()
	return s
}
