package main

import (
	"encoding/binary"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
)

const deliveryTimeout = 30 * time.Second

// A subscription acknowledges and counts the messages of its consumers.
type subscription struct {
	name      string
	consumers []pulsar.Consumer
	received  atomic.Int64
	// The sum of the message numbers reveals a duplicate that takes the place of a missing message.
	sum atomic.Uint64
}

// subscribe creates all subscriptions and returns those that have consumers.
func subscribe(client pulsar.Client, o *options) []*subscription {
	kind := pulsar.Shared
	if o.keys > 0 {
		kind = pulsar.KeyShared
	}
	var active []*subscription
	for i := range o.subscriptions {
		s := &subscription{name: fmt.Sprintf("s%d", i)}
		for range o.consumers {
			consumer, err := client.Subscribe(pulsar.ConsumerOptions{
				Topic:                       o.topic,
				SubscriptionName:            s.name,
				Type:                        kind,
				ReceiverQueueSize:           1000,
				SubscriptionInitialPosition: pulsar.SubscriptionPositionEarliest,
			})
			check(err, "subscribe")
			s.consumers = append(s.consumers, consumer)
			if o.mode == "fill" {
				consumer.Close()
			}
		}
		if o.mode != "fill" {
			active = append(active, s)
		}
	}
	return active
}

func (s *subscription) start(size int) {
	for _, consumer := range s.consumers {
		go func() {
			for delivery := range consumer.Chan() {
				check(consumer.Ack(delivery.Message), "acknowledge")
				s.count(delivery.Payload(), size)
			}
		}()
	}
}

func (s *subscription) count(payload []byte, size int) {
	if len(payload) != size {
		fail("subscription %s received %d bytes instead of %d", s.name, len(payload), size)
	}
	s.sum.Add(binary.LittleEndian.Uint64(payload))
	s.received.Add(1)
}

// await returns the number of deliveries, once the expected messages have arrived.
func (s *subscription) await(expected int) int {
	received, progressed := int(s.received.Load()), time.Now()
	for received < expected {
		time.Sleep(2 * time.Millisecond)
		if now := int(s.received.Load()); now > received {
			received, progressed = now, time.Now()
		} else if time.Since(progressed) > deliveryTimeout {
			fail("subscription %s received %d of %d messages", s.name, received, expected)
		}
	}
	if received != expected || s.sum.Load() != uint64(expected*(expected-1)/2) {
		fail("subscription %s did not receive each of %d messages once (%d deliveries)", s.name, expected, received)
	}
	return received
}
